# The clones of a template never stay on the disks of one node, whether they come early or late.

use 5.036;

use List::Util qw(all);
use Site;
use Test::More;

my @nodes = qw(pve1 pve2 pve3);

my sub shown ($volid) { return scli('volume', 'show', volume_of($volid)) }

# The local ones among these clones that no job has given data of their own.
my sub dependent (@clones) {
    my %is_flattened = map { $_->{volume} => 1 } grep { $_->{kind} eq 'flatten' && $_->{state} eq 'done' } @{ scli('job', 'list') };
    return [grep { shown($_)->{layout} eq 'local' && !$is_flattened{ volume_of($_) } } @clones];
}

my sub written_disk ($vmid) {
    set_guest($vmid, 'pve1');
    my $disk = new_disk(pve1 => $vmid);
    start(pve1 => $disk);
    write_block(pve1 => $disk, 0, "template $vmid");
    stop(pve1 => $disk);
    is(shown($disk)->{layout}, 'local', 'a new disk has the layout of its pool');
    return $disk;
}

# One running clone on each node.
my sub clones_of ($base, $vmid) {
    my @clones = map { scalar call($nodes[$_] => 'vdisk_clone', $base, $vmid + $_) } keys @nodes;
    set_guest($vmid + $_, $nodes[$_]) for keys @nodes;
    start($nodes[$_] => $clones[$_]) for keys @nodes;
    return @clones;
}

# Proxmox polls like this all the time.
my sub await_striped ($base) {
    return wait_until("$base is striped", sub { call(pve2 => 'storage_info') && shown($base)->{layout} eq 'striped' });
}

my sub have_data ($text, @clones) {
    return ok((all { read_block($nodes[$_] => $clones[$_], 0) eq $text } keys @nodes), 'each has the data of its template');
}

{
    my $base = call(pve1 => 'vdisk_create_base', written_disk(800));
    my @clones = clones_of($base, 801);
    await_striped($base);
    is_deeply(dependent(@clones), [], 'clones that follow at once share no local data');
    have_data('template 800', @clones);
    my @late = clones_of($base, 811);
    is_deeply([map { shown($_)->{layout} } @late], [('striped') x 3], 'later clones are striped');
}

{
    # This template gets no move of its own, so all its clones are early.
    my $disk = written_disk(820);
    run('scli', 'volume', 'rename', volume_of($disk), '--new-name', 'pve.base-820-disk-0');
    my $base = 'ashlar:base-820-disk-0';
    my @clones = clones_of($base, 821);
    is_deeply(dependent(@clones), \@clones, 'early clones share the local data of their template');
    call(pve2 => 'storage_info');
    call($nodes[$_] => 'volume_snapshot', $clones[$_], 'now') for keys @nodes;
    await_striped($base);
    is_deeply(dependent(@clones), [], 'they get their own, and then the template is striped');
    have_data('template 820', @clones);
}
done_testing;
