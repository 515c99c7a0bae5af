# The storage as a whole: its status and options, the boot of a node, and a time without managers.

use 5.036;

use PVE::Tools;
use Site;
use Test::More;

my sub pvesm_fails (@words) { return run('on', 'pve1', 'sh', '-c', "! pvesm @words 2>&1") }

my sub status () { return attempt(pve1 => 'storage_info')->{values}[0]{ashlar} }

# The status has only two seconds, which a busy machine can miss.
my $status;
wait_until('the storage is active', sub { ($status = status())->{active} });
is_deeply([@{$status}{qw(shared total)}], [1, scli(qw(storage-pool list))->[0]{data_capacity_bytes}], 'it is shared, and has the size of its data');
is(call(pve1 => 'get_identity', 'ashlar'), scli(qw(system show))->{id}, 'it is known by the id of the system');
like(pvesm_fails(qw(add ashlar new --ashlar-prefix new --ashlar-pool pool1 --password wrong-password)), qr/cannot log in as 'pve'/, 'a wrong password');
like(pvesm_fails(qw(add ashlar new --ashlar-prefix new --ashlar-pool none --password secret-of-pve)), qr/'none' does not exist/, 'a wrong pool');
like(pvesm_fails(qw(add ashlar new --ashlar-prefix PVE --ashlar-pool pool1 --password secret-of-pve)),
    qr/\Aashlar: 'PVE' is not valid: ashlar-prefix must have [^;]*\z/, 'a wrong prefix');

my $config = PVE::Tools::file_get_contents('/etc/pve/storage.cfg');
like(pvesm_fails(qw(set ashlar --password wrong-password)), qr/cannot log in as 'pve'[^\/]*\z/, 'a change to a wrong password');
like(pvesm_fails(qw(set ashlar --ashlar-user nobody)), qr/cannot log in as 'nobody'/, 'a change to a wrong user');
for my $version (11, 15) {
    local $ENV{PVE_APIVER} = $version;
    like(pvesm_fails(qw(set ashlar --ashlar-pool none)), qr/'none' does not exist/, "a change to a wrong pool, in version $version");
}
like(pvesm_fails(qw(set ashlar --ashlar-prefix new)), qr/is fixed/, 'a change of the prefix');
is_deeply([map { PVE::Tools::file_get_contents("/etc/pve/$_") } qw(storage.cfg priv/storage/ashlar.pw)],
    [$config, "secret-of-pve\n"], 'refused changes keep the options and the password');
is_deeply([glob '/etc/pve/priv/storage/*'], ['/etc/pve/priv/storage/ashlar.pw'], 'refusals leave no password');
unlike(PVE::Tools::file_get_contents('/etc/pve/storage.cfg'), qr/secret/, 'storage.cfg has no password');

my $password_file = '/etc/pve/priv/storage/ashlar.pw';
PVE::Tools::file_set_contents($password_file, "\xff\xff\n");
refused(qr/cannot read \Q$password_file/, pve1 => 'vdisk_list', 'ashlar');
PVE::Tools::file_set_contents($password_file, "secret-of-pve\n");

# Another cluster has its own project, and has forgotten to choose a prefix.
my $disk = new_disk(pve1 => 500);
run(qw(scli project add --name other));
run(qw(env ASHLAR_NEW_PASSWORD=secret-of-other scli user add --name other --role configure --project other));
run(qw(on pve1 pvesm set ashlar --ashlar-user other --password secret-of-other));
is_deeply(listed('ashlar'), [], 'another project sees no disks');
refused(qr/outside the project of user 'other'.*each needs its own ashlar-prefix/, pve1 => 'vdisk_alloc', 'ashlar', 500, 'raw', q{}, 1024);
run(qw(env ASHLAR_NEW_PASSWORD=second-secret scli user set-password pve));
run(qw(on pve1 pvesm set ashlar --ashlar-user pve --password second-secret));
is_deeply(listed('ashlar', 500), [$disk], 'a session that has ended is replaced');

my $filter = PVE::Tools::file_get_contents('/etc/pve/lvm-filter');
PVE::Tools::file_set_contents('/etc/pve/lvm-filter', 'global_filter=["r|/dev/zd.*|"]');
refused(qr{put "r\|/dev/nbd\.\*\|", .* first in global_filter}, pve1 => 'activate_volumes', [$disk]);
is(holders($disk), q{}, 'no disk is mapped while LVM would look into it');
PVE::Tools::file_set_contents('/etc/pve/lvm-filter', $filter);

run(qw(on pve1 pvesm add ashlar kept --ashlar-prefix kept --ashlar-pool pool1 --password second-secret),
    qw(--ashlar-key main --ashlar-keep-attached 1));
my $kept = new_disk(pve3 => 501, 'kept');
is(run('blockdev', '--getsize64', device(pve3 => $kept)) + 0, 8 * MIB, 'an encrypted disk is attached at once, with its whole size');
is(scli('volume', 'show', volume_of($kept))->{size_bytes}, 9 * MIB, 'its header is extra');
is(read_block(pve3 => $kept, 5), q{}, 'it is blank');
is(call(pve3 => 'volume_resize', $kept, 12 * MIB, 0), 12 * MIB, 'no size shows the header');
stop(pve3 => $kept);
is(holders($kept), 'pve3', 'it stays with its guest');
set_guest(501, 'pve2');
stop(pve3 => $kept);
is(holders($kept), q{}, 'but not after a migration');

run(qw(on pve1 pvesm set kept --ashlar-key unknown --ashlar-keep-attached 0));
my $unreadable = new_disk(pve3 => 504, 'kept');
refused(qr/the key 'unknown'/, pve3 => 'activate_volumes', [$unreadable]);
is(holders($unreadable), q{}, 'a start that fails for its key leaves no mapping');
call(pve3 => 'vdisk_free', $unreadable);
run(qw(on pve1 pvesm set kept --ashlar-key main --ashlar-keep-attached 1));

# After a power cut, mappings are left. The node starts before the manager.
my $used = new_disk(pve2 => 502);
start(pve2 => $used);
my $user = open_device(pve2 => $used);
run('scli', 'volume', 'map', volume_of($disk), qw(--sdc pve2));
run(qw(scli volume map other --sdc pve2 --allow-multiple));
my $restarted = new_disk(pve1 => 503);
start(pve1 => $restarted);
write_block(pve1 => $restarted, 0, 'before');
my $id_file = '/etc/pve/nodes/pve2/ashlar-sdc';
my $id = PVE::Tools::file_get_contents($id_file);
PVE::Tools::file_set_contents($id_file, "00000000000000ff\n");
run(qw(dev kill mdm1));
open my $boot, q{-|}, qw(on pve2 pvecall ["boot"]) or die "cannot boot: $!\n";

is(run(qw(on pve1 pvesm set ashlar --content images)), q{}, 'other options change without managers');
ok(!status()->{active}, 'without managers, the storage is inactive');
refused(qr/metadata managers/, pve1 => 'vdisk_list', 'ashlar');
for my $function (qw(deactivate_volumes activate_volumes)) {
    like(attempt(pve1 => $function, [$restarted])->{warnings}[0], qr/no metadata manager responds/, "$function succeeds with a warning");
}
write_block(pve1 => $restarted, 1, 'without');
is(read_block(pve1 => $restarted, 0), 'before', 'a guest restarts where it is');

run(qw(dev start mdm1));
like(scalar <$boot>, qr/pve\.vm-502-disk-0' stays attached/, 'the boot warns of a disk that is in use');
ok(close $boot, 'it has waited for the system');
is(PVE::Tools::file_get_contents($id_file), $id, 'it replaces the id of a former data client');
is_deeply([map { holders($_) } $disk, $used, $kept], [q{}, 'pve2', 'pve2'], 'it unmaps unused disks, and attaches those to keep');
ok((grep { $_->{name} eq 'pve2' } @{ scli(qw(volume show other))->{mapped_to} }), 'it leaves other volumes alone');
close $user;
done_testing;
