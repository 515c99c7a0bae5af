# Proxmox leaves volumes active on other nodes. They are taken back, but never from under a user.

use 5.036;

use IO::Socket::UNIX;
use POSIX qw(_exit);
use Site;
use Test::More;

# A restore activates the disk, and an offline migration only moves the configuration.
my sub left_behind ($vmid) {
    my $disk = new_disk(pve1 => $vmid);
    start(pve1 => $disk);
    write_block(pve1 => $disk, 0, 'before');
    call(pve1 => 'volume_snapshot', $disk, 'before');
    write_block(pve1 => $disk, 0, 'after');
    set_guest($vmid, 'pve2');
    return $disk;
}

# Runs the checks while the data client of pve1 answers as it does right after a restart: it lists no volumes.
my sub while_restarting ($disk, $checks) {
    my $socket = device(pve1 => $disk) =~ s{/dev/ashlar/.*}{/run/ashlar/sdc.sock}r;
    rename $socket, "$socket.real" or die "cannot rename $socket: $!\n";
    my $listener = IO::Socket::UNIX->new(Local => $socket, Listen => 5) or die "cannot listen: $!\n";
    my $pid = fork // die "cannot fork: $!\n";
    while ($pid == 0) {
        my ($caller, $client) = (scalar $listener->accept, IO::Socket::UNIX->new(Peer => "$socket.real") // _exit(1));
        print {$client} scalar readline $caller;
        print {$caller} readline($client) =~ s/"volumes":\[.*\]/"volumes":[]/r;
    }
    $checks->();
    kill KILL => $pid;
    waitpid $pid, 0;
    rename "$socket.real", $socket or die "cannot rename $socket: $!\n";
    return;
}

my $disk = left_behind(300);
start(pve2 => $disk);
my $user = open_device(pve1 => $disk);
my $in_use = qr/node pve1 does not release .* process $$ \(perl\)/;
refused($in_use, pve2 => 'volume_snapshot_rollback', $disk, 'before');
refused($in_use, pve2 => 'vdisk_free', $disk);
while_restarting($disk, sub { refused(qr/node pve1 does not release .* still starting/, pve2 => 'vdisk_free', $disk) });
is(holders($disk), 'pve1 pve2', 'the refusals leave the mappings');
is_deeply([map { read_block($_ => $disk, 0) } qw(pve1 pve2)], ['after', 'after'], 'and the devices with their data');
ok(volume_of($disk, 'before'), 'and the snapshot');
close $user;
call(pve2 => 'volume_snapshot_rollback', $disk, 'before');
ok(!has_device(pve1 => $disk), 'a rollback takes the unused disk from the old node');
start(pve2 => $disk);
is(read_block(pve2 => $disk, 0), 'before', 'and restores it');

my $other = left_behind(301);
start(pve3 => $other, 'before');
call(pve2 => 'vdisk_free', $other);
is_deeply(listed('ashlar', 301), [], 'so does a removal, also with a snapshot on a third node');

stop(pve2 => $disk);
run('scli', 'volume', 'map', volume_of($disk), qw(--sdc sdc1));
my $outside = qr/sdc1, which is no node of this cluster.*scli volume unmap/;
refused($outside, pve2 => 'vdisk_free', $disk);
refused($outside, pve2 => 'volume_rollback_is_possible', $disk, 'before');
refused($outside, pve2 => 'activate_volumes', [$disk]);
is(holders($disk), 'sdc1', 'a host outside the cluster keeps its volume');
done_testing;
