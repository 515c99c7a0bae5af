//! The way back when most metadata managers are lost for good: what the one that is left needs to know before it goes on
//! alone, and the state that it goes on with.
//!
//! The lost managers may have decided what this one never heard of: its own log may be old. Two things show it. Every data
//! server stores the whole map before it acts on a change other than of roles; and every copy of a placement group has a log, whose terms
//! and length show who was the last to acknowledge writes ([`copies`]). So this waits until every device was heard of, or
//! was given up by name. It decides nothing by time, except that no other manager may have led within the last minute.
//!
//! Always true of the new state: every member of an ISR has every write that was acknowledged, unless devices were given up
//! that alone had it; all numbers that are given from then on are above those that lost entries of the log may have used.

mod access;
mod copies;
mod layers;
mod local;
mod losses;
mod renewal;
mod rows;
#[cfg(test)]
mod tests;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mdm_api::command::ObjectRef;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::error::CommandError;
use mdm_api::ids::{DeviceId, MdmId, PgId, ProtectionDomainId, SdsId, StoragePoolId};
use mdm_api::limits::FOLLOW_SILENCE_MS_MAX;
use mdm_api::map::{ClusterMap, MapDelta, MapView};
use mdm_api::model::{DeviceState, DomainKey, Mdm};
use mdm_api::recollection::{CopyReport, Recollection};

use crate::replicated::command::{Command, CreateSystem, LogEntry};
use crate::replicated::state::State;
use copies::{Judgement, judge};
pub use layers::{Cause, Doubt};

/// Another manager must not have led for so long, in milliseconds.
pub const LED_MS: u64 = 60_000;
/// What a data server tells sooner after a manager led may not be its last word, in milliseconds: decisions may still be on their way
/// to it. A server that hears nothing leaves a manager after [`FOLLOW_SILENCE_MS_MAX`], and takes nothing from it any more.
const SETTLED_MS: u64 = FOLLOW_SILENCE_MS_MAX + 2000;
/// A leader reported at least this many milliseconds after the rescue began counts as a current leader.
const LEADS_NOW_MS: u64 = 2000;

/// The clock of this host may be less than this off from those of the data servers. Without a common source of time clocks differ
/// by hours where their time zones were mistaken.
const CLOCK_OFF_HOURS: u64 = 24;

/// What stands in the way.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The system has no such manager any more, or this one has received nothing of it yet.
    Removed,
    /// Another manager leads.
    Led {
        /// Its name.
        by: String,
    },
    /// Another manager led a short time ago.
    WasLed {
        /// Its name.
        by: String,
        /// How long to wait.
        seconds: u64,
    },
    /// The clock of this host is far off from those of the data servers.
    WrongClock {
        /// How far.
        hours: u64,
    },
    /// What was to be given up is nothing that the system has.
    NoSuchName(String),
    /// A data server has told nothing.
    Silent {
        /// Its name.
        sds: String,
    },
    /// Only a machine with a revoked certificate has answered for a data server.
    Revoked {
        /// Its name.
        sds: String,
    },
    /// A disk is an older state of the device, or a clone.
    Outdated {
        /// The device's name.
        device: String,
    },
    /// A data server does not have a device open.
    Closed {
        /// The device's name.
        device: String,
        /// The server's name.
        sds: String,
    },
    /// What is left of a copy may be newer than all others, and cannot be used: it is damaged or was being made, or the system
    /// does not know its device any more.
    Unclear {
        /// The device.
        device: String,
        /// How many placement groups.
        groups: usize,
    },
}

impl Obstacle {
    /// True if it does not pass by itself.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Removed | Self::Led { .. } | Self::NoSuchName(_))
    }
}

impl Obstacle {
    /// What may be given up so that it is no obstacle.
    pub fn name(&self) -> Option<String> {
        match self {
            Self::Silent { sds } | Self::Revoked { sds } => Some(sds.clone()),
            Self::Outdated { device } | Self::Closed { device, .. } | Self::Unclear { device, .. } => {
                Some(device.clone())
            }
            Self::Removed | Self::Led { .. } | Self::WasLed { .. } | Self::WrongClock { .. } | Self::NoSuchName(_) => {
                None
            }
        }
    }

    /// What to do about it.
    pub fn remedy(&self) -> Option<String> {
        let give_up = |name: &str, what: &str| {
            Some(format!("{what}. If it is permanently lost, stop this command and run it again with --without {name}"))
        };
        match self {
            Self::Silent { sds } => give_up(sds, "Start it, or connect its host"),
            Self::Revoked { sds } => give_up(sds, "Stop that machine, and start the one that replaced it"),
            Self::Outdated { device } => give_up(device, "Connect the current disk, and start the rescue again"),
            Self::Closed { device, .. } => give_up(device, "Reconnect the disk"),
            Self::Unclear { device, .. } => Some(format!(
                "Start the data servers with the other copies. To continue with an older copy, stop this command and run it again with --without {device}"
            )),
            Self::WrongClock { .. } => {
                Some("Correct the clock: snapshot locks and login sessions expire by this clock".to_owned())
            }
            Self::Removed | Self::Led { .. } | Self::WasLed { .. } | Self::NoSuchName(_) => None,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Removed => write!(f, "This manager is not part of the system: use another surviving manager"),
            Self::Led { by } => {
                write!(f, "The data servers are still connected to the metadata manager '{by}': nothing is lost")
            }
            Self::WasLed { by, seconds } => {
                write!(
                    f,
                    "The metadata manager '{by}' was the leader less than a minute ago: waiting {seconds} s to be sure"
                )
            }
            Self::WrongClock { hours } => {
                write!(f, "The clock of this host differs by {hours} hours from the clocks of most data servers")
            }
            Self::NoSuchName(name) => write!(f, "The system has no data server and no device '{name}'"),
            Self::Silent { sds } => write!(f, "The data server '{sds}' has not responded"),
            Self::Revoked { sds } => write!(f, "The machine that responds as '{sds}' has a revoked certificate"),
            Self::Outdated { device } => write!(f, "The device '{device}' is an outdated copy (restored or cloned)"),
            Self::Closed { device, sds } => write!(f, "The data server '{sds}' cannot use its device '{device}'"),
            Self::Unclear { device, groups } => {
                write!(
                    f,
                    "The device '{device}' has an incomplete copy of {groups} placement groups that may be newer than all others"
                )
            }
        }
    }
}

/// What the log of this manager says.
pub struct OwnLog {
    /// Nobody has decided otherwise than this.
    pub committed: State,
    /// After the last entry. Others may have decided otherwise than the entries since `committed` say.
    pub end: State,
    /// After the first entry that made this revision, of those between both.
    pub at: Box<dyn Fn(Revision) -> Option<State>>,
}

/// See the module.
pub struct Rescue {
    mdm: MdmId,
    begun: Nanos,
    given_up: Vec<ObjectRef>,
    log: OwnLog,
    /// The newest map that a data server has, if it is newer than what is committed for certain.
    newest: ClusterMap,
    /// What follows from the log and the newest map.
    state: State,
    keys: BTreeMap<ProtectionDomainId, (Revision, Vec<DomainKey>)>,
    told: BTreeMap<SdsId, Recollection>,
    /// The newest certificate that each server has shown.
    serials: BTreeMap<SdsId, u64>,
    /// Servers for which a revoked certificate was shown.
    refused: BTreeSet<SdsId>,
    /// Devices that were found outdated. More openings do not change that.
    outdated: BTreeSet<DeviceId>,
    led: Option<(MdmId, Nanos)>,
    /// All managers are lost, and the log is that of a new, empty system.
    is_from_map: bool,
}

impl Rescue {
    /// `given_up`: data servers and devices that are not waited for, by name or id.
    pub fn new(now: Nanos, mdm: MdmId, log: OwnLog, given_up: Vec<ObjectRef>) -> Self {
        Self {
            mdm,
            begun: now,
            given_up,
            state: log.committed.with_end(&log.end),
            log,
            newest: ClusterMap::default(),
            keys: BTreeMap::new(),
            told: BTreeMap::new(),
            serials: BTreeMap::new(),
            refused: BTreeSet::new(),
            outdated: BTreeSet::new(),
            led: None,
            is_from_map: false,
        }
    }

    /// As [`Rescue::new`], after the loss of all managers. `create` gives what no map has: the certificate authority, the administrator,
    /// and the new manager. `map` is the stored map of any data server.
    pub fn from_map(
        now: Nanos,
        mdm: MdmId,
        create: CreateSystem,
        map: ClusterMap,
        given_up: Vec<ObjectRef>,
    ) -> Result<Self, CommandError> {
        let (mut empty, command) = (State::default(), Command::CreateSystem(Box::new(create)));
        crate::apply(
            &mut empty,
            &LogEntry {
                request_id: 0,
                at_s: 0,
                random: [0; 32],
                by: None,
                project: None,
                command,
                thick_room: Vec::new(),
            },
        )
        .result?;
        empty.mdms = std::mem::take(&mut empty.mdms).into_values().map(|own| (mdm, Mdm { id: mdm, ..own })).collect();
        let log = OwnLog { committed: empty.clone(), end: empty, at: Box::new(|_| None) };
        let mut rescue = Self { newest: map, is_from_map: true, ..Self::new(now, mdm, log, given_up) };
        rescue.state = rescue.state_by_map();
        Ok(rescue)
    }

    /// As [`Rescue::hear`], unless the number of the server's certificate shows that another machine has replaced it.
    pub fn hear_certified(&mut self, now: Nanos, told: Recollection, serial: u64) {
        let is_replaced =
            self.serials.get(&told.sds).is_some_and(|seen| seen.rotate_right(32) > serial.rotate_right(32));
        if is_replaced || !self.accepts(told.sds, serial) {
            self.refused.insert(told.sds);
            return;
        }
        if self.serials.insert(told.sds, serial) != Some(serial) {
            self.told.remove(&told.sds);
        }
        self.hear(now, told);
    }

    /// A data server tells what it knows and has. What it told before is void.
    pub fn hear(&mut self, now: Nanos, mut told: Recollection) {
        if let Some(led) = told.led.filter(|led| led.by != self.mdm) {
            let at = Nanos(now.0.saturating_sub(Nanos(0).plus_ms(led.ms_ago).0));
            if self.led.is_none_or(|(_, known)| known < at) {
                self.led = Some((led.by, at));
            }
        }
        let is_settled = told.led.is_none_or(|led| led.ms_ago >= SETTLED_MS);
        // Only the revision is kept: the maps of a thousand servers would not fit in memory.
        let delta = std::mem::take(&mut told.map);
        told.map.to = delta.to;
        self.take_keys(told.sds, &delta);
        let is_newer = delta.to > self.newest.revision() && delta.to > self.log.committed.revision();
        if is_newer && self.newest.apply(&delta) == Ok(true) {
            self.state = self.state_by(told.sds);
            self.review_reports();
        }
        self.outdated.extend(self.outdated_in(&told));
        if is_settled {
            self.told.insert(told.sds, told);
        }
    }

    /// What follows from the newest map, which this server has. The end of the log counts where it goes on from this very map;
    /// otherwise others have decided something else.
    fn state_by(&self, sds: SdsId) -> State {
        let known = (self.log.at)(self.newest.revision());
        match known.filter(|known| map_of(known, sds).as_ref() == Some(&self.newest)) {
            Some(known) => known.with_end(&self.log.end),
            None => self.state_by_map(),
        }
    }

    fn state_by_map(&self) -> State {
        let mut state = self.log.end.with_map(&self.newest);
        if self.is_from_map {
            state.mdms.extend(self.log.end.mdms.clone());
        }
        state
    }

    /// Each server has the keys of its own protection domain alone.
    fn take_keys(&mut self, sds: SdsId, delta: &MapDelta) {
        let mut map = ClusterMap::default();
        if map.apply(delta) != Ok(true) {
            return;
        }
        let Some(domain) = map.sds(sds).map(|sds| sds.protection_domain) else { return };
        if self.keys.get(&domain).is_none_or(|(known, _)| *known < map.revision()) {
            let keys = map.domain_keys().filter(|key| key.protection_domain == domain).cloned().collect();
            self.keys.insert(domain, (map.revision(), keys));
        }
    }

    /// The newest state that anybody knows, as it was before the loss.
    pub fn newest(&self) -> &State {
        &self.state
    }

    /// Everything that stands in the way now.
    pub fn obstacles(&self, now: Nanos, at_s: u64) -> Vec<Obstacle> {
        let mut all = Vec::new();
        if self.state.system().is_none() || !self.state.mdms().contains_key(&self.mdm) {
            all.push(Obstacle::Removed);
        }
        all.extend(self.led_lately(now));
        let missing = self.missing();
        // A newer map may have it.
        if missing.is_empty() {
            let unknown =
                self.given_up.iter().filter(|name| self.meant(name).is_empty() && self.state.find_sds(name).is_err());
            all.extend(unknown.map(|name| Obstacle::NoSuchName(name.0.clone())));
        }
        all.extend(missing);
        all.extend(self.wrong_clock(at_s));
        // A server that has not responded may hold the deciding copy.
        if all.is_empty() {
            all.extend(self.judge_groups().1);
        }
        all
    }

    /// The state to go on with: that of a system of which this is the only manager. Only where nothing stands in the way.
    /// `at_s`: what time it is, in seconds since 1970; `secret`: fresh random bytes, for keys that nobody remembers.
    pub fn finish(&self, now: Nanos, at_s: u64, secret: &[u8; 32]) -> Result<State, Vec<Obstacle>> {
        let obstacles = self.obstacles(now, at_s);
        if !obstacles.is_empty() {
            return Err(obstacles);
        }
        Ok(self.renewed(at_s, secret))
    }

    fn led_lately(&self, now: Nanos) -> Option<Obstacle> {
        let (by, at) = self.led?;
        let name = |state: &State| state.mdms().get(&by).map(|mdm| mdm.name.clone());
        let by = name(&self.state).or_else(|| name(&self.log.end)).unwrap_or_else(|| by.to_string());
        if at.ms_since(self.begun) >= LEADS_NOW_MS {
            return Some(Obstacle::Led { by });
        }
        let left = LED_MS.saturating_sub(now.ms_since(at));
        (left > 0).then(|| Obstacle::WasLed { by, seconds: left.div_ceil(1000) })
    }

    /// The devices that are meant by a name: those of a server, or one; one that only its server knows by its id.
    fn meant(&self, name: &ObjectRef) -> Vec<DeviceId> {
        match (self.state.find_sds(name), self.state.find_device(name)) {
            (Ok(sds), _) => self.state.devices_of(sds.id),
            (Err(_), Ok(device)) => vec![device.id],
            (Err(_), Err(_)) => {
                let id = name.0.parse::<DeviceId>().ok();
                id.filter(|id| self.told.values().any(|told| told.devices.contains(id))).into_iter().collect()
            }
        }
    }

    /// By what a device can be given up: its name, if that means no other one.
    fn name_of(&self, device: DeviceId) -> String {
        let name = self.state.devices().get(&device).map(|known| ObjectRef(known.name.clone()));
        let name = name.filter(|name| self.meant(name) == [device]);
        name.map_or_else(|| device.to_string(), |name| name.0)
    }

    fn given_up(&self) -> BTreeSet<DeviceId> {
        self.given_up.iter().flat_map(|name| self.meant(name)).collect()
    }

    /// Devices of which nothing was heard. A failed device counts if it has the last copy of a group: it may have returned since.
    fn missing(&self) -> BTreeSet<Obstacle> {
        let given_up = self.given_up();
        let is_used = |state| matches!(state, DeviceState::Normal | DeviceState::Removing);
        let in_sync: BTreeSet<&DeviceId> = self.state.pgs().values().flat_map(|record| &record.config.isr).collect();
        let devices = self.state.devices().values().filter(|device| !device.is_being_erased());
        let devices = devices.filter(|device| is_used(device.state) || in_sync.contains(&device.id));
        let missing = devices.filter(|device| !given_up.contains(&device.id)).filter_map(|device| {
            let sds = self.state.sds().get(&device.sds).map(|sds| sds.name.clone()).unwrap_or_default();
            match self.told.get(&device.sds) {
                None if self.refused.contains(&device.sds) && !self.serials.contains_key(&device.sds) => {
                    Some(Obstacle::Revoked { sds })
                }
                None => Some(Obstacle::Silent { sds }),
                Some(_) if self.outdated.contains(&device.id) => {
                    Some(Obstacle::Outdated { device: self.name_of(device.id) })
                }
                Some(told) if told.devices.contains(&device.id) => None,
                Some(_) => Some(Obstacle::Closed { device: self.name_of(device.id), sds }),
            }
        });
        missing.chain(self.silent_servers_without_devices()).collect()
    }

    /// They may have got devices that only a newer map has.
    fn silent_servers_without_devices(&self) -> impl Iterator<Item = Obstacle> {
        let is_given_up =
            |id: SdsId| self.given_up.iter().any(|name| self.state.find_sds(name).is_ok_and(|sds| sds.id == id));
        let silent =
            self.state.sds().values().filter(move |sds| !self.told.contains_key(&sds.id) && !is_given_up(sds.id));
        silent
            .filter(|sds| self.state.devices_of(sds.id).is_empty())
            .map(|sds| Obstacle::Silent { sds: sds.name.clone() })
    }

    /// What becomes of the groups whose configuration may be out of date, and copies that leave that open.
    fn judge_groups(&self) -> (BTreeMap<PgId, Vec<DeviceId>>, Vec<Obstacle>) {
        let given_up = &self.given_up() | &self.outdated;
        let mut copies: BTreeMap<PgId, Vec<CopyReport>> = BTreeMap::new();
        for copy in self.told.values().flat_map(|told| &told.copies).filter(|copy| !given_up.contains(&copy.device)) {
            copies.entry(copy.pg).or_default().push(*copy);
        }
        let (mut changed, mut unclear) = (BTreeMap::new(), BTreeMap::<DeviceId, usize>::new());
        let is_known = |device: DeviceId| self.state.devices().contains_key(&device);
        let unlisted = self.unlisted_groups();
        for record in self.state.pgs().values().chain(&unlisted) {
            let pg = &record.config.pg;
            let copies = copies.get(pg).map(Vec::as_slice).unwrap_or_default();
            match judge(&record.config, self.is_led(&record.config, &given_up), copies, is_known) {
                Judgement::Stands if self.state.pgs().contains_key(pg) || record.config.isr.is_empty() => {}
                Judgement::Stands => {
                    // Its copies are all empty, or were all left out.
                    let heard =
                        Vec::from_iter(copies.iter().map(|copy| copy.device).filter(|device| is_known(*device)));
                    let members = if heard.is_empty() { record.config.isr.clone() } else { heard };
                    changed.insert(*pg, BTreeSet::from_iter(members).into_iter().collect());
                }
                Judgement::InSync(members) => drop(changed.insert(*pg, members)),
                Judgement::Unclear(device) => *unclear.entry(device).or_default() += 1,
            }
        }
        let unclear = unclear.into_iter();
        let unclear = unclear.map(|(device, groups)| Obstacle::Unclear { device: self.name_of(device), groups });
        (changed, unclear.collect())
    }

    /// True if the process that the group's primary was appointed in has told what it knows.
    fn is_led(&self, config: &PgConfig, given_up: &BTreeSet<DeviceId>) -> bool {
        let Some(primary) = config.primary.filter(|primary| !given_up.contains(primary)) else { return false };
        let told = self.state.sds_of(primary).and_then(|sds| self.told.get(&sds.id));
        told.is_some_and(|told| told.incarnation == Some(config.primary_incarnation) && told.devices.contains(&primary))
    }

    /// The names of volumes that may lack their newest writes: only what was given up may have these.
    pub fn doubtful_volumes(&self) -> Vec<String> {
        let given_up = self.given_up();
        // The configuration of a group without a running primary may be old, so any device of the pool may have had it.
        let pools = given_up.iter().filter_map(|device| self.state.devices().get(device)).map(|device| device.pool);
        let mut pools: BTreeSet<StoragePoolId> = pools.collect();
        pools.retain(|pool| self.state.pgs_of(*pool).any(|record| !self.is_led(&record.config, &given_up)));
        let volumes = self.state.volumes().values().filter(|volume| pools.contains(&volume.pool));
        volumes.map(|volume| volume.name.clone()).collect()
    }

    /// The names of snapshots that were being created. The lost managers may have completed them; the new one may remove them.
    pub fn unfinished_snapshots(&self) -> Vec<String> {
        self.state
            .volumes()
            .values()
            .filter(|volume| volume.is_incomplete())
            .map(|volume| volume.name.clone())
            .collect()
    }

    /// From now on the clock of this host decides alone.
    fn wrong_clock(&self, at_s: u64) -> Option<Obstacle> {
        let mut clocks: Vec<u64> = self.told.values().map(|told| told.wall_s).collect();
        clocks.sort_unstable();
        let hours = clocks.get(clocks.len() / 2)?.abs_diff(at_s) / 3600;
        (hours >= CLOCK_OFF_HOURS).then_some(Obstacle::WrongClock { hours })
    }
}

/// The map that a data server has when it knows all of a state.
fn map_of(state: &State, sds: SdsId) -> Option<ClusterMap> {
    let mut map = ClusterMap::default();
    (map.apply(&state.delta(MapView::Sds(sds), Revision(0))) == Ok(true)).then_some(map)
}
