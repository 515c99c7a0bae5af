//! Backup sets in the scenario with jobs: a store that fails some of their backups (I64), and replacements (I65).

use mdm_api::command::AdminCommand as Admin;
use mdm_api::ids::{JobId, VolumeId};
use mdm_api::job::{JobOrder, JobView};
use mdm_api::policy::PolicyChange;
use mdm_api::restore::{RestoreOrder, RestoredVolume};
use mdm_api::trash::TrashCommand;
use mdm_core::jobs::{Runners, views};

use super::{Scenario, id_ref};
use crate::backup_store::Trouble;
use crate::host::sdc::task::STORE;

impl Scenario<'_> {
    /// The job, and the others of its set.
    fn jobs_of_set(&self, id: JobId) -> Vec<JobView> {
        let mut jobs = self.world.state().map(|state| views(state, &Runners::default())).unwrap_or_default();
        let set = jobs.iter().find(|job| job.id == id).and_then(|job| job.set.clone());
        jobs.retain(|job| job.id == id || set.is_some() && job.set == set);
        jobs
    }

    pub(super) fn has_set_ended(&self, id: JobId) -> bool {
        let jobs = self.jobs_of_set(id);
        !jobs.is_empty() && jobs.iter().all(|job| job.ended_s.is_some())
    }

    /// Ends the alerts of a set that has failed.
    pub(super) fn dismiss_set(&mut self, job: &JobView) -> Result<(), String> {
        self.jobs_of_set(job.id)
            .iter()
            .try_for_each(|job| self.command(Admin::CancelJob { job: id_ref(&job.id) }).map(drop))
    }

    /// Runs the policy `backups` a few times, while the store spoils new backups or refuses those of one volume.
    pub(super) fn trouble_backups(&mut self, is_idle: impl Fn(&Self) -> bool + Copy) -> Result<(), String> {
        for round in 0..3 {
            let volume = *self.rng.pick(&self.world.core.directory.volumes);
            let name = self.world.state().ok_or("nobody has the state")?.volumes()[&volume].name.clone();
            let trouble = if self.rng.one_in(3) { Trouble::Spoils } else { Trouble::Refuses(name) };
            self.world.core.backup_store.trouble = (round > 0).then_some(trouble);
            self.command(Admin::ChangePolicy { policy: "backups".into(), change: PolicyChange::Run })?;
            self.wait("a policy's run does not end", is_idle)?;
        }
        self.world.core.backup_store.trouble = None;
        Ok(())
    }

    /// An order that replaces two new clones with some of these backups.
    pub(super) fn replacement(&mut self, backups: &[VolumeId]) -> Result<JobOrder, String> {
        let mut order = RestoreOrder { store: STORE.to_owned(), ..RestoreOrder::default() };
        for _ in 0..2 {
            let clone = self.snapshot(self.world.core.directory.volumes[0], true)?;
            let clone = &self.world.state().ok_or("nobody has the state")?.volumes()[&clone];
            self.replaced.push((clone.id, clone.vtree));
            let (backup, name, volume_bytes) =
                (self.rng.pick(backups).to_string(), clone.name.clone(), clone.size_bytes);
            order.volumes.push(RestoredVolume { backup, name, volume_bytes, ..RestoredVolume::default() });
        }
        Ok(JobOrder::RestoreSet(Box::new(order)))
    }

    /// How many of the volumes that are being replaced have their new data.
    fn replaced_count(&self) -> Option<usize> {
        let volumes = self.world.state()?.volumes();
        Some(
            self.replaced.iter().filter(|(id, before)| volumes.get(id).is_some_and(|own| own.vtree != *before)).count(),
        )
    }

    /// I65: at no moment do some volumes have their new data, and others their old.
    pub(super) fn check_replaced_together(&self) -> Result<(), String> {
        match self.replaced_count() {
            Some(count) if count > 0 && count < self.replaced.len() => {
                Err(format!("I65: only {count} volumes are replaced"))
            }
            _ => Ok(()),
        }
    }

    /// The old data is in the trash exactly if the restore has ended well.
    pub(super) fn check_replacement(&mut self, order: &RestoreOrder, is_done: bool) -> Result<(), String> {
        let volumes = self.world.state().ok_or("nobody has the state")?.volumes();
        let is_in_trash =
            |vtree| volumes.values().filter(|own| own.is_trashed() && !own.removing && own.vtree == vtree).count();
        let counts = (self.replaced_count(), self.replaced.first().map(|(_, before)| is_in_trash(*before)));
        let expected = Some(if is_done { order.volumes.len() } else { 0 });
        if counts != (expected, expected) {
            return Err(format!("I65: of the volumes that {order:?} replaces, {counts:?} are new and in the trash"));
        }
        for ((id, _), volume) in std::mem::take(&mut self.replaced).into_iter().zip(&order.volumes).filter(|_| is_done)
        {
            self.contents.note_restored(id, volume.backup.parse().map_err(|_| "the backup has no id")?);
        }
        self.command(Admin::Trash(TrashCommand::Empty { volume: None })).map(drop)
    }
}
