# A node is thought dead, and keeps writing.

use 5.036;

use Site;
use Test::More;

my $disk = new_disk(pve1 => 400);
start(pve1 => $disk);
call(pve1 => 'volume_snapshot', $disk, 'first');

# The guest keeps its device open. For each line of input, it writes that line to block 0. Otherwise it writes to block 1
# all the time, also after errors.
my $guest = <<'END';
import mmap, os, select, sys
device, block = os.open(sys.argv[1], os.O_RDWR | os.O_DIRECT), mmap.mmap(-1, 4096)
def write(number, text):
    block[:] = text.encode().ljust(4096, b"\0")
    try:
        os.pwrite(device, block, number * 4096)
        os.fsync(device)
        return "written"
    except OSError:
        return "failed"
while True:
    write(1, "old node")
    if select.select([sys.stdin], [], [], 0.005)[0]:
        line = sys.stdin.readline().strip() or sys.exit()
        print(write(0, line), flush=True)
END
my $pid = IPC::Open2::open2(my $results, my $orders, '/usr/bin/python3', '-c', $guest, device(pve1 => $disk));
my sub guest_writes ($text) {
    say {$orders} $text;
    return readline($results) eq "written\n";
}
ok(guest_writes('running'), 'the guest writes');

set_guest(400, 'pve2');
start(pve2 => $disk);
stop(pve2 => $disk);
ok(guest_writes('online'), 'nothing is taken from a node that is online');

set_cluster(offline => 'pve1', quorum => 0);
refused(qr/offline node pve1, and this node has no quorum/, pve2 => 'activate_volumes', [$disk]);
refused(qr/no quorum/, pve2 => 'volume_snapshot_rollback', $disk, 'first');
ok(guest_writes('no quorum'), 'nor without quorum');

set_cluster(offline => 'pve1');
start(pve3 => $disk);
stop(pve3 => $disk);
refused(qr/configuration of guest 400 is not on this node/, pve3 => 'vdisk_free', $disk);
set_guest(400, 'pve1');
refused(qr/configuration of guest 400 is not on this node/, pve2 => 'activate_volumes', [$disk]);
ok(guest_writes('last'), 'nor by a node without the configuration');
is(holders($disk), 'pve1', 'the old node has the only mapping');

# HA moves the guest.
set_guest(400, 'pve2');
start(pve2 => $disk);
is(holders($disk), 'pve2', 'the new node has the only mapping');
write_block(pve2 => $disk, 1, 'new node');
ok(!guest_writes("late $_"), 'a write of the old node fails') for 1 .. 3;
is_deeply([map { read_block(pve2 => $disk, $_) } 0, 1], ['last', 'new node'], 'none of its writes has landed');
close $orders;
waitpid $pid, 0;

# The old node still believes that it has the guest.
set_guest(400, 'pve1');
set_cluster(offline => 'pve2', quorum => 0);
refused(qr/no quorum/, pve1 => 'activate_volumes', [$disk]);
is(holders($disk), 'pve2', 'it cannot take the disk back');

set_cluster();
set_guest(400, 'pve2');
my $base = call(pve2 => 'vdisk_create_base', $disk);
start(pve3 => $base);
set_cluster(offline => 'pve3');
call(pve1 => 'vdisk_free', $base);
is_deeply(listed('ashlar', 400), [], 'any node with quorum takes a template from an offline node');
set_cluster();
done_testing;
