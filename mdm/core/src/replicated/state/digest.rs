//! The digest by which running members compare their states.

use super::{Recent, State};
use crate::replicated::jobs::{Details, Outcome};

impl State {
    /// Like [`State::digest`], but without the sentences for people. Two releases may word those differently.
    pub fn into_digest_without_texts(mut self) -> [u8; 32] {
        self.audit = Default::default();
        self.events.kept.clear();
        self.recent_admin = Recent::default();
        self.recent_daemon = Recent::default();
        self.rescue_losses.iter_mut().for_each(String::clear);
        self.registrations.values_mut().flat_map(|own| &mut own.refused).for_each(|(_, reason)| reason.clear());
        self.policies.values_mut().flat_map(|record| record.failed.values_mut()).for_each(String::clear);
        for mut device in Vec::from_iter(self.devices.values().filter(|own| own.error.is_some()).cloned()) {
            device.error = Some(String::new());
            self.devices.put(device);
        }
        for job in self.jobs.values_mut() {
            if let Some(Outcome::Failed { reason, .. }) = &mut job.outcome {
                reason.clear();
            }
            if let Details::Backup(backup) = &mut job.details {
                backup.notes.clear();
            }
        }
        for group in self.replication.groups.values_mut() {
            let refusal = group.reply.as_mut().and_then(|(_, refusal)| refusal.as_mut());
            group.problem.iter_mut().chain(refusal).for_each(String::clear);
        }
        self.digest()
    }
}

#[cfg(test)]
mod tests {
    use crate::replicated::replication::tests::worlds;

    #[test]
    fn other_words_give_the_same_digest_and_other_facts_do_not() {
        let [world, _] = worlds();
        let digest = |problem: Option<&str>| {
            let mut state = world.state.clone();
            state.replication.groups.values_mut().for_each(|group| group.problem = problem.map(str::to_owned));
            state.into_digest_without_texts()
        };
        assert_eq!(digest(Some("the pool is full")), digest(Some("no space is left")));
        assert_ne!(digest(Some("the pool is full")), digest(None));
    }
}
