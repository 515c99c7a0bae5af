//! What a sync has confirmed is there after a fence, and after a write that failed for another reason.

use anyhow::ensure;
use cluster::system::System;

use super::{ENDING, Extent};
use crate::world::{TIMEOUT, World};

/// No `dioread_lock`, and no commit that the test has not caused.
const MOUNT: &str = "mount -t ext4 -o commit=600 /dev/ashlar/fenced /mnt/fenced";

/// Every other fence meets records that are written, but not synced. The others meet programs at full work.
pub fn synced_records(world: &mut World<'_>, extent: Extent) -> anyhow::Result<String> {
    world.make_volume("fenced", "64MiB")?;
    world.run(&format!(
        "/sbin/mke2fs -q -t ext4 -b 4096 -F -N 1024 /dev/ashlar/fenced && mkdir /mnt/fenced && {MOUNT}"
    ))?;
    for fence in 0..extent.fences {
        let holds = if fence % 2 == 0 { "--hold" } else { "" };
        world.begin("records", &format!("guest records /mnt/fenced/{fence} {holds}"))?;
        world.system.scli(&["volume", "unmap", "fenced", "--sdc", "guest"])?;
        world.end("records", ENDING)?;
        world.wait("the device is gone", TIMEOUT, "! [ -e /dev/ashlar/fenced ]")?;
        world.wait("it is unmounted", TIMEOUT, "umount /mnt/fenced")?;
        world.system.scli(&["volume", "map", "fenced", "--sdc", "guest"])?;
        world.wait("the device is back", TIMEOUT, "[ -b /dev/ashlar/fenced ]")?;
        world.run(&format!("{MOUNT} && guest check-records /mnt/fenced/{fence} /run/records.out"))?;
    }
    world.run("umount /mnt/fenced && /sbin/e2fsck -fn /dev/ashlar/fenced")?;
    world.remove_volume("fenced")?;
    Ok(format!("{} fences", extent.fences))
}

/// Adds thick volumes until little of the pool is left. Returns their names.
fn reserve_the_pool(system: &System) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for size in ["2GiB", "1GiB", "512MiB", "256MiB", "128MiB", "64MiB", "32MiB"] {
        let name = format!("thick-{size}");
        if system.try_scli(&["volume", "add", "--name", &name, "--size", size, "--thick"])?.status.success() {
            names.push(name);
        }
    }
    Ok(names)
}

/// The device stays, so only its flushes can tell.
pub fn failed_write(world: &mut World<'_>, _: Extent) -> anyhow::Result<String> {
    const WRITE: &str = "dd if=/dev/urandom of=/dev/ashlar/failing bs=4k count=1 oflag=direct";
    const FLUSH: &str = "dd if=/dev/null of=/dev/ashlar/failing conv=notrunc,fsync";
    world.make_volume("failing", "512MiB")?;
    world.system.scli(&["volume", "label", "failing", "--key", "when-full", "--value", "fail"])?;
    // While this has it open, the device is not replaced.
    world.run(&format!(
        "{WRITE} && {FLUSH} && (setsid sleep 999 </dev/ashlar/failing >/dev/null 2>&1 & echo $! >/run/user.pid)"
    ))?;
    let thick = reserve_the_pool(world.system)?;
    // Zeros would take no space.
    world.run(
        "dd if=/dev/urandom of=/tmp/noise bs=1M count=2 && ! while cat /tmp/noise; do :; done |
        dd of=/dev/ashlar/failing bs=1M count=512 iflag=fullblock oflag=direct",
    )?;
    thick.iter().try_for_each(|name| world.system.scli(&["volume", "remove", name]).map(drop))?;
    world.end_client("KILL")?;
    world.start_client()?;
    world.wait("writes work again", TIMEOUT, WRITE)?;
    ensure!(world.try_run(FLUSH)?.status != 0, "a flush hides the failed write");
    world.run("kill $(cat /run/user.pid)")?;
    world.wait(
        "the device is replaced",
        TIMEOUT,
        &format!("drv_cfg --rescan; [ -b /dev/ashlar/failing ] && {FLUSH}"),
    )?;
    world.remove_volume("failing")?;
    Ok("its flushes fail until it is replaced, also after a restart".to_owned())
}
