package PVE::Storage::Plugin;

# Stands in for the base class of storage plugins. A method that the plugin lacks does not exist here, so its call fails.

use 5.036;

use PVE::Cluster;

# The types whose volumes all nodes see.
our @SHARED_STORAGE;

sub cluster_lock_storage ($, $storeid, $is_shared, $timeout, @call) {
    die "storage $storeid is not shared\n" if !$is_shared;
    my $result = PVE::Cluster::cfs_lock_storage($storeid, $timeout, @call);
    die $@ if $@;
    return $result;
}

1;
