# Every method is killed after each of its requests, also those on another node, and is then repeated.

use 5.036;

use PVE::Tools;
use Site;
use Test::More;

run(qw(cc -shared -fPIC -Wall -Werror -o /tmp/kill.so tests/pve/kill.c -ldl));
local @ENV{qw(LD_PRELOAD KILL_AFTER)} = qw(/tmp/kill.so /tmp/kill-after);

my $vmid = 1000;

# A guest on pve1 whose disk has the data "new" and a snapshot with "old". pve2 has left the disk active.
my sub used_disk () {
    my $disk = new_disk(pve2 => $vmid);
    start(pve2 => $disk);
    write_block(pve2 => $disk, 0, 'old');
    call(pve2 => 'volume_snapshot', $disk, 'old');
    write_block(pve2 => $disk, 0, 'new');
    set_guest($vmid, 'pve1');
    return $disk;
}

my sub data ($disk, $snapshot = undef) {
    start(pve1 => $disk, $snapshot);
    return read_block(pve1 => $disk, 0, $snapshot);
}

my sub is_gone (@volume) { return (attempt(pve1 => 'activate_volumes', [$volume[0]], $volume[1])->{error} // q{}) =~ /does not exist/ }

my $shared = used_disk();
call(pve1 => 'volume_export', { write => '/tmp/stream' }, $shared, 'raw+size', undef, undef, 0);
my $long = 'state-' . 'x' x 40;

# Each prepares a call on pve1, and returns it with a check of its value.
my %cases = (
    'allocation' => sub { (['vdisk_alloc', 'ashlar', $vmid, 'raw', q{}, 1024], sub ($new) { data($new) eq q{} }) },
    'allocation by name' => sub {
        (['vdisk_alloc', 'ashlar', $vmid, 'raw', "vm-$vmid-$long", 1024], sub ($new) { "@{ listed('ashlar', $vmid) }" eq $new });
    },
    'activation with a fence' => sub {
        my $disk = used_disk();
        set_cluster(offline => 'pve2');
        (['map_volume', $disk], sub ($) { holders($disk) eq 'pve1' && read_block(pve1 => $disk, 0) eq 'new' });
    },
    'deactivation' => sub {
        start(pve1 => $shared);
        (['deactivate_volumes', [$shared]], sub ($) { !has_device(pve1 => $shared) && holders($shared) !~ /pve1/ });
    },
    'resize' => sub {
        start(pve1 => my $disk = new_disk(pve1 => $vmid));
        (['volume_resize', $disk, 9 * MIB, 1], sub ($) { run('blockdev', '--getsize64', device(pve1 => $disk)) == 9 * MIB });
    },
    'snapshot' => sub {
        my $disk = used_disk();
        (['volume_snapshot', $disk, 'old'], sub ($) { data($disk, 'old') eq 'new' });
    },
    'removal of a snapshot' => sub {
        start(pve2 => my $disk = used_disk(), 'old');
        (['volume_snapshot_delete', $disk, 'old'], sub ($) { is_gone($disk, 'old') && data($disk) eq 'new' });
    },
    'rollback' => sub {
        start(pve1 => my $disk = used_disk());
        (['volume_snapshot_rollback', $disk, 'old'], sub ($) { holders($disk) eq q{} && data($disk) eq 'old' });
    },
    'template' => sub {
        (['vdisk_create_base', used_disk()],
            sub ($base) { "@{ listed('ashlar', $vmid) }" eq $base && scli('volume', 'show', volume_of($base))->{read_only} && data($base) eq 'new' });
    },
    'clone' => sub { (['vdisk_clone', $shared, $vmid, 'old'], sub ($clone) { data($clone) eq 'old' }) },
    'rename' => sub {
        (['rename_volume', used_disk(), undef, "vm-$vmid-$long"], sub ($new) { "@{ listed('ashlar', $vmid) }" eq $new && data($new, 'old') eq 'old' });
    },
    'removal' => sub {
        my $disk = used_disk();
        my $snapshot = volume_of($disk, 'old');
        (['vdisk_free', $disk], sub ($) { is_gone($disk) && !grep { $_->{name} eq $snapshot && $_->{state} ne 'removing' } @{ scli(qw(snapshot list)) } });
    },
    'export' => sub {
        (['volume_export', { write => '/tmp/again' }, $shared, 'raw+size', undef, undef, 0], sub ($) { system(qw(cmp /tmp/stream /tmp/again)) == 0 });
    },
    'import' => sub {
        (['volume_import', { read => '/tmp/stream' }, "ashlar:vm-$vmid-disk-0", 'raw+size', undef, undef, 0, 1],
            sub ($) { !grep { data($_) ne 'new' } @{ listed('ashlar', $vmid) } });
    },
    'list' => sub { (['vdisk_list', 'ashlar', 1000], sub ($list) { $list->{ashlar}[0]{volid} eq $shared }) },
    'size' => sub { (['volume_size_info', $shared], sub ($size) { $size == 8 * MIB }) },
    'boot' => sub {
        start(pve1 => my $disk = new_disk(pve1 => $vmid));
        (['boot'], sub ($) { holders($disk) eq q{} });
    },
);

for my $name (sort keys %cases) {
    my ($kills, @wrong) = (0);
    while (1) {
        set_guest(++$vmid, 'pve1');
        my ($call, $check) = $cases{$name}->();
        PVE::Tools::file_set_contents($ENV{KILL_AFTER}, 'x' x ($kills + 1));
        my $answer = attempt(pve1 => @{$call});
        my $was_killed = !unlink $ENV{KILL_AFTER};
        $answer = attempt(pve1 => @{$call}) if $was_killed;
        push @wrong, "after $kills requests: " . ($answer->{error} // 'a wrong result') if $answer->{error} || !$check->($answer->{values}[0]);
        set_cluster();
        call(pve1 => 'vdisk_free', $_) for @{ listed('ashlar', $vmid) };
        last if !$was_killed;
        $kills++;
    }
    ok($kills > 0 && !@wrong, "$name was killed $kills times, and repeated") or diag(join "\n", @wrong);
}
done_testing;
