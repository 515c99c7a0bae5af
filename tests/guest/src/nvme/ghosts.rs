//! A target wakes up with a write that its host has given up, and must not carry it out.
//!
//! Nothing may tell the target that the host has left, or it would drop the write for that reason. So the host's last packets are
//! lost, and its keep-alive timeout is long.

use anyhow::{Context, ensure};
use cluster::figures::metric;
use cluster::shell::wait_until;

use super::{Extent, Guest, ip_of, read_block, write_block};
use crate::world::TIMEOUT;

pub(super) fn run(guest: &mut Guest<'_>, extent: &Extent) -> anyhow::Result<String> {
    guest.world.run("nvme disconnect-all")?;
    guest.connect_all("--keep-alive-tmo 600")?;
    let device = guest.add_volume("haunted", "8MiB")?;
    for round in 0..extent.ghosts {
        run_round(guest, &device, round)?;
    }
    Ok(format!("{} rounds", extent.ghosts))
}

fn run_round(guest: &mut Guest<'_>, device: &str, round: u32) -> anyhow::Result<()> {
    guest.world.run(&write_block(device, "first"))?;
    let (system, target) = (guest.world.system, guest.target_of("haunted")?);
    let ip = ip_of(system, &target)?;
    let controller = guest.world.run(&format!("dirname $(grep -l traddr={ip}, /sys/class/nvme/*/address)"))?;
    let path = format!("{controller}/nvme*n{}", device.rsplit('n').next().context("no namespace")?);
    // A new controller has no session, so only the proof can stop its write. In the other rounds the fence does.
    if round.is_multiple_of(2) {
        guest.world.run(&format!("echo 1 >{controller}/reset_controller"))?;
    }
    guest.wait_for_paths()?;
    guest.world.wait("Linux prefers the path", TIMEOUT, &format!("grep -x optimized {path}/ana_state"))?;
    let path_errors_and_take_overs = |metrics: &str| {
        anyhow::Ok(metric(metrics, "ashlar_sdt_path_errors_total")? + metric(metrics, "ashlar_sdt_take_overs_total")?)
    };
    let before = path_errors_and_take_overs(&system.metrics(&target)?)?;

    system.dev(&["pause", &target])?;
    let ghost = write_block(device, "ghost");
    guest.world.run(&format!("rm -f /run/written; setsid sh -c '{ghost} && touch /run/written' >/dev/null 2>&1 &"))?;
    let pid = system.pid(&target)?;
    wait_until("the write is in the target's socket", TIMEOUT, || Ok(most_unread_bytes(pid)? > 4096))?;
    // The timeout of a read makes Linux give the path up, and send the write again on the other one.
    guest.world.run(&format!(
        "set -e; ip route add blackhole {ip}; timeout=$(echo {path}/queue/io_timeout); echo 200 >$timeout
        dd if={device} of=/dev/null bs=4096 skip=1 count=1 iflag=direct; echo 30000 >$timeout"
    ))?;
    guest.world.wait("the write was sent again", TIMEOUT, "[ -e /run/written ]")?;
    guest.world.run(&format!(
        "fio --name=again --filename={device} --direct=1 --rw=write --bs=4k --size=4k --loops=100 >/dev/null && {}",
        write_block(device, "last")
    ))?;

    system.dev(&["resume", &target])?;
    wait_until("the target has dealt with the write", TIMEOUT, || {
        let metrics = system.metrics(&target)?;
        Ok(path_errors_and_take_overs(&metrics)? > before && metric(&metrics, "ashlar_sdt_commands")? == 0.0)
    })?;
    let found = guest.world.run(&read_block(device))?;
    ensure!(found == "last", "the block has '{found}' in round {round}");
    guest.world.run(&format!("ip route del blackhole {ip}"))?;
    guest.wait_for_paths()
}

/// The longest receive queue of the sockets on the NVMe port, in the network of a process.
fn most_unread_bytes(pid: u32) -> anyhow::Result<u64> {
    let port = format!(":{:04X}", 4420);
    let unread = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, _, queues, ..] if local.ends_with(&port) => {
            u64::from_str_radix(queues.split_once(':')?.1, 16).ok()
        }
        _ => None,
    };
    Ok(std::fs::read_to_string(format!("/proc/{pid}/net/tcp"))?.lines().filter_map(unread).max().unwrap_or(0))
}
