package PVE::Cluster;

# Stands in for the cluster file system. Tests set the members, the quorum and the guests in files of /etc/pve. As in
# Proxmox, a process sees changes of members and guests only after cfs_update.

use 5.036;

use Fcntl qw(LOCK_EX LOCK_NB);
use JSON::PP qw(decode_json);
use Time::HiRes qw(sleep time);

my ($members, $guests);

my sub load ($name) {
    open my $file, '<', "/etc/pve/$name" or die "cannot read /etc/pve/$name: $!\n";
    my $text = do { local $/ = undef; <$file> };
    close $file;
    return decode_json($text);
}

sub cfs_update (@) {
    ($members, $guests) = (load('.members'), load('.vmlist'));
    return;
}

sub get_members () { return $members->{nodelist} }

sub get_vmlist () { return $guests // {} }

sub check_cfs_quorum ($noerr = 0) {
    my $has_quorum = load('.members')->{cluster}{quorate};
    die "no quorum\n" if !$has_quorum && !$noerr;
    return $has_quorum;
}

sub get_guest_config_properties ($names, $vmid) {
    my $guest = load('.vmlist')->{ids}{$vmid};
    return { $vmid => { map { $_ => $guest->{$_} } grep { $guest->{$_} } @{$names} } };
}

# Returns what the call returns, and leaves its error in $@. It waits 10 s by default, and aborts the call after 60 s.
sub cfs_lock_storage ($storeid, $timeout, $call, @arguments) {
    my ($path, $until) = (("/etc/pve/priv/$storeid.lock" =~ /(.*)/)[0], time + ($timeout // 10));
    return scalar eval {
        check_cfs_quorum();
        open my $lock, '>', $path or die "cannot open $path: $!\n";
        until (flock $lock, LOCK_EX | LOCK_NB) {
            die "timed out waiting for the lock of $storeid\n" if time > $until;
            sleep 0.05;
        }
        my $begun = time;
        my $result = $call->(@arguments);
        die "a call under the lock of $storeid has taken over 60 s\n" if time - $begun > 60;
        close $lock;
        $result;
    };
}

1;
