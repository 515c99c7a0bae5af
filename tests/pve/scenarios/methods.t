# Every method, in the order in which Proxmox calls them, with the oldest and the newest version of its interface.

use 5.036;

use Fcntl qw(O_EXCL O_RDONLY);
use Site;
use Test::More;

my sub size_of_device (@volume) { return run('blockdev', '--getsize64', device(@volume)) + 0 }

my sub disks ($vmid) {
    set_guest($vmid, 'pve1', name => 'web1');
    my $disk = call(pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', q{}, 4097);
    is($disk, "ashlar:vm-$vmid-disk-0", 'the first disk');
    is_deeply([(call(pve1 => 'volume_size_info', $disk))[0, 1]], [5 * MIB, 'raw'], 'its size is rounded to 1 MiB');
    my $path = "/dev/ashlar/pve.vm-$vmid-disk-0";
    is_deeply([call(pve2 => 'path', $disk)], [$path, $vmid, 'images'], 'it has a path before its activation');
    is_deeply(call(pve2 => 'qemu_blockdev_options', $disk, '10.0', {}), { driver => 'host_device', filename => $path }, 'so has QEMU');
    refused(qr/already exists/, pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', "vm-$vmid-disk-0", 8192);
    refused(qr/use raw/, pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'qcow2', undef, 8192);
    refused(qr/must begin with vm-$vmid-/, pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', 'vm-7-disk-0', 8192);

    is(call(pve1 => 'map_volume', $disk), $path, 'it is mapped');
    is(scli('volume', 'show', volume_of($disk))->{vm}, "VM $vmid (web1)", 'scli names its VM');
    write_block(pve1 => $disk, 0, 'first');
    is(call(pve1 => 'volume_resize', $disk, 8 * MIB, 1), 8 * MIB, 'it grows');
    is(size_of_device(pve1 => $disk), 8 * MIB, 'its device has grown by then');
    refused(qr/cannot shrink/, pve1 => 'volume_resize', $disk, MIB, 1);
    call(pve1 => 'unmap_volume', $disk);
    refused(qr/already exists/, pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', "vm-$vmid-disk-0", 8192);

    my $cloud_init = "ashlar:vm-$vmid-cloudinit";
    refused(qr/does not exist/, pve1 => 'activate_volumes', [$cloud_init]);
    refused(qr/does not exist/, pve1 => 'volume_size_info', $cloud_init);
    is(call(pve1 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', "vm-$vmid-cloudinit", 4096), $cloud_init, 'cloud-init gets its volume');
    is_deeply(listed('ashlar', $vmid), [$cloud_init, $disk], 'both are listed');
    call(pve1 => 'vdisk_free', $cloud_init) for 1, 2;
    return $disk;
}

my sub live_migration ($vmid, $disk) {
    start(pve1 => $disk);
    my $source = open_device(pve1 => $disk);
    start(pve2 => $disk);
    stop(pve2 => $disk);
    is(holders($disk), 'pve1', 'a cancelled migration leaves the disk on its source');
    like(attempt(pve1 => 'deactivate_volumes', [$disk])->{warnings}[0], qr/stays attached.*process $$/, 'an open device stays');
    my $mount = open_device(pve1 => $disk, undef, O_RDONLY | O_EXCL);
    refused(qr/still mounted/, pve1 => 'deactivate_volumes', [$disk]);
    close $mount;
    start(pve2 => $disk);
    write_block(pve1 => $disk, 1, 'on the source');
    set_guest($vmid, 'pve2');
    close $source;
    stop(pve1 => $disk);
    is(holders($disk), 'pve2', 'a migration moves the disk');
    is(read_block(pve2 => $disk, 1), 'on the source', 'the target has its data');
    return;
}

my sub snapshots ($vmid, $disk) {
    my $state = call(pve2 => 'vdisk_alloc', 'ashlar', $vmid, 'raw', "vm-$vmid-state-" . 'x' x 40, 2048);
    start(pve2 => $state);
    write_block(pve2 => $state, 0, 'RAM');
    call(pve2 => 'volume_snapshot', $disk, 'old');
    stop(pve2 => $state);
    write_block(pve2 => $disk, 0, 'second');
    call(pve2 => 'volume_resize', $disk, 16 * MIB, 1);
    call(pve2 => 'volume_snapshot', $disk, 'new');

    my $running = open_device(pve2 => $disk);
    ok(call(pve2 => 'volume_rollback_is_possible', $disk, 'old'), 'Proxmox asks before it stops the guest');
    refused(qr/does not exist/, pve2 => 'volume_rollback_is_possible', $disk, 'none');
    close $running;
    call(pve2 => 'volume_snapshot_rollback', $disk, 'old');
    start(pve2 => $_) for $disk, $state;
    is_deeply([read_block(pve2 => $disk, 0), size_of_device(pve2 => $disk)], ['first', 8 * MIB], 'data and size go back');
    is(read_block(pve2 => $state, 0), 'RAM', 'the saved RAM is there');
    call(pve2 => 'vdisk_free', $state);

    my $clone = call(pve2 => 'vdisk_clone', $disk, $vmid + 1, 'new');
    call(pve2 => 'volume_snapshot_delete', $disk, 'new') for 1, 2;
    start(pve2 => $clone);
    is(read_block(pve2 => $clone, 0), 'second', 'a clone outlives its snapshot');
    return $clone;
}

my sub container_backup ($vmid) {
    set_guest($vmid, 'pve1', type => 'lxc', hostname => 'db');
    my $disk = new_disk(pve1 => $vmid);
    run('on', 'pve1', 'sh', '-ec', 'mkdir -p /run/files /run/backup; echo kept >/run/files/file; mkfs.ext4 -q -d /run/files "$1"',
        q{-}, call(pve1 => 'map_volume', $disk));
    is(scli('volume', 'show', volume_of($disk))->{vm}, "CT $vmid (db)", 'scli names the container');
    ok(call(pve1 => 'volume_snapshot_needs_fsfreeze', $disk), 'its file system is frozen for a snapshot');
    call(pve1 => 'volume_snapshot', $disk, 'vzdump');
    start(pve1 => $disk, 'vzdump');
    my $path = call(pve1 => 'path', $disk, 'vzdump');
    is(run('blockdev', '--getro', device(pve1 => $disk, 'vzdump')), "1\n", 'the snapshot is read-only');
    # The backup keeps the file system for a second after its unmount.
    open my $backup, q{-|}, 'on', 'pve1', 'sh', '-ec',
        'mount -o ro,noload "$1" /run/backup; cd /run/backup; umount -l /run/backup; cat file; sleep 1', q{-}, $path
        or die "cannot run a backup: $!\n";
    is(scalar <$backup>, "kept\n", 'the backup reads its files');
    call(pve1 => 'volume_snapshot_delete', $disk, 'vzdump');
    ok(close $backup, 'the removal of the snapshot has waited for it');
    refused(qr/does not exist/, pve1 => 'path', $disk, 'vzdump');
    return;
}

my sub templates ($vmid, $disk, $clone) {
    my $moved = call(pve2 => 'rename_volume', $disk, $vmid + 1);
    is($moved, 'ashlar:vm-' . ($vmid + 1) . '-disk-1', 'a disk goes to another guest');
    start(pve2 => $moved, 'old');
    is(read_block(pve2 => $moved, 0, 'old'), 'first', 'its snapshots follow');
    refused(qr/already exists/, pve2 => 'rename_volume', $moved, $vmid + 1, $clone =~ s/.*://r);
    refused(qr/is no template/, pve2 => 'vdisk_clone', $clone, $vmid + 2);

    my $base = call(pve2 => 'vdisk_create_base', $clone);
    is($base, $clone =~ s/vm-/base-/r, 'a disk becomes a template');
    my $features = sub (@volume) {
        return join q{ }, grep { call(pve1 => 'volume_has_feature', $_, @volume) } qw(clone copy rename replicate snapshot sparseinit template);
    };
    is($features->($moved), 'copy rename snapshot sparseinit template', 'the features of a disk');
    is($features->($moved, 'old'), 'clone copy snapshot', 'of a snapshot');
    is($features->($base), 'clone copy sparseinit', 'and of a template');
    start(pve3 => $base);
    is(run('blockdev', '--getro', device(pve3 => $base)), "1\n", 'a template is read-only');
    my $linked = call(pve1 => 'vdisk_clone', $base, $vmid + 2);
    is($linked, 'ashlar:vm-' . ($vmid + 2) . '-disk-0', 'a linked clone has a plain name');
    call(pve1 => 'vdisk_free', $_) for $base, $moved;
    start(pve1 => $linked);
    write_block(pve1 => $linked, 1, 'own');
    is(read_block(pve1 => $linked, 0), 'second', 'it outlives its template');
    return $linked;
}

my sub streams ($disk) {
    my $file = '/tmp/stream';
    is_deeply([call(pve1 => "volume_${_}_formats", $disk, undef, undef, 0)], ['raw+size'], "the format of an $_") for qw(export import);
    is_deeply([call(pve1 => 'volume_export_formats', $disk, undef, undef, 1)], [], 'none with snapshots');
    call(pve1 => 'volume_export', { write => $file }, $disk, 'raw+size', undef, undef, 0);
    is(-s $file, 8 + 16 * MIB, 'an export has a header and the data');
    my @import = ('volume_import', { read => $file }, $disk, 'raw+size', undef, undef, 0);
    refused(qr/already exists/, pve3 => @import, 0);
    my $copy = call(pve3 => @import, 1);
    call(pve3 => 'volume_export', { write => "$file.again" }, $copy, 'raw+size', undef, undef, 0);
    is(system('cmp', $file, "$file.again"), 0, 'an import has the same data');
    is(holders($copy), q{}, 'neither leaves a mapping');
    truncate $file, MIB or die "cannot truncate $file: $!\n";
    refused(qr/the stream ends/, pve3 => @import, 1);
    is_deeply(listed('ashlar', $disk =~ /vm-(\d+)/), [$disk, $copy], 'a short stream leaves no volume');
    return;
}

for my $version (11, 15) {
    local $ENV{PVE_APIVER} = $version;
    restart_daemons();
    my $vmid = 100 * $version;
    my $disk = disks($vmid);
    live_migration($vmid, $disk);
    streams(templates($vmid, $disk, snapshots($vmid, $disk)));
    container_backup($vmid + 10);
}
done_testing;
