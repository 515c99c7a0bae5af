# Calls end soon, and say why, while a data client or the managers are away. They wait for time-outs, so they run with `kills`.

use 5.036;

use PVE::Tools;
use Site;
use Test::More;
use Time::HiRes qw(time);

my sub signal_client ($signal, $node) {
    return kill($signal, int PVE::Tools::file_get_contents("/etc/pve/nodes/$node/sdc.pid")) || die "$node has no data client\n";
}

# The limits leave room for a busy machine, and are below the time that each call may take in all.
my sub refused_within ($seconds, @refusal) {
    my $begun = time;
    refused(@refusal);
    return cmp_ok(time - $begun, '<', $seconds, "within $seconds s");
}

my ($held, $idle, $moved) = (new_disk(pve3 => 600), new_disk(pve3 => 601), new_disk(pve1 => 602));
start(pve3 => $held);
start(pve1 => $moved);
write_block(pve1 => $moved, 0, 'data');
my $moved_volume = volume_of($moved);

signal_client(KILL => 'pve3');
my $begun = time;
open my $start, q{-|}, qw(on pve3 pvecall), qq{["activate_volumes", ["$idle"]]} or die "cannot start: $!\n";
refused_within(10, qr/node pve3 does not release .*ashlar-sdc/, pve2 => 'vdisk_free', $held);
refused_within(10, qr/ashlar-sdc/, pve3 => 'vdisk_free', $idle);
is(new_disk(pve1 => 603), 'ashlar:vm-603-disk-0', 'other nodes create disks');
like(scalar <$start>, qr/data client .*ashlar-sdc/, 'a start names the dead data client');
cmp_ok(time - $begun, '<', 20, 'within 20 s');
close $start;

run(qw(scli storage-pool add --name pool2 --placement-groups 16));
for my $number (1, 2) {
    run(qw(truncate -s 1G), "/tmp/device$number");
    run(qw(scli device add --storage-pool pool2 --sds), "sds$number", '--path', "/tmp/device$number");
}
signal_client(STOP => 'pve1');
run(qw(scli volume move), $moved_volume, qw(--storage-pool pool2 --no-wait));
refused_within(20, qr/is being moved/, pve2 => 'activate_volumes', [$moved]);
refused_within(10, qr/ashlar-sdc/, pve1 => 'vdisk_alloc', 'ashlar', 604, 'raw', q{}, 1024);
signal_client(CONT => 'pve1');

run(qw(dev kill mdm1));
refused_within(20, qr/metadata managers/, pve2 => 'activate_volumes', [$idle]);
done_testing;
