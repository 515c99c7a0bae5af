//! Which goals each call of Proxmox has.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, ensure};
use pve_core::goals::{self, Activate, Allocate, Deactivate, MakeClone, Sweep, TakeSnapshot};
use pve_core::{Facts, Name, Target, device_path};

use crate::args::{Call, Options};
use crate::runner::{NotAttached, Runner, StaysAttached};
use crate::{stream, warn};

/// A container's backup unmounts its snapshot lazily, so the device closes a little later.
const SNAPSHOT_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// For each step after a wait or a copy of unknown length.
const STEP_TIME: Duration = Duration::from_secs(45);

pub async fn answer(options: Options, call: Call) -> anyhow::Result<String> {
    // Proxmox asks for it often, also for volumes that do not exist.
    if let Call::Path { name, snapshot: None } = &call {
        return Ok(device_path(&options.prefix.volume(name)));
    }
    let mut runner = Runner::start(options, &call).await?;
    let runner = &mut runner;
    match call {
        Call::LetGo { volume } => runner.reach(Deactivate(Target::Volume(volume))).await,
        Call::Status => runner.reach(goals::status).await,
        Call::List => runner.reach(goals::list).await,
        Call::Check { taken } => runner.reach(|facts: &Facts<'_>| goals::check_storage(facts, &taken)).await,
        Call::Identity => Ok(runner.system_id().to_string()),
        Call::Size { name } => runner.reach(goals::Size(name)).await,
        Call::Path { name, snapshot } => {
            let target = Target::new(name, snapshot);
            runner.reach(|facts: &Facts<'_>| goals::path(facts, &target)).await
        }
        Call::Allocate { guest, format, size_kib, name } => {
            ensure!(format == "raw", "the format '{format}' is not supported: use raw");
            let size_bytes = size_kib.checked_mul(1024).context("the size is too large")?;
            let name = runner.reach(Allocate { guest, name, size_bytes }).await?;
            keep_attached(runner, name).await
        }
        Call::Activate { name, snapshot } => activate(runner, Target::new(name, snapshot)).await,
        Call::Deactivate { name, snapshot } => deactivate(runner, Target::new(name, snapshot)).await,
        Call::Resize { name, size_bytes } => {
            runner.reach(|facts: &Facts<'_>| goals::resize(facts, &name, size_bytes)).await
        }
        Call::Snapshot { name, snapshot } => runner.reach(TakeSnapshot::new(name, snapshot)).await,
        Call::DeleteSnapshot { name, snapshot } => {
            runner.wait_for_closing(SNAPSHOT_CLOSE_TIMEOUT);
            runner.reach(|facts: &Facts<'_>| goals::delete_snapshot(facts, &name, &snapshot)).await
        }
        Call::CheckRollback { name, snapshot } => {
            runner.reach(|facts: &Facts<'_>| goals::check_rollback(facts, &name, &snapshot)).await
        }
        Call::Rollback { name, snapshot } => {
            runner.reach(|facts: &Facts<'_>| goals::rollback(facts, &name, &snapshot)).await?;
            keep_attached(runner, name.to_string()).await
        }
        Call::Template { name } => {
            let template = name.as_template();
            let answer = rename(runner, &name, name.guest(), Some(&template)).await?;
            if let Err(error) = runner.reach(|facts: &Facts<'_>| goals::stripe(facts, &template)).await {
                warn(&format!("volume '{template}' is made striped later: {error:#}"));
            }
            Ok(answer)
        }
        Call::Rename { name, guest, target } => rename(runner, &name, guest, target.as_ref()).await,
        Call::Clone { name, guest, snapshot } => {
            let name = runner.reach(MakeClone::new(Target::new(name, snapshot), guest)).await?;
            keep_attached(runner, name).await
        }
        Call::Free { name } => {
            runner.reach(|facts: &Facts<'_>| goals::free(facts, &name)).await?;
            if let Err(error) = runner.reach(Sweep::default()).await {
                warn(&format!("{}: {error:#}", Sweep::UNFINISHED));
            }
            Ok(String::new())
        }
        Call::Export { name, snapshot } => export(runner, Target::new(name, snapshot)).await,
        Call::Import { name, may_rename } => import(runner, &name, may_rename).await,
        Call::AwaitSystem => runner.reach(goals::await_system).await,
        Call::Boot => boot(runner).await,
    }
}

fn parse(name: &str) -> anyhow::Result<Name> {
    name.parse().map_err(anyhow::Error::msg)
}

/// Attaches a new or changed disk if the storage says so, and passes its name on. The disk exists either way.
async fn keep_attached(runner: &mut Runner, name: String) -> anyhow::Result<String> {
    let disk = parse(&name)?;
    if runner.storage().keeps(&disk)
        && let Err(error) = activate(runner, Target::Disk(disk)).await
    {
        warn(&format!("cannot keep volume '{name}' attached: {error:#}"));
    }
    Ok(name)
}

async fn rename(runner: &mut Runner, name: &Name, guest: u32, target: Option<&Name>) -> anyhow::Result<String> {
    let name = runner.reach(|facts: &Facts<'_>| goals::rename(facts, name, guest, target)).await?;
    keep_attached(runner, name).await
}

/// Proxmox does not deactivate a volume whose activation has failed, so its mapping is removed here.
async fn activate(runner: &mut Runner, target: Target) -> anyhow::Result<String> {
    let path = runner.reach(Activate::new(target.clone())).await;
    if path.as_ref().is_err_and(anyhow::Error::is::<NotAttached>)
        && let Err(error) = runner.reach(|facts: &Facts<'_>| goals::undo_activation(facts, &target)).await
    {
        warn(&format!("{target} stays mapped to this node: {error:#}"));
    }
    path
}

/// A device that is open stays, with a warning. One that is mounted is an error.
async fn deactivate(runner: &mut Runner, target: Target) -> anyhow::Result<String> {
    match runner.reach(Deactivate(target)).await {
        Err(error) if error.is::<StaysAttached>() => {
            warn(&error.to_string());
            Ok(String::new())
        }
        other => other,
    }
}

async fn export(runner: &mut Runner, target: Target) -> anyhow::Result<String> {
    let path = activate(runner, target.clone()).await?;
    // Rust's own standard output looks for line ends in the data.
    let mut output = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let copied = stream::export(path.as_ref(), &mut output).with_context(|| format!("cannot export {target}"));
    runner.allow(STEP_TIME);
    if let Err(error) = deactivate(runner, target).await {
        warn(&format!("{error:#}"));
    }
    copied.map(|()| String::new())
}

async fn import(runner: &mut Runner, name: &Name, may_rename: bool) -> anyhow::Result<String> {
    let mut input = io::stdin().lock();
    let size_bytes = stream::read_size(&mut input).context("cannot read the size at the start of the stream")?;
    runner.allow(STEP_TIME);
    let name = runner.reach(|facts: &Facts<'_>| goals::begin_import(facts, name, size_bytes, may_rename)).await?;
    let name = parse(&name)?;
    let copied = runner.reach(Activate::for_import(name.clone())).await.and_then(|path| {
        stream::import(&mut input, size_bytes, path.as_ref()).with_context(|| format!("cannot import volume '{name}'"))
    });
    runner.allow(STEP_TIME);
    if let Err(error) = copied {
        if let Err(error) = runner.reach(|facts: &Facts<'_>| goals::free(facts, &name)).await {
            warn(&format!("cannot remove the incomplete volume '{name}': {error:#}"));
        }
        return Err(error);
    }
    let name = runner.reach(|facts: &Facts<'_>| goals::finish_import(facts, &name)).await?;
    keep_attached(runner, name).await
}

/// One volume that fails does not hold up the others.
async fn boot(runner: &mut Runner) -> anyhow::Result<String> {
    let (leftovers, kept) = (runner.reach(goals::leftovers).await?, runner.reach(goals::disks_to_keep).await?);
    if let Err(error) = runner.publish_client() {
        warn(&format!("{error:#}"));
    }
    for volume in leftovers.lines() {
        runner.allow(STEP_TIME);
        if let Err(error) = deactivate(runner, Target::Volume(volume.to_owned())).await {
            warn(&format!("cannot unmap volume '{volume}': {error:#}"));
        }
    }
    for volume in kept.lines() {
        runner.allow(STEP_TIME);
        if let Err(error) = activate(runner, Target::Volume(volume.to_owned())).await {
            warn(&format!("cannot keep volume '{volume}' attached: {error:#}"));
        }
    }
    Ok(String::new())
}
