//! What the leading manager is told: paths, hanging commands, and volumes that cannot be served.
//!
//! A command that hangs is answered with a path error, or its controller is reset, and the host sends it again. Its age counts from the
//! first time, so that a hang is reported however short the host's timeout is.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::io::{IoReport, Unserved, Waiting};
use mdm_api::map::ClusterMap;
use mdm_api::model::{KEY_LABEL, Limits};
use mdm_api::nvme::{HostPath, HostReport, NO_MULTIPATH, TargetReport};

use super::Target;
use super::commands::Io;
use super::paths::{Facts, Path};
use super::take_over::Stage;
use crate::command::{Command, opcode};
use crate::limits::{ANA_READ_MS, AVOID_MS, COMMAND_MS};

/// A host that alternates between its paths comes back within this time, and so does a refused one.
const REMEMBERED_MS: u64 = 40_000;
/// A command that is younger may only look like one that hung before.
const AGE_MS_MIN: u64 = 500;

/// The oldest command of a volume that ended without a result.
struct Unanswered {
    command: (u8, (u64, u64)),
    since: Nanos,
    ended_at: Nanos,
    /// What its session knew of the cause. A new session needs seconds to find that out again.
    cause: Option<Waiting>,
}

#[derive(Default)]
pub(super) struct Troubles {
    unanswered: BTreeMap<(SdcId, VolumeId), Unanswered>,
    twins: BTreeMap<SdcId, (HostPath, Nanos)>,
    /// Reported as hanging. Their end is still to be reported.
    listed: BTreeSet<(SdcId, VolumeId)>,
}

impl Troubles {
    pub(super) fn first_sent(&self, facts: Facts, command: &Command) -> Option<Nanos> {
        let known = self.unanswered.get(&(facts.host, facts.volume))?;
        (known.command == (command.opcode(), command.range())).then_some(known.since)
    }

    pub(super) fn note_unanswered(&mut self, path: &Path, io: &Io, now: Nanos) {
        let key = (path.facts.host, path.facts.volume);
        // An older one that the host has not repeated in time was done elsewhere.
        let is_over = |known: &Unanswered| now.ms_since(known.ended_at) > COMMAND_MS + AVOID_MS;
        if self.unanswered.get(&key).is_none_or(|known| io.since <= known.since || is_over(known)) {
            let command = (io.command.opcode(), io.command.range());
            let cause = path.waiting.clone().map(|waiting| Waiting { read_ms: 0, write_ms: 0, ..waiting });
            self.unanswered.insert(key, Unanswered { command, since: io.since, ended_at: now, cause });
        }
    }

    pub(super) fn note_answered(&mut self, facts: Facts, command: &Command) {
        if self.first_sent(facts, command).is_some() {
            self.unanswered.remove(&(facts.host, facts.volume));
        }
    }

    pub(super) fn note_twin(&mut self, path: HostPath, now: Nanos) {
        self.twins.insert(path.host, (path, now));
    }

    pub(super) fn expire(&mut self, now: Nanos) {
        self.unanswered.retain(|_, known| now.ms_since(known.ended_at) < REMEMBERED_MS);
        self.twins.retain(|_, (_, at)| now.ms_since(*at) < REMEMBERED_MS);
    }
}

impl Target {
    /// The report of this moment, without counts of I/O.
    pub fn report(&mut self, now: Nanos, map: &ClusterMap) -> TargetReport {
        let mut hosts: BTreeMap<SdcId, IoReport> = BTreeMap::new();
        for ((host, _), waiting) in self.waiting(now, map) {
            hosts.entry(host).or_default().waiting.push(waiting);
        }
        for (key, path) in &self.paths {
            let Facts { host, volume, lacks_key, .. } = path.facts;
            let missing_key = map.volume(volume).filter(|_| lacks_key).and_then(|volume| volume.labels.get(KEY_LABEL));
            let missing_key = missing_key.map(|key| format!("the key '{key}' is not in the target's sdt.toml"));
            let controller = &self.controllers[&key.controller];
            let is_set_up = !controller.queues.is_empty() && now.ms_since(controller.created_at) >= ANA_READ_MS;
            let used = map.namespace(volume).and_then(|namespace| namespace.preferred.get(&host));
            let stands_by = used.is_some_and(|target| *target != self.id) && path.stage.session().is_none();
            let unusable = (is_set_up && stands_by && !controller.has_read_ana_log).then(|| NO_MULTIPATH.to_owned());
            if let Some(reason) = missing_key.or_else(|| path.problem.clone()).or(unusable) {
                hosts.entry(host).or_default().unserved.push(Unserved { volume, reason });
            }
        }
        let connected = self.io_controllers().filter(|(_, controller)| !controller.queues.is_empty());
        TargetReport {
            paths: connected.filter_map(|(id, controller)| controller.path(self.id, *id)).collect(),
            twins: self.troubles.twins.values().map(|(path, _)| path.clone()).collect(),
            hosts: hosts.into_iter().map(|(host, io)| HostReport { host, io }).collect(),
            listen_problem: None,
            is_stopping: self.is_stopping,
            unreachable: self.links.unreachable(),
        }
    }

    fn waiting(&mut self, now: Nanos, map: &ClusterMap) -> BTreeMap<(SdcId, VolumeId), Waiting> {
        let mut all = BTreeMap::new();
        for io in self.commands.values().filter(|io| now.ms_since(io.arrived_at) >= AGE_MS_MIN) {
            let Some(path) = self.paths.get(&io.path) else { continue };
            let Facts { host, volume, .. } = path.facts;
            let is_limited = map.mapping(volume, host).is_some_and(|mapping| mapping.limits != Limits::default());
            if is_limited && path.waiting.is_none() && matches!(path.stage, Stage::Serving(..)) {
                continue;
            }
            let earlier = || self.troubles.unanswered.get(&(host, volume))?.cause.clone();
            let waiting = all
                .entry((host, volume))
                .or_insert_with(|| path.waiting.clone().or_else(earlier).unwrap_or(Waiting::ended(volume)));
            let oldest_ms =
                if io.command.opcode() == opcode::READ { &mut waiting.read_ms } else { &mut waiting.write_ms };
            *oldest_ms = now.ms_since(io.since).max(*oldest_ms);
        }
        all.retain(|_, waiting| waiting.hangs());
        let Troubles { listed, unanswered, .. } = &mut self.troubles;
        let ended: Vec<_> =
            listed.extract_if(.., |key| !all.contains_key(key) && !unanswered.contains_key(key)).collect();
        listed.extend(all.keys());
        all.extend(ended.into_iter().map(|key| (key, Waiting::ended(key.1))));
        all
    }
}
