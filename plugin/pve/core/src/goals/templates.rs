//! Makes local templates striped, so that their clones do not all lie on the disks of one node.
//!
//! A template is moved when it is made. A clone that comes before the move has ended cancels it. Such clones are then flattened, one by
//! one, and the template is moved again. These jobs give way to every call of Proxmox, and its polls of the status start them again.

use std::collections::BTreeSet;

use mdm_api::command::AdminCommand;
use mdm_api::footprint::Use;
use mdm_api::job::{JobKind, JobOrder, JobState, JobView};
use mdm_api::layout::LayoutKind;
use mdm_api::model::Volume;

use crate::facts::{Facts, reference};
use crate::names::Name;
use crate::step::{Outcome, Step, done};

/// A call that has cancelled a job is often followed by others for the same guest.
const AFTER_CANCEL_S: u64 = 20;
const AFTER_FAILURE_S: u64 = 3600;

/// What a call needs of its disk.
#[derive(Clone, Debug)]
pub enum Need {
    /// A mapping to this node. A job allows that unless another node has the disk.
    Mapping(Name),
    /// Something that no job allows.
    Calm(Name),
}

impl Need {
    /// The step that cancels a job of this module which is in the way.
    pub fn clear_the_way(&self, facts: &Facts<'_>) -> Option<Step> {
        let (Self::Mapping(name) | Self::Calm(name)) = self;
        let disk = facts.find_disk(name)?;
        let is_elsewhere = facts.mappings(disk.id).any(|mapping| mapping.sdc != facts.sdc && mapping.job.is_none());
        own_job(facts, disk).filter(|_| is_elsewhere || matches!(self, Self::Calm(_))).map(cancel)
    }
}

/// Begins to move a new template.
pub fn stripe(facts: &Facts<'_>, name: &Name) -> Outcome {
    next_job(facts, facts.disk(name)?).map_or_else(done, |start| Ok(Step::Offer(start, String::new())))
}

/// The next job for any template of the storage.
pub(super) fn due_job(facts: &Facts<'_>) -> Option<AdminCommand> {
    local_templates(facts).find_map(|template| next_job(facts, template))
}

/// The job that this module has started for a disk.
pub(super) fn own_job<'a>(facts: &Facts<'a>, disk: &Volume) -> Option<&'a JobView> {
    let is_own = |job: &&JobView| {
        let is_split = job.kind == JobKind::Flatten && local_templates(facts).any(|own| own.vtree == disk.vtree);
        is_split || job.layout == Some(LayoutKind::Striped) && local_templates(facts).any(|own| own.id == disk.id)
    };
    facts.view.jobs.iter().filter(|job| job.state.is_active() && job.volume == disk.id).find(is_own)
}

pub(super) fn cancel(job: &JobView) -> Step {
    Step::Change(AdminCommand::CancelJob { job: reference(job.id) })
}

fn local_templates<'a>(facts: &Facts<'a>) -> impl Iterator<Item = &'a Volume> {
    let is_template = |volume: &&Volume| facts.disk_name(volume).is_some_and(|name| name.is_template());
    facts.volumes().filter(|volume| volume.is_local()).filter(is_template)
}

/// `None` unless the managers are likely to accept the job: every node polls every 10 s, and each refusal is logged.
fn next_job(facts: &Facts<'_>, template: &Volume) -> Option<AdminCommand> {
    let is_recent = |job: &JobView| {
        let pause_s = match job.state {
            JobState::Failed => AFTER_FAILURE_S,
            JobState::Cancelled => AFTER_CANCEL_S,
            _ => 0,
        };
        job.ended_s.is_none_or(|ended_s| facts.now_s < ended_s + pause_s)
    };
    if !template.is_local() || facts.view.jobs.iter().any(|job| job.vtree == Some(template.vtree) && is_recent(job)) {
        return None;
    }
    let tree = Vec::from_iter(facts.volumes().filter(|volume| volume.vtree == template.vtree));
    let disks = Vec::from_iter(tree.iter().copied().filter(|volume| volume.snapshot_origin().is_none()));
    let newest = disks.iter().copied().max_by_key(|volume| volume.origin.map(|origin| origin.taken))?;
    let (volume, usage) = (reference(newest.id), if disks.len() == 1 { Use::Move } else { Use::Flatten });
    let is_moved = |own: &&&Volume| {
        usage == Use::Move || own.id == newest.id || own.origin.is_some_and(|origin| origin.volume == newest.id)
    };
    let hosts = tree.iter().filter(is_moved).flat_map(|own| facts.mappings(own.id)).map(|mapping| mapping.sdc);
    let pool = facts.view.storage_pools.iter().find(|own| own.pool.id == template.pool)?;
    let is_possible = facts.disk_name(newest).is_some()
        && facts.check(newest, usage).is_ok()
        && BTreeSet::from_iter(hosts).len() <= 1
        && 2 * facts.used_bytes(newest) <= pool.free_for_data();
    let order = match usage {
        Use::Move => JobOrder::Convert { volume, storage_pool: None, layout: LayoutKind::Striped },
        _ => JobOrder::Flatten { volume },
    };
    is_possible.then(|| AdminCommand::StartJob { order, sdc: Some(reference(facts.sdc)) })
}
