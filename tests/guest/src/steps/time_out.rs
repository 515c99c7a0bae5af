//! What takes long must not look dead to the kernel, which sends again what is not answered within its time-out.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::Extent;
use crate::world::{TIMEOUT, World};

/// How often the kernel took the device of a volume for dead. Others share the disk of the machine that runs the tests, which
/// may be busy for longer than that with what this step writes.
fn timed_out(world: &mut World<'_>, volume: &str) -> anyhow::Result<u32> {
    let device = format!("$(basename $(readlink /dev/ashlar/{volume}))");
    Ok(world.run(&format!("dmesg | grep -ci \"{device}: .*timed out\"; true"))?.trim().parse()?)
}

/// Writers fill the queue of a device with low limits; a large range is zeroed and discarded.
pub fn is_kept(world: &mut World<'_>, _: Extent) -> anyhow::Result<String> {
    world.make_volume("slow", "64MiB")?;
    let before = timed_out(world, "slow")?;
    let limit = |world: &World<'_>, bandwidth: &str, iops: &str| {
        let limits = ["--bandwidth", bandwidth, "--iops", iops];
        world.system.scli(&[&["volume", "limit", "slow", "--sdc", "guest"], &limits[..]].concat()).map(drop)
    };
    for (bandwidth, iops) in [("1MiB", "0"), ("0B", "20")] {
        limit(world, bandwidth, iops)?;
        let bounded = "[ $(cat /sys/block/$(basename $(readlink /dev/ashlar/slow))/queue/nr_requests) -lt 128 ]";
        world.wait("the queue is bounded", TIMEOUT, bounded)?;
        world.run("dd if=/dev/zero of=/dev/ashlar/slow bs=1M count=12 conv=fsync 2>/dev/null")?;
    }
    limit(world, "0B", "0")?;
    let free = "[ $(cat /sys/block/$(basename $(readlink /dev/ashlar/slow))/queue/nr_requests) = 128 ]";
    world.wait("the queue is free again", TIMEOUT, free)?;
    let zeroed = world.machine.run("time /sbin/blkdiscard -z /dev/ashlar/slow", Duration::from_secs(240))?;
    world.run("blkdiscard /dev/ashlar/slow")?;
    let after = timed_out(world, "slow")?;
    ensure!(!harness::checks_speed() || after == before, "the kernel lost patience {} times", after - before);
    world.remove_volume("slow")?;
    Ok(format!(
        "limits, zeroing and discarding with {} time-outs ({})",
        after - before,
        zeroed.lines().next().unwrap_or_default()
    ))
}

/// A queue that needs three time-outs ends without a resend. The read-ahead of a new device
/// is large, and an administrator's value outlasts limits and growth.
pub fn is_awaited(world: &mut World<'_>, _: Extent) -> anyhow::Result<String> {
    const QUEUE: &str = "/sys/block/$(basename $(readlink /dev/ashlar/long))/queue";
    let has = |world: &mut World<'_>, file: &str, value: u32| {
        world.wait(&format!("{file} is {value}"), TIMEOUT, &format!("[ $(cat {QUEUE}/{file}) = {value} ]")).map(drop)
    };
    world.make_volume("long", "32MiB")?;
    has(world, "read_ahead_kb", 1024)?;
    has(world, "io_timeout", 5000)?;
    world.run(&format!("echo 512 >{QUEUE}/read_ahead_kb"))?;
    world.system.scli(&["volume", "resize", "long", "--size", "64MiB"])?;
    world.wait("it has grown", TIMEOUT, &format!("[ $(blockdev --getsize64 /dev/ashlar/long) = {} ]", 64 << 20))?;
    has(world, "read_ahead_kb", 512)?;
    world.system.scli(&["volume", "limit", "long", "--sdc", "guest", "--bandwidth", "1MiB"])?;
    has(world, "nr_requests", 20)?;
    has(world, "read_ahead_kb", 512)?;
    // The data client has shortened the queue for this limit. The long one stands for a volume that is slow for another reason.
    world.run(&format!("echo 128 >{QUEUE}/nr_requests"))?;
    let (before, started) = (timed_out(world, "long")?, Instant::now());
    world.machine.run("dd if=/dev/zero of=/dev/ashlar/long bs=16M count=1 oflag=direct", Duration::from_secs(240))?;
    let (took, cut) = (started.elapsed(), timed_out(world, "long")? - before);
    ensure!(took > Duration::from_secs(10), "the queue took only {took:?}");
    ensure!(!harness::checks_speed() || cut == 0, "the kernel lost patience {cut} times");
    world.remove_volume("long")?;
    Ok(format!("a queue of {:.1} s with {cut} time-outs", took.as_secs_f64()))
}

/// A volume that grew while the data client was away, with writers waiting: newer kernels let nothing happen on any nbd
/// device while one with waiting requests takes a new size.
pub fn grown_meanwhile(world: &mut World<'_>, _: Extent) -> anyhow::Result<String> {
    world.make_volume("growing", "16MiB")?;
    world.begin("stamp", "guest stamp /dev/ashlar/growing --threads 2")?;
    world.end_client("KILL")?;
    world.system.scli(&["volume", "resize", "growing", "--size", "32MiB"])?;
    world.start_client()?;
    let grown = format!("[ $(blockdev --getsize64 /dev/ashlar/growing) = {} ]", 32 << 20);
    let took = world.wait("the device has grown", Duration::from_secs(60), &grown)?;
    let words = world.end("stamp", super::ENDING)?;
    world.remove_volume("growing")?;
    let requests = World::figure(&words, "requests")?;
    Ok(format!("{:.1} s after the start, beside {requests} requests", took.as_secs_f64()))
}

/// A volume is attached while all its servers are dead, for longer than the kernel waits for an answer: as after a boot at which
/// the client was first. What sets the queue up then waits for the device, and the device for new sockets.
pub fn outlived(world: &mut World<'_>, _: Extent) -> anyhow::Result<String> {
    let servers = ["sds1", "sds2", "sds3"];
    servers.iter().try_for_each(|server| world.system.kill(server))?;
    world.make_volume("silent", "16MiB")?;
    let given_up = "dmesg | grep \"$(basename $(readlink /dev/ashlar/silent)): Connection timed out\"";
    world.wait("the kernel gives a connection up", TIMEOUT, given_up)?;
    servers.iter().try_for_each(|server| world.system.start(server))?;
    let started = Instant::now();
    world.run("dd if=/dev/ashlar/silent of=/dev/null bs=4k count=1 iflag=direct")?;
    let answered = started.elapsed().as_secs_f64();
    world.system.wait_healthy(TIMEOUT)?;
    world.remove_volume("silent")?;
    Ok(format!("{answered:.1} s after the return of the servers"))
}
