//! Transitions: the next step on the way up to a mounted volume, down to nothing, and in the inspection of an idle one.

use super::{Machine, Next, Reason, Refusal, Step};
use crate::core::conflict::{Conflict, conflict};
use crate::core::content::Content;
use crate::core::facts::{Device, InSystem, OwnMapping, Use};
use crate::core::labels::{FileSystem, MakeState};
use crate::core::machine::journal::give_back;
use crate::core::machine::staging::raw;
use crate::core::machine::{Action, CONFLICT_PAUSE_MS};
use crate::core::record::Purpose;

/// Pause before what could not be asked is asked again.
const ASK_PAUSE_MS: u64 = 200;
/// A file system that leaves less than this of its device is as large as it can be.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

impl Machine {
    /// Up: towards a mounted file system.
    pub(super) fn up(&self) -> Next {
        let Some(facts) = &self.facts else { return Next::Do(Step::GatherFacts) };
        let system = match &facts.system {
            Ok(Some(system)) => system,
            Ok(None) => {
                let text = format!("there is no volume '{}'", self.record.name);
                return Next::Impossible(Refusal::new(Reason::NotFound, text));
            }
            Err(why) => return Next::Wait { pause_ms: ASK_PAUSE_MS, why: why.clone() },
        };
        if let Some(why) = &system.spec.refusal {
            return Next::unfit(format!("volume '{}' cannot be mounted: {why}", self.record.name));
        }
        let device = match &facts.device {
            Ok(device) => device.as_ref(),
            Err(why) => return Next::Wait { pause_ms: ASK_PAUSE_MS, why: why.clone() },
        };
        if system.own_mapping.is_none()
            && let Some(next) = give_back(facts)
        {
            // The label of an earlier mapping must not apply to the next one.
            return next;
        }
        let own_mapping = match self.mapped(system) {
            Ok(own_mapping) => own_mapping,
            Err(next) => return *next,
        };
        if self.staging.as_ref().is_some_and(|staging| staging.attached != Some(own_mapping.revision)) {
            // Somebody else mapped it. Until the data client knows of this mapping, its device may be an older mapping's.
            return Next::Do(Step::Attach { volume: system.volume, revision: own_mapping.revision });
        }
        let is_stale = facts.mounted.is_some_and(|number| device.is_some_and(|device| device.number != number));
        if is_stale {
            return Next::Do(Step::DropMount);
        }
        if facts.mounted.is_none()
            && !system.spec.is_share
            && let Some(next) = self.replay(facts, system, own_mapping.revision)
        {
            return next;
        }
        if own_mapping.access != system.spec.access() && facts.mounted.is_none() {
            // Made read-only or writable since.
            return match device {
                Some(_) => Next::Do(Step::Detach { volume: system.volume }),
                None => Next::Do(Step::Unmap { volume: system.volume, from: None }),
            };
        }
        let limits = system.spec.mapping_limits();
        if own_mapping.limits != limits {
            return Next::Do(Step::Limit { volume: system.volume, limits });
        }
        let Some(device) = device else {
            return Next::Do(Step::Attach { volume: system.volume, revision: own_mapping.revision });
        };
        if self.record.purpose == Some(Purpose::Block) {
            return raw(facts, system);
        }
        if facts.mounted.is_some() {
            return self.grow(system, device).map_or(Next::Reached, Next::Do);
        }
        self.fill(system, device)
    }

    /// The mapping of this host, or what leads to it.
    fn mapped(&self, system: &InSystem) -> Result<OwnMapping, Box<Next>> {
        if self.staging.is_some() {
            return system.own_mapping.filter(|own_mapping| !own_mapping.is_going).ok_or_else(|| {
                Box::new(Next::unfit(format!(
                    "volume '{}' is not mapped to this host: publish it to this node first",
                    self.record.name
                )))
            });
        }
        match system.own_mapping {
            Some(own_mapping) if own_mapping.is_going => {
                let why = "it is still being unmapped from this host".to_owned();
                Err(Box::new(Next::Wait { pause_ms: CONFLICT_PAUSE_MS, why }))
            }
            Some(own_mapping) => Ok(own_mapping),
            None => Err(Box::new(match self.facts.as_ref().and_then(|facts| facts.mounted) {
                // The mount of a mapping that was taken away: nothing of it must survive the new one.
                Some(_) => Next::Do(Step::DropMount),
                None => self.conflict(system).unwrap_or_else(|| {
                    let spec = &system.spec;
                    let allow_multiple = spec.shared || spec.read_only;
                    let (access, limits) = (spec.access(), spec.mapping_limits());
                    if spec.is_share {
                        return Next::Do(Step::JoinShare { volume: system.volume, access, limits });
                    }
                    Next::Do(Step::Map { volume: system.volume, access, limits, allow_multiple })
                }),
            })),
        }
    }

    /// What to do about another host that has the volume.
    fn conflict(&self, system: &InSystem) -> Option<Next> {
        Some(match conflict(&self.policy, system)? {
            Conflict::TakeFrom(sdc) => Next::Do(Step::Unmap { volume: system.volume, from: Some(sdc) }),
            Conflict::Wait(why) => Next::Wait { pause_ms: CONFLICT_PAUSE_MS, why },
            Conflict::Taken { why, is_heard } if system.spec.is_share => Next::Taken { why, is_heard },
            Conflict::Taken { why, is_heard } => {
                let swarm =
                    if self.staging.is_none() { ". A Swarm service needs the update order stop-first" } else { "" };
                Next::Taken {
                    why: format!("{why}. Only a volume with access=many serves several hosts{swarm}"),
                    is_heard,
                }
            }
        })
    }

    /// From an attached device to a mounted file system.
    fn fill(&self, system: &InSystem, device: &Device) -> Next {
        let spec = &system.spec;
        let mount = |filesystem| Next::Do(Step::Mount { device: device.clone(), spec: spec.clone(), filesystem });
        if spec.is_share {
            return mount(None);
        }
        if spec.shared && !spec.read_only {
            // A cluster's file system is made and checked by those who run the cluster.
            return match self.content {
                None => Next::Do(Step::Probe { device: device.clone() }),
                Some(Content::Ext4 { .. } | Content::Xfs { .. }) => Next::unfit(format!(
                    "volume '{}' is shared, but its file system supports only one writing host: use access=many instead, a cluster file system, or read-only=true",
                    self.record.name
                )),
                Some(Content::Blank) => Next::unfit(format!(
                    "volume '{}' is shared and has no file system: create its cluster file system first, or use access=many instead",
                    self.record.name
                )),
                Some(Content::Other) => mount(None),
            };
        }
        let Some(content) = self.content else { return Next::Do(Step::Probe { device: device.clone() }) };
        let make = || Next::Do(Step::Make { device: device.clone(), spec: spec.clone() });
        let label = |state| Next::Do(Step::Label { volume: system.volume, state });
        let impossible = |why: &str| Next::unfit(format!("volume '{}' {why}", self.record.name));
        let filesystem = match (spec.state, content) {
            (_, Content::Blank) if spec.read_only => {
                return impossible("is read-only and blank: it has no file system to mount");
            }
            (MakeState::Making, _) if spec.read_only => {
                return impossible("is read-only, and the creation of its file system was never completed");
            }
            (MakeState::Given, Content::Blank) if spec.is_imported => {
                return impossible("was imported from a disk without ext4 or XFS at its start, and was left unchanged");
            }
            (MakeState::New | MakeState::Given, Content::Blank) => return label(MakeState::Making),
            // Begun, and never finished, so never mounted.
            (MakeState::Making, _) if !self.is_checked => return make(),
            (MakeState::Making, _) => return label(MakeState::Made),
            (MakeState::Made, Content::Blank) => {
                return impossible("has lost its file system: it is empty, but was not at its last use");
            }
            (_, Content::Other) => {
                return impossible("contains neither ext4 nor XFS and was left unchanged");
            }
            (_, Content::Ext4 { .. }) => FileSystem::Ext4,
            (_, Content::Xfs { .. }) => FileSystem::Xfs,
        };
        if let Some(Purpose::FileSystem { kind: Some(wanted), .. }) = self.record.purpose
            && wanted != filesystem
        {
            let has = filesystem.name();
            return impossible(&format!("contains {has}, not {}: ask for the file system type {has}", wanted.name()));
        }
        // What another mount namespace has mounted is sound, and cannot be checked.
        let is_mounted = self.facts.as_ref().is_some_and(|facts| facts.used > Use::Nobody);
        if !self.is_checked && !spec.read_only && !is_mounted {
            return Next::Do(Step::Check { device: device.clone(), filesystem });
        }
        if spec.read_only
            && !is_mounted
            && let Some(next) = self.before_reading(system, device, filesystem)
        {
            return next;
        }
        mount(Some(filesystem))
    }

    /// What makes a mounted file system fill its device, where it does not.
    fn grow(&self, system: &InSystem, device: &Device) -> Option<Step> {
        let spec = &system.spec;
        let is_put_off = self.grow_after.is_some();
        let is_grown_here = !(spec.read_only || spec.shared || spec.is_share);
        if !is_grown_here || is_put_off || device.size_bytes <= self.grown_to_bytes {
            return None;
        }
        let Some(content) = self.content else { return Some(Step::Probe { device: device.clone() }) };
        let filesystem = match content {
            Content::Ext4 { .. } => FileSystem::Ext4,
            Content::Xfs { .. } => FileSystem::Xfs,
            Content::Blank | Content::Other => return None,
        };
        let room = device.size_bytes.saturating_sub(content.size_bytes()?);
        (room >= GROWTH_BYTES_MIN).then(|| Step::Grow { device: device.clone(), filesystem })
    }

    /// Down: towards nothing.
    pub(super) fn down(&self) -> Next {
        let Some(facts) = &self.facts else { return Next::Do(Step::GatherFacts) };
        if facts.is_in_container() {
            return Next::Held;
        }
        if facts.mounted.is_some() {
            // Whether its mapping is still there or not: a lost one is dropped, a living one unmounted in good order.
            if facts.is_lost() {
                return Next::Do(Step::DropMount);
            }
            return Next::Do(if self.is_flushed { Step::Unmount } else { Step::Flush });
        }
        if let Some(next) = give_back(facts) {
            return next;
        }
        if let Some(staging) = &self.staging {
            // The orchestrator's controller unmaps it, so the metadata managers are not needed here.
            // The data client itself removes a device that has lost its mapping.
            return match &facts.device {
                _ if facts.is_unmapped() => Next::Reached,
                Ok(None) => Next::Reached,
                Ok(Some(_)) => Next::Do(Step::Detach { volume: staging.volume }),
                Err(why) => Next::Wait { pause_ms: ASK_PAUSE_MS, why: why.clone() },
            };
        }
        let system = match &facts.system {
            Ok(Some(system)) => system,
            Ok(None) => return Next::Reached,
            Err(why) => return Next::Wait { pause_ms: ASK_PAUSE_MS, why: why.clone() },
        };
        let is_own = system.own_mapping.is_some_and(|own_mapping| !own_mapping.is_going);
        if is_own && system.spec.state == MakeState::Making && self.is_checked {
            // The file system is complete, but too late for its request. Label it so that the next mount need not create it again.
            return Next::Do(Step::Label { volume: system.volume, state: MakeState::Made });
        }
        match &facts.device {
            Ok(Some(_)) => return Next::Do(Step::Detach { volume: system.volume }),
            // Its device outlives a data client, and may still have writes that wait for it.
            Err(why) if is_own => return Next::Wait { pause_ms: ASK_PAUSE_MS, why: why.clone() },
            Ok(None) | Err(_) => {}
        }
        match system.own_mapping {
            None => Next::Reached,
            Some(own_mapping) if own_mapping.is_going => {
                let why = "it is being unmapped from this host".to_owned();
                Next::Wait { pause_ms: ASK_PAUSE_MS, why }
            }
            Some(_) => Next::Do(Step::Unmap { volume: system.volume, from: None }),
        }
    }

    /// The inspection of a volume that containers hold, and for which nobody waits.
    pub(super) fn inspect(&self, out: &mut Vec<Action>) -> Next {
        let Some(facts) = &self.facts else { return Next::Do(Step::GatherFacts) };
        if facts.mounted.is_none()
            && let Some(next) = give_back(facts)
        {
            return next;
        }
        if facts.mounted.is_none() && self.staging.is_some() {
            return if facts.is_unmapped() { Next::Unpublished } else { Next::Reached };
        }
        if facts.mounted.is_none() {
            // An engine that disables a managed plugin unmounts all that was mounted there, under living containers.
            let again = match (&facts.system, &facts.device) {
                (Ok(Some(system)), Ok(Some(device))) if facts.is_in_container() && system.spec.refusal.is_none() => {
                    self.fill(system, device)
                }
                _ => Next::Reached,
            };
            return if matches!(again, Next::Impossible(_)) { Next::Reached } else { again };
        }
        if facts.is_lost() {
            out.push(Action::Log(format!(
                "volume '{}' was moved to another host or project, unmapped or detached: its old mount here is removed, programs still using it get I/O errors",
                self.record.name
            )));
            return Next::Do(Step::DropMount);
        }
        match (&facts.system, &facts.device) {
            (Ok(Some(system)), Ok(Some(device))) => self.grow(system, device).map_or(Next::Reached, Next::Do),
            _ => Next::Reached,
        }
    }
}
