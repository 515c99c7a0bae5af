# Long names, other storages, the snapshots of operators and policies, and the trash.

use 5.036;

use Site;
use Test::More;

my $long = 'vm-999999999-state-' . 'n' x 40;
is(length $long, 59, 'the longest name of Proxmox');
set_guest(999_999_999, 'pve1');
my $volid = call(pve1 => 'vdisk_alloc', 'ashlar', 999_999_999, 'raw', $long, 1024);
start(pve1 => $volid);
write_block(pve1 => $volid, 0, 'long');
call(pve1 => 'volume_snapshot', $volid, 's' x 40);
my $renamed = call(pve1 => 'rename_volume', $volid, undef, $long =~ s/n$/m/r);
is_deeply(listed('ashlar', 999_999_999), ["ashlar:$long" =~ s/n$/m/r], 'it is listed with its whole new name');
call(pve1 => 'volume_snapshot_rollback', $renamed, 's' x 40);
start(pve1 => $renamed);
is(read_block(pve1 => $renamed, 0), 'long', 'it keeps its data and its snapshot');
call(pve1 => 'vdisk_free', $renamed);
refused(qr/not the name of a volume/, pve1 => 'path', 'ashlar:--help');

my @add = qw(pvesm add ashlar second --ashlar-pool pool1 --password secret-of-pve);
like(run('on', 'pve1', 'sh', '-c', "! @add 2>&1"), qr/another storage has the prefix 'pve'/, 'a second storage needs its own prefix');
run('on', 'pve1', @add, qw(--ashlar-prefix pve2));
my ($disk, $twin) = (new_disk(pve1 => 200), new_disk(pve1 => 200, 'second'));
is_deeply([$disk, $twin], ['ashlar:vm-200-disk-0', 'second:vm-200-disk-0'], 'both storages have a first disk');
start(pve1 => $disk);
write_block(pve1 => $disk, 0, 'precious');
call(pve1 => 'volume_snapshot', $_, 'own') for $disk, $twin;
my $own_snapshot = volume_of($disk, 'own');

run(qw(scli snapshot add pve.vm-200-disk-0));
run(qw(scli policy add --name weekly --every 7d --keep 2 --label pve.storage=pve));
run(qw(scli policy run weekly));
my $snapshots = sub { return [sort map { $_->{name} } grep { ($_->{taken_of} // q{}) ne q{} } @{ scli(qw(snapshot list)) }] };
wait_until('the policy has a snapshot of the disk', sub { (grep { /^pve\.vm-200-disk-0./ } @{ $snapshots->() }) == 2 });
ok((grep { $_ eq 'pve.vm-200-disk-0-1' } @{ $snapshots->() }), 'the snapshot of an operator has a name like a disk');
is_deeply([listed('ashlar', 200), listed('second')], [[$disk], [$twin]], 'each storage lists only its own disk');
refused(qr/does not exist/, pve1 => 'activate_volumes', ["$disk-1"]);
call(pve1 => 'vdisk_free', $_) for "$disk-1", $disk;
is(scalar(grep { /^pve\.vm-200-disk-0./ } @{ $snapshots->() }), 2, 'the snapshots of the operator and the policy stay');
ok(!(grep { $_ eq $own_snapshot } @{ $snapshots->() }), 'that of Proxmox goes with its disk');
is(call(pve1 => 'volume_rollback_is_possible', $twin, 'own'), 1, 'the other storage keeps its disk and its snapshot');
run(qw(scli policy remove weekly));

is_deeply(listed('ashlar', 200), [], 'a destroyed disk is not listed');
unlike(run(qw(scli -o wide trash list)), qr/cloudinit|pve\.x-/, 'saved RAM and cloud-init data are not in the trash');
run(qw(scli trash restore pve.vm-200-disk-0));
is_deeply(listed('ashlar', 200), [$disk], 'the disk comes back from the trash');
start(pve2 => $disk);
is(read_block(pve2 => $disk, 0), 'precious', 'with its data');

run(qw(on pve1 pvesm remove second));
ok(!-e '/etc/pve/priv/storage/second.pw', 'a removed storage leaves no password');
done_testing;
