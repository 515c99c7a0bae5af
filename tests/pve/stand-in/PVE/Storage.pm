package PVE::Storage;

# Stands in for Proxmox's storage layer. It has the functions that guests' tools call, with their arguments, and passes
# each call to the plugin. The variable PVE_APIVER chooses the version of the interface.

use 5.036;

use PVE::Storage::Plugin;
use PVE::Tools;

my $PLUGIN = 'PVE::Storage::Custom::AshlarPlugin';
my $CONFIG = '/etc/pve/storage.cfg';

sub APIVER () { return $ENV{PVE_APIVER} // 15 }

require PVE::Storage::Custom::AshlarPlugin;
die "the plugin is for a newer interface\n" if $PLUGIN->api > APIVER;
warn "the plugin is for an older interface\n" if $PLUGIN->api < APIVER;

sub config () {
    my (%storages, $scfg);
    for my $line (-e $CONFIG ? split /\n/, PVE::Tools::file_get_contents($CONFIG) : ()) {
        if (my ($type, $storeid) = $line =~ /^(\w+): (\S+)$/) {
            my $is_shared = grep { $_ eq $type } @PVE::Storage::Plugin::SHARED_STORAGE;
            $scfg = $storages{$storeid} = { type => $type, $is_shared ? (shared => 1) : () };
        } elsif (my ($key, $value) = $line =~ /^\s+(\S+) (.*)$/) {
            $scfg->{$key} = $value;
        }
    }
    return { ids => \%storages };
}

sub write_config ($cfg) {
    my $text = q{};
    for my $storeid (sort keys %{ $cfg->{ids} }) {
        my %scfg = %{ $cfg->{ids}{$storeid} };
        $text .= join q{}, delete($scfg{type}) . ": $storeid\n", (map { "\t$_ $scfg{$_}\n" } sort keys %scfg), "\n";
    }
    return PVE::Tools::file_set_contents($CONFIG, $text);
}

sub storage_check_enabled ($cfg, $storeid, @) { return !$cfg->{ids}{$storeid}{disable} }

# The storage's name and its section, in the order in which some methods take them.
my sub storage ($cfg, $storeid) {
    my $scfg = $cfg->{ids}{$storeid} // die "there is no storage $storeid\n";
    $PLUGIN->activate_storage($storeid, $scfg, {});
    return ($storeid, $scfg);
}

# The same with the volume's name.
my sub id_first ($cfg, $volid) {
    my ($storeid, $volname) = split /:/, $volid, 2;
    return (storage($cfg, $storeid), $volname);
}

# The other methods take them in this order.
my sub section_first ($cfg, $volid) { return (id_first($cfg, $volid))[1, 0, 2] }

my sub locked ($storeid, $scfg, $call) { return $PLUGIN->cluster_lock_storage($storeid, $scfg->{shared}, undef, $call) }

# The arguments that newer versions have added.
my sub since ($version, @arguments) { return APIVER >= $version ? @arguments : () }

sub storage_info ($cfg) {
    my %info;
    for my $storeid (keys %{ $cfg->{ids} }) {
        @{ $info{$storeid} }{qw(total avail used active)} = $PLUGIN->status(storage($cfg, $storeid), {});
        $info{$storeid}{shared} = $cfg->{ids}{$storeid}{shared};
    }
    return \%info;
}

sub vdisk_list ($cfg, $storeid, $vmid = undef, $vollist = undef) {
    return { $storeid => $PLUGIN->list_images(storage($cfg, $storeid), $vmid, $vollist, {}) };
}

sub vdisk_alloc ($cfg, $storeid, @arguments) {
    my @storage = storage($cfg, $storeid);
    return "$storeid:" . locked(@storage, sub { $PLUGIN->alloc_image(@storage, @arguments) });
}

sub vdisk_free ($cfg, $volid) {
    my @volume = id_first($cfg, $volid);
    my @kind = ($PLUGIN->parse_volname($volume[2]))[5, 6];
    die "free_image has returned a worker\n" if locked(@volume[0, 1], sub { $PLUGIN->free_image(@volume, @kind) });
    return;
}

sub vdisk_create_base ($cfg, $volid) {
    my @volume = id_first($cfg, $volid);
    return "$volume[0]:" . locked(@volume[0, 1], sub { $PLUGIN->create_base(@volume) });
}

sub vdisk_clone ($cfg, $volid, $vmid, $snapshot = undef) {
    my @volume = section_first($cfg, $volid);
    return "$volume[1]:" . locked(@volume[1, 0], sub { $PLUGIN->clone_image(@volume, $vmid, $snapshot) });
}

sub rename_volume ($cfg, $volid, $vmid, $name = undef) {
    my @volume = section_first($cfg, $volid);
    return locked(@volume[1, 0], sub { $PLUGIN->rename_volume(@volume, $vmid, $name) });
}

sub activate_volumes ($cfg, $volids, $snapshot = undef) {
    $PLUGIN->activate_volume(id_first($cfg, $_), $snapshot, {}, since(13, {})) for @{$volids};
    return;
}

sub deactivate_volumes ($cfg, $volids, $snapshot = undef) {
    $PLUGIN->deactivate_volume(id_first($cfg, $_), $snapshot, {}) for @{$volids};
    return;
}

sub map_volume ($cfg, $volid, $snapshot = undef) { return $PLUGIN->map_volume(id_first($cfg, $volid), $snapshot, since(13, {})) }

sub unmap_volume ($cfg, $volid, $snapshot = undef) { return $PLUGIN->unmap_volume(id_first($cfg, $volid), $snapshot) }

sub path ($cfg, $volid, $snapshot = undef) { return $PLUGIN->path((id_first($cfg, $volid))[1, 2, 0], $snapshot) }

sub qemu_blockdev_options ($cfg, $volid, @arguments) { return $PLUGIN->qemu_blockdev_options(section_first($cfg, $volid), @arguments) }

sub volume_size_info ($cfg, $volid) { return $PLUGIN->volume_size_info(section_first($cfg, $volid), undef) }

sub volume_resize ($cfg, $volid, $size, $is_running) {
    return $PLUGIN->volume_resize(section_first($cfg, $volid), $size, $is_running, since(15, undef));
}

sub volume_snapshot ($cfg, $volid, $snapshot) { return $PLUGIN->volume_snapshot(section_first($cfg, $volid), $snapshot) }

sub volume_snapshot_delete ($cfg, $volid, $snapshot) {
    return $PLUGIN->volume_snapshot_delete(section_first($cfg, $volid), $snapshot, undef);
}

sub volume_snapshot_needs_fsfreeze (@) { return $PLUGIN->volume_snapshot_needs_fsfreeze }

sub volume_rollback_is_possible ($cfg, $volid, $snapshot) {
    return $PLUGIN->volume_rollback_is_possible(section_first($cfg, $volid), $snapshot, []);
}

sub volume_snapshot_rollback ($cfg, $volid, $snapshot) {
    volume_rollback_is_possible($cfg, $volid, $snapshot);
    return $PLUGIN->volume_snapshot_rollback(section_first($cfg, $volid), $snapshot);
}

sub volume_has_feature ($cfg, $feature, $volid, $snapshot = undef) {
    my ($scfg, @volume) = section_first($cfg, $volid);
    return $PLUGIN->volume_has_feature($scfg, $feature, @volume, $snapshot, 0, {});
}

sub volume_export_formats ($cfg, $volid, @arguments) { return $PLUGIN->volume_export_formats(section_first($cfg, $volid), @arguments) }

sub volume_import_formats ($cfg, $volid, @arguments) { return $PLUGIN->volume_import_formats(section_first($cfg, $volid), @arguments) }

sub volume_export ($cfg, $stream, $volid, @arguments) {
    my ($scfg, $storeid, $volname) = section_first($cfg, $volid);
    return $PLUGIN->volume_export($scfg, $storeid, $stream, $volname, @arguments);
}

sub volume_import ($cfg, $stream, $volid, @arguments) {
    my ($scfg, $storeid, $volname) = section_first($cfg, $volid);
    return $PLUGIN->volume_import($scfg, $storeid, $stream, $volname, @arguments);
}

1;
