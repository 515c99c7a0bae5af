# Many calls at once, and many volumes.

use 5.036;

use Site;
use Test::More;
use Time::HiRes qw(time);

my $disk = new_disk(pve1 => 600);
start(pve1 => $disk);
write_block(pve1 => $disk, 0, 'template');
my $base = call(pve1 => 'vdisk_create_base', $disk);

# Three clones for each guest, so that they also compete for names.
my sub begin_clone ($number) {
    my $call = sprintf '["vdisk_clone", "%s", %d]', $base, 601 + int $number / 3;
    open my $answer, q{-|}, 'on', 'pve' . (1 + $number % 3), 'pvecall', $call or die "cannot run pvecall: $!\n";
    return $answer;
}
my @running = map { begin_clone($_) } 0 .. 29;
my @answers = map { scalar readline $_ } @running;
is(scalar(grep { close $_ } @running), 30, '30 clones at once succeed') or diag(@answers);
my @clones = grep { $_ ne $base } @{ listed('ashlar') };
is(scalar @clones, 30, 'each has its own name');
is(scalar(grep { start(pve2 => $_); read_block(pve2 => $_, 0) eq 'template' } @clones), 30, 'and the data of the template');

{
    local $ENV{ASHLAR_SESSION} = '/tmp/session-of-pve';
    run(qw(env ASHLAR_PASSWORD=secret-of-pve scli login --username pve));
    run('sh', '-c', 'seq 1001 2969 | xargs -P4 -I ID scli volume add --name pve.vm-ID-disk-0 --size 1MiB');
}
is(scalar @{ listed('ashlar') }, 2000, 'the storage has 2,000 volumes');

my sub time_status () {
    my $begun = time;
    call(pve2 => 'storage_info')->{ashlar}{active} or die "the storage is inactive\n";
    return time - $begun;
}
# Other tests may run beside this one, so the fastest call counts.
my @seconds = sort { $a <=> $b } map { time_status() } 1 .. 21;
cmp_ok($seconds[0], '<', 0.3, sprintf 'status takes %.3f s at best, %.3f s in the median and %.3f s at worst', @seconds[0, 10, 20]);
done_testing;
