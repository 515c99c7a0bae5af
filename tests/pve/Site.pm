package Site;

# What the scenarios do with the cluster of tests/pve/site.

use 5.036;

use Exporter qw(import);
use Fcntl qw(O_DIRECT O_RDWR);
use IPC::Open2 qw(open2);
use JSON::PP qw(decode_json encode_json);
use PVE::Tools;
use Test::More;
use Time::HiRes qw(sleep time);

our @EXPORT = qw(
    MIB attempt call refused restart_daemons set_guest set_cluster run scli volume_of holders listed
    new_disk start stop device has_device write_block read_block open_device wait_until
);
use constant MIB => 1 << 20;

my %daemons;

# Calls a function of PVE::Storage on a node, in a process that lives on. It returns the answer of pvecall.
sub attempt ($node, @call) {
    my $daemon = $daemons{$node} //= do {
        my $pid = open2(my $answers, my $calls, 'on', $node, 'pvecall');
        { pid => $pid, answers => $answers, calls => $calls };
    };
    say { $daemon->{calls} } encode_json(\@call);
    return decode_json(readline($daemon->{answers}) // die "pvecall has ended on $node\n");
}

# The same, but an error or a warning ends the scenario. It returns the function's values.
sub call ($node, @call) {
    my $answer = attempt($node, @call);
    my @problems = ($answer->{error} // (), @{ $answer->{warnings} });
    die "$node: " . encode_json(\@call) . ": @problems\n" if @problems;
    return wantarray ? @{ $answer->{values} } : $answer->{values}[0];
}

sub refused ($pattern, $node, @call) {
    local $Test::Builder::Level = $Test::Builder::Level + 1;
    return like(attempt($node, @call)->{error}, $pattern, "$node refuses " . encode_json(\@call));
}

# The next calls see the present environment.
sub restart_daemons () {
    for my $daemon (values %daemons) {
        close $daemon->{calls};
        waitpid $daemon->{pid}, 0;
    }
    %daemons = ();
    return;
}

my sub edit ($name, $change) {
    my $content = decode_json(PVE::Tools::file_get_contents("/etc/pve/$name"));
    $change->($content);
    return PVE::Tools::file_set_contents("/etc/pve/$name", encode_json($content));
}

# Puts a guest's configuration on a node.
sub set_guest ($vmid, $node, %more) {
    return edit('.vmlist', sub ($list) { $list->{ids}{$vmid} = { type => 'qemu', %{ $list->{ids}{$vmid} // {} }, node => $node, %more } });
}

# Without arguments, all nodes are online and have quorum.
sub set_cluster (%state) {
    return edit('.members', sub ($members) {
        $members->{cluster}{quorate} = $state{quorum} // 1;
        $members->{nodelist}{$_}{online} = $_ eq ($state{offline} // q{}) ? 0 : 1 for keys %{ $members->{nodelist} };
    });
}

# What a command prints. It must succeed.
sub run (@command) {
    open my $output, q{-|}, @command or die "cannot run $command[0]: $!\n";
    my $text = do { local $/ = undef; <$output> };
    close $output or die "@command has failed\n";
    return $text;
}

sub scli (@arguments) { return decode_json(run('scli', '-o', 'json', @arguments)) }

# The name in Ashlar.
sub volume_of ($volid, $snapshot = undef) { return call(pve1 => 'path', $volid, $snapshot) =~ s{.*/}{}r }

# The data clients to which a volume is mapped.
sub holders ($volid, $snapshot = undef) {
    return join q{ }, sort map { $_->{name} } @{ scli('volume', 'show', volume_of($volid, $snapshot))->{mapped_to} };
}

sub listed ($storeid, $vmid = undef) {
    return [sort map { $_->{volid} } @{ call(pve1 => 'vdisk_list', $storeid, $vmid)->{$storeid} }];
}

# Creates a guest on a node, with a disk of 8 MiB.
sub new_disk ($node, $vmid, $storeid = 'ashlar') {
    set_guest($vmid, $node);
    return scalar call($node => 'vdisk_alloc', $storeid, $vmid, 'raw', q{}, 8 << 10);
}

sub start ($node, $volid, $snapshot = undef) { return call($node => 'activate_volumes', [$volid], $snapshot) }

sub stop ($node, $volid, $snapshot = undef) { return call($node => 'deactivate_volumes', [$volid], $snapshot) }

# A node's link to a volume's device, as this process reaches it.
sub device ($node, $volid, $snapshot = undef) {
    my $path = call($node => 'path', $volid, $snapshot);
    return "/proc/$daemons{$node}{pid}/root$path";
}

sub has_device (@volume) { return -b device(@volume) }

# Opens a device as QEMU does, without the page cache and without a claim.
sub open_device ($node, $volid, $snapshot = undef, $mode = O_RDWR) {
    my $path = device($node, $volid, $snapshot);
    sysopen my $file, $path, $mode | O_DIRECT or die "cannot open $path: $!\n";
    return $file;
}

# Writes a text to a block of 4096 bytes.
sub write_block ($node, $volid, $block, $text) {
    return run('sh', '-c', 'printf %s "$1" | dd of="$2" bs=4096 seek="$3" conv=sync,fsync,notrunc,nocreat oflag=direct status=none',
        q{-}, $text, device($node, $volid), $block);
}

sub read_block ($node, $volid, $block, $snapshot = undef) {
    return run('dd', 'if=' . device($node, $volid, $snapshot), 'bs=4096', "skip=$block", qw(count=1 iflag=direct status=none)) =~ s/\0+\z//r;
}

sub wait_until ($what, $holds, $seconds = 120) {
    my $until = time + $seconds;
    until ($holds->()) {
        die "timed out: $what\n" if time > $until;
        sleep 0.1;
    }
    return;
}

1;
