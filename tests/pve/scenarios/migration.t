# A QEMU guest writes numbered blocks while it migrates 20 times. Five further migrations are cancelled. Its data follows it.

use 5.036;

use IO::Socket::UNIX;
use JSON::PP qw(decode_json encode_json);
use PVE::Tools;
use Site;
use Test::More;

# The guest reports each block when it is durable, with the size of its disk. It also reads the previous block again.
my @boot = split q{ }, run('tests/pve/initrd', '/tmp/guest', <<'END');
number=0
while true; do
    echo $number | dd of=/dev/vda bs=4096 seek=$number conv=sync,fsync,notrunc oflag=direct status=none || echo FAILED
    [ $number = 0 ] || dd if=/dev/vda bs=4096 skip=$((number - 1)) count=1 iflag=direct status=none | grep -qx $((number - 1)) || echo FAILED
    echo "wrote $number of $(blockdev --getsize64 /dev/vda) bytes"
    number=$((number + 1))
    usleep 20000
done
END

set_guest(700, 'pve1');
my $disk = call(pve1 => 'vdisk_alloc', 'ashlar', 700, 'raw', q{}, 256 << 10);
my $started = 0;

my sub qmp ($vm, $command, %arguments) {
    say { $vm->{monitor} } encode_json({ execute => $command, arguments => \%arguments });
    while (defined(my $line = readline $vm->{monitor})) {
        my $answer = decode_json($line);
        die "$command: $answer->{error}{desc}\n" if $answer->{error};
        return $answer->{return} if exists $answer->{return};
    }
    die "QEMU has ended during $command\n";
}

my sub start_vm ($node, @options) {
    start($node => $disk);
    my $name = '/tmp/guest/' . $started++;
    my $blockdev = { %{ call($node => 'qemu_blockdev_options', $disk, '10.0', {}) }, 'node-name' => 'disk', cache => { direct => \1 } };
    my %vm = (node => $node, console => "$name.log", incoming => "unix:$name.migration");
    $vm{pid} = open $vm{output}, q{-|}, 'on', $node, 'qemu-system-x86_64', @boot, qw(-m 192 -append), 'console=ttyS0 quiet panic=-1',
        '-serial', "file:$vm{console}", '-qmp', "unix:$name.qmp,server=on,wait=off", '-blockdev', encode_json($blockdev),
        '-device', 'virtio-blk-pci,drive=disk', @options
        or die "cannot run QEMU: $!\n";
    wait_until('QEMU listens', sub { $vm{monitor} = IO::Socket::UNIX->new(Peer => "$name.qmp") });
    qmp(\%vm, 'qmp_capabilities');
    return \%vm;
}

my sub stop_vm ($vm) {
    kill TERM => $vm->{pid};
    close $vm->{output} or note("QEMU on $vm->{node} has ended with the status $?");
    return stop($vm->{node} => $disk);
}

# The last block that this process has reported, and the size of the disk at that time.
my sub progress ($vm) { return (-1, 0, PVE::Tools::file_get_contents($vm->{console}) =~ /^wrote (\d+) of (\d+) bytes/mg)[-2, -1] }

my sub await_writes ($vm) {
    my ($before) = progress($vm);
    return wait_until("the guest writes on $vm->{node}", sub { (progress($vm))[0] > $before }, 300);
}

my sub await_migration ($vm, $state) {
    return wait_until("the migration is $state", sub { (qmp($vm, 'query-migrate')->{status} // q{}) eq $state }, 300);
}

# Returns the process that has the guest afterwards. A migration that is to be cancelled is too slow to end.
my sub migrate ($source, $node, $is_cancelled) {
    my $target = start_vm($node, qw(-S -incoming defer));
    qmp($target, 'migrate-incoming', uri => $target->{incoming});
    qmp($source, 'migrate-set-parameters', 'max-bandwidth' => $is_cancelled ? 64 << 10 : 1 << 30);
    qmp($source, 'migrate', uri => $target->{incoming});
    if ($is_cancelled) {
        await_migration($source, 'active');
        await_writes($source);
        qmp($source, 'migrate_cancel');
        await_migration($source, 'cancelled');
        stop_vm($target);
        return $source;
    }
    await_migration($_, 'completed') for $source, $target;
    set_guest(700, $node);
    qmp($target, 'cont');
    stop_vm($source);
    return $target;
}

my sub await_data ($vm, $states) {
    my $has_state = sub { scli('volume', 'show', volume_of($disk))->{local_state} =~ $states };
    return wait_until("the data follows to $vm->{node}", $has_state, 400);
}

my $vm = start_vm('pve1');
await_writes($vm);
await_data($vm, qr/^(moving|local)$/);
for my $round (1 .. 25) {
    my $is_cancelled = $round % 5 == 3;
    $vm = migrate($vm, 'pve' . (substr($vm->{node}, -1) % 3 + 1), $is_cancelled);
    await_writes($vm);
    is(holders($disk), $vm->{node}, "after migration $round" . ($is_cancelled ? ', which was cancelled,' : q{}) . " the guest writes on $vm->{node}");
    next if $round != 10;
    qmp($vm, 'block_resize', 'node-name' => 'disk', size => 0 + call($vm->{node} => 'volume_resize', $disk, 320 * MIB, 1));
    wait_until('the guest sees the new size', sub { (progress($vm))[1] == 320 * MIB });
}
await_data($vm, qr/^local$/);
await_writes($vm);
stop_vm($vm);

my ($newest, $size) = progress($vm);
is($size, 320 * MIB, 'the guest has seen the resize');
is(scalar(grep { PVE::Tools::file_get_contents($_) =~ /FAILED|I\/O error/ } glob '/tmp/guest/*.log'), 0, 'no request of the guest has failed');
start(pve1 => $disk);
my @blocks = unpack '(A4096)*', run('dd', 'if=' . device(pve1 => $disk), qw(bs=4096 iflag=direct status=none), 'count=' . ($newest + 1));
is_deeply(\@blocks, [0 .. $newest], 'all ' . @blocks . ' blocks are there');
done_testing;
