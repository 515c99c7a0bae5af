//! What must hold, during a run and at its end.

pub mod blocks;
pub mod copies;
mod homes;
pub mod known_damage;
mod last_copies;
pub mod linear;
mod local_groups;
pub mod protocol;
mod shard_orders;
pub mod snapshots;
mod space;
pub mod stripes;
mod take_overs;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{Position, Row};
use mdm_api::config::PgConfig;
use mdm_api::epoch::{AttachGeneration, Epoch, Revision, Term};
use mdm_api::ids::{DeviceId, DeviceIncarnation, PgId, ProcessIncarnation, SdcId, VolumeId};
use mdm_core::State;
use sds_node::Node as DataNode;
use sds_replica::Role;

use crate::check::blocks::Unread;
use crate::check::protocol::{Around, Protocol};
use crate::clock::{SECOND, Time};
use crate::history::History;
use crate::marks::Marks;
use crate::net::NodeId;
use crate::trace::Trace;

/// How far the managers' time may be wrong where all right clocks agree, in seconds: after a power cut it may be that of the last change of
/// the map until most members are back.
const TIME_WRONG_S_MAX: u64 = 120;

/// In place of a failure: faults have taken acknowledged writes from every copy that could be used. The run ends there.
pub const BEYOND_REPAIR: &str = "acknowledged writes are beyond repair";

/// Begins a failure in which a client has read old data, or has lost a write.
pub const NOT_LINEARIZABLE: &str = "not linearizable (P2)";
/// Begins a failure in which a client has read bytes that nobody wrote there.
pub const WRONG_BYTES: &str = "wrong bytes were served (P3)";

/// Of so many steps of data servers, one ends with a recount of its stores, which visits all their layers. The number
/// is prime, so that servers which take turns are all met.
const STEPS_PER_RECOUNT: u64 = 211;
/// A change that rests on a heartbeat is in the log within this time.
const REPORT_AGE: Time = 2 * SECOND;

/// What is watched all the time.
#[derive(Debug, Default)]
pub struct Watch {
    /// The first violation, and when.
    pub failure: Option<(Time, String)>,
    server_steps: u64,
    /// Processes that ended by their own will.
    pub wants_restart: Vec<NodeId>,
    /// Processes that do nothing for so many milliseconds, by their own will.
    pub wants_silence: Vec<(NodeId, u64)>,
    /// Devices may hold bad blocks: a read may end with "no good copy".
    pub may_lose_blocks: bool,
    /// Reads of devices fail now and then: the same, but nothing is lost.
    pub may_miss_blocks: bool,
    /// Blocks that a server has just given up.
    pub unread: Vec<Unread>,
    /// Groups of which all that was in sync was on damaged devices at some time: what was bad there is lost.
    pub exposed: BTreeSet<PgId>,
    /// Something was done to a device for which blocks of it may be bad, or itself suspect.
    pub is_damaged: bool,
    /// An operator has given up acknowledged writes, so the order of a group may begin anew.
    pub accepts_loss: bool,
    /// A rescue has gone on without a device that it asked for.
    pub has_given_up: bool,
    /// An operator has let copies with torn journals go on alone.
    pub was_resumed: bool,
    /// A story has rolled a disk back, perhaps by its last seconds only. Its copies may then be appointed, but must not serve.
    pub has_recent_rollback: bool,
    pub last_copies: last_copies::LastCopies,
    pub stripes: stripes::StripeWatch,
    pub shard_orders: shard_orders::ShardOrders,
    /// Hosts whose disks or links a fault has made slow.
    pub slowed: BTreeSet<NodeId>,
    /// Hosts on which a disk has stalled.
    pub stalled_once: BTreeSet<NodeId>,
    /// Devices that were ever marked as slow.
    pub marked_slow: BTreeSet<DeviceId>,
    /// When each device last told a manager that it is too full for a new copy.
    pub nearly_full_at: BTreeMap<DeviceId, Time>,
    /// Configurations that were looked at.
    pub configs: u64,
    /// The newest revision that any metadata manager has had.
    pub revision: Revision,
    newest: BTreeMap<PgId, PgConfig>,
    /// Those of these groups that went with the last volume of their pool or of their tree.
    discarded: BTreeSet<PgId>,
    by_epoch: BTreeMap<(PgId, Epoch), PgConfig>,
    terms: BTreeMap<(PgId, Term), (Option<DeviceId>, ProcessIncarnation)>,
    incarnations: BTreeMap<DeviceId, DeviceIncarnation>,
    retired: BTreeMap<DeviceId, Time>,
    seen_at: BTreeMap<NodeId, Revision>,
    serving: BTreeMap<(PgId, Term), (NodeId, DeviceId)>,
    sessions: BTreeMap<(VolumeId, SdcId), u32>,
    /// Generations of mappings as they were last seen, and those below which all are fenced.
    generations: BTreeMap<(VolumeId, SdcId), AttachGeneration>,
    fenced: BTreeMap<(VolumeId, SdcId), AttachGeneration>,
    take_overs: take_overs::TakeOvers,
    local_groups: local_groups::LocalGroups,
    next_session: u32,
    /// Volumes that are limited to reading, and from which moment of the history on.
    pub read_only: BTreeMap<VolumeId, u64>,
    /// What replicas do.
    pub protocol: Protocol,
}

impl Watch {
    /// Something is wrong. Only the first counts.
    pub fn fail(&mut self, now: Time, text: String) {
        if self.failure.is_none() {
            self.failure = Some((now, text));
        }
    }

    /// The newest configuration of a group.
    pub fn newest(&self, pg: PgId) -> Option<&PgConfig> {
        self.newest.get(&pg)
    }

    /// A read had no good copy.
    pub fn medium_error(&mut self, now: Time, history: &mut History) {
        history.medium_errors += 1;
        if !self.may_lose_blocks && !self.may_miss_blocks {
            self.fail(now, "a read found no good copy, and nothing was damaged (P3)".to_owned());
        }
    }

    /// A client uses a volume under a new generation: nothing of the one before takes effect any more (I17).
    pub fn session_opened(&mut self, history: &mut History, volume: VolumeId, sdc: SdcId) {
        self.fence(history, volume, sdc);
        self.next_session += 1;
        self.sessions.insert((volume, sdc), self.next_session);
    }

    /// The newest session.
    pub fn session_of(&self, volume: VolumeId, sdc: SdcId) -> u32 {
        self.sessions.get(&(volume, sdc)).copied().unwrap_or(0)
    }

    /// The client is fenced from the volume.
    pub fn fence(&self, history: &mut History, volume: VolumeId, sdc: SdcId) {
        if let Some(session) = self.sessions.get(&(volume, sdc)) {
            history.fence(*session);
        }
    }

    /// What a member takes for the time is between clocks that are right, whichever others are wrong.
    pub fn check_time(&mut self, now: Time, node: NodeId, wrong_s: u64, spread_s: u64) {
        if wrong_s > spread_s + TIME_WRONG_S_MAX {
            self.fail(now, format!("mdm at host {node}: its time is {wrong_s} s wrong"));
        }
    }

    /// A member's state may have moved on.
    pub fn check_state(&mut self, now: Time, node: NodeId, state: &State, marks: &mut Marks, trace: &mut Trace) {
        let seen = self.seen_at.entry(node).or_default();
        if *seen == state.revision() {
            return;
        }
        *seen = state.revision();
        let is_news = state.revision() > self.revision;
        let is_next = state.revision().0 == self.revision.0 + 1;
        for (pg, record) in state.pgs() {
            let config = &record.config;
            match self.by_epoch.get(&(*pg, config.epoch)) {
                Some(known) if known == config => {}
                Some(known) => {
                    return self.fail(now, format!("two configurations of one epoch: {known:?}, {config:?}"));
                }
                None => {
                    self.configs += 1;
                    trace.word(config.epoch.0);
                    trace.line(now, || format!("mdm@{node}: {}", describe(config)));
                    let before = self.newest.get(pg).filter(|_| is_next);
                    let lacks_space =
                        |device: &DeviceId| self.nearly_full_at.get(device).is_some_and(|at| now < at + REPORT_AGE);
                    let spread = before.map_or(Ok(()), |before| check_spread(state, before, config, lacks_space));
                    if let Err(text) = spread.and_then(|()| self.check(config, is_news, is_next, marks)) {
                        return self.fail(now, format!("{text}: {config:?} after {:?}", self.newest.get(pg)));
                    }
                    self.by_epoch.insert((*pg, config.epoch), config.clone());
                    self.last_copies.replaced.extend(self.newest.get(pg).filter(|_| is_news).cloned());
                }
            }
            if is_news {
                self.newest.insert(*pg, config.clone());
            }
        }
        if is_news {
            if let Err(text) = self.local_groups.check(state, marks) {
                return self.fail(now, text);
            }
            self.note_fences(state);
            self.discarded = self.newest.keys().filter(|pg| state.pg(**pg).is_none()).copied().collect();
            self.revision = state.revision();
            let gone: Vec<DeviceId> =
                self.incarnations.keys().filter(|device| !state.devices().contains_key(device)).copied().collect();
            for device in gone {
                self.incarnations.remove(&device);
                self.retired.insert(device, now);
            }
            for (id, device) in state.devices() {
                self.incarnations.insert(*id, device.incarnation);
                marks.hit_if("slow", device.slow.is_set() && self.marked_slow.insert(*id));
            }
        }
    }

    /// A group whose newest configuration has a copy or a shard on the device, in use or kept.
    pub fn group_on(&self, device: DeviceId) -> Option<PgId> {
        let mut configs = self.newest.values().filter(|config| !self.discarded.contains(&config.pg));
        configs
            .find(|config| config.holders().chain(config.shard_devices()).any(|holder| holder == device))
            .map(|config| config.pg)
    }

    /// I17: from the moment at which any member takes a fence for done nothing of the older generations is ordered.
    fn note_fences(&mut self, state: &State) {
        let mappings = state.mappings();
        let is_there = |key: &(VolumeId, SdcId)| mappings.values().any(|found| (found.volume, found.sdc) == *key);
        let gone: Vec<_> = self.generations.keys().filter(|key| !is_there(key)).copied().collect();
        for key in gone {
            self.fenced.extend(self.generations.remove(&key).map(|generation| (key, generation)));
        }
        for mapping in mappings.values() {
            let key = (mapping.volume, mapping.sdc);
            self.generations.insert(key, mapping.generation);
            if mapping.fenced {
                self.fenced.insert(key, mapping.generation);
            }
        }
    }

    fn check(&mut self, config: &PgConfig, is_news: bool, is_next: bool, marks: &mut Marks) -> Result<(), String> {
        config.check().map_err(str::to_owned)?;
        marks.hit("I3");
        marks.hit_if("I4", !self.retired.is_empty());
        if let Some(device) = config.isr.iter().chain(&config.learners).find(|device| self.retired.contains_key(device))
        {
            return Err(format!("I4: the retired device {device} is in a configuration"));
        }
        let appointed = (config.primary, config.primary_incarnation);
        if config.primary.is_some() {
            let term = self.terms.entry((config.pg, config.term)).or_insert(appointed);
            if *term != appointed {
                return Err(format!("I2: one term with two primaries, {term:?}"));
            }
        }
        let Some(old) = self.newest.get(&config.pg).filter(|_| is_news) else { return Ok(()) };
        marks.hit("I1");
        marks.hit_if("I2", config.term > old.term && config.primary.is_some() && config.primary == old.primary);
        // A rescue renews the rows, and keeps the roles of an older configuration if no copy has acted on the lost ones.
        let is_rescued =
            !is_next && !config.extra.rows.is_empty() && config.positions().all(|(_, position)| position.is_incomplete);
        if config.epoch <= old.epoch || config.term < old.term && !is_rescued {
            return Err("I1: epochs and terms grow".to_owned());
        }
        let is_new_table = config.isr.iter().all(|member| !old.names(*member));
        let joined: Vec<&DeviceId> = config.isr.iter().filter(|member| !old.isr.contains(member)).collect();
        if is_next && !is_new_table {
            if let Some(stranger) = joined.iter().find(|member| !old.learners.contains(member)) {
                return Err(format!("I5: {stranger} joins the ISR and was no learner"));
            }
            if !joined.is_empty() {
                marks.hit("grown");
                marks.hit("I5");
            }
            if config.isr.len() < old.isr.len() {
                marks.hit("shrunk");
            }
            if config.term > old.term {
                marks.hit("appointed");
                marks.hit_if("handed over", config.primary.is_some() && config.primary == old.transfer_target);
            }
            marks.hit_if(
                "moved in vain",
                old.transfer_target.is_some()
                    && config.transfer_target.is_none()
                    && config.primary != old.transfer_target,
            );
        }
        Ok(())
    }

    /// What a server did in its last step: at most one primary serves in a term, and none in a term that does not name it;
    /// and all that [`Protocol`] knows of.
    pub fn check_server(&mut self, now: Time, node: NodeId, data_node: &DataNode, marks: &mut Marks) {
        for (pg, device) in data_node.stepped() {
            let Some(replica) = data_node.replica(*pg, *device).filter(|replica| replica.role() == Role::Primary)
            else {
                continue;
            };
            let (pg, device, term) = (*pg, *device, replica.promised());
            let serving = self.serving.entry((pg, term)).or_insert((node, device));
            if *serving != (node, device) {
                let text = format!("I2: {pg} in term {term} is served by {serving:?} and {:?}", (node, device));
                return self.fail(now, text);
            }
            match self.terms.get(&(pg, term)) {
                Some((Some(primary), _)) if *primary == device => {}
                other => {
                    let text = format!("I1: {device} serves {pg} in term {term}, appointed is {other:?}");
                    return self.fail(now, text);
                }
            }
        }
        self.server_steps += 1;
        if self.server_steps.is_multiple_of(STEPS_PER_RECOUNT) {
            data_node.open_stores().for_each(|(_, store)| store.check_invariants());
            data_node.check_invariants();
        }
        if let Some(excess) = data_node.excess_work() {
            return self.fail(now, format!("I45: {excess}"));
        }
        marks.hit_if("credit", data_node.waits_for_credit());
        if let Some((pg, device)) = data_node.missed_credit() {
            return self.fail(now, format!("I24: a write of {pg} on {device} waits for credit that is there"));
        }
        let mut around = Around {
            newest: &self.newest,
            fenced: &self.fenced,
            accepts_loss: self.accepts_loss,
            was_resumed: self.was_resumed,
            has_recent_rollback: self.has_recent_rollback,
            damaged: &self.last_copies.damaged_at,
            marks,
        };
        if let Err(text) = self.protocol.check(data_node, &mut around) {
            self.fail(now, text);
        }
    }
}

/// P6: two copies in one fault unit count as one. For their sake, a group never gives up a usable member in another unit.
fn check_spread(
    state: &State,
    before: &PgConfig,
    config: &PgConfig,
    lacks_space: impl Fn(&DeviceId) -> bool,
) -> Result<(), String> {
    let copies = state.storage_pools().get(&config.pg.pool).map_or(0, |pool| usize::from(pool.copies));
    let spread = state.spread(config.isr.iter().copied());
    if spread >= copies || config.isr.iter().filter(|device| state.is_counted(**device)).count() < copies {
        return Ok(());
    }
    let members = || config.isr.iter().chain(&config.learners).copied();
    // A learner may also be dropped because it is leaving or lacks space, or because another one is nearer to the end.
    let is_needed = |device: &&DeviceId| {
        let counts = before.isr.contains(device)
            || state.is_counted(**device) && config.learners.is_empty() && !lacks_space(device);
        counts && state.is_fit(**device) && state.spread(members().chain([**device])) > state.spread(members())
    };
    match before.isr.iter().chain(&before.learners).find(is_needed) {
        Some(device) => Err(format!("P6: {device} is dropped, and the copies left are in {spread} fault units")),
        None => Ok(()),
    }
}

/// A configuration in short. In a row, `?` follows an incomplete holder, `>` leads an incoming device, and `<` a kept one.
pub fn describe(config: &PgConfig) -> String {
    let name = |device: &DeviceId| format!("{:x}", device.0 >> 32 & 0xffff);
    let list = |devices: &[DeviceId]| devices.iter().map(name).collect::<Vec<_>>().join(" ");
    let primary = config.primary.as_ref().map_or("-".to_owned(), name);
    let position = |at: &Position| {
        let holder = at.holder.as_ref().map_or("-".to_owned(), name) + if at.is_incomplete { "?" } else { "" };
        let incoming = at.incoming.iter().map(|device| format!(">{}", name(device)));
        incoming.chain(at.kept.iter().map(|device| format!("<{}", name(device)))).fold(holder, |all, part| all + &part)
    };
    let row = |row: &Row| {
        format!(
            " {}{} [{}]",
            row.scheme,
            if row.is_target { "" } else { " old" },
            Vec::from_iter(row.positions.iter().map(position)).join(" ")
        )
    };
    let rows =
        String::from_iter(config.extra.rows.iter().map(row)) + if config.extra.holds_shards { " held" } else { "" };
    format!(
        "pg {:x} epoch {} term {} primary {primary} isr [{}] learners [{}]{rows}",
        config.pg.index,
        config.epoch,
        config.term,
        list(&config.isr),
        list(&config.learners)
    )
}

/// Seconds with a fraction.
pub fn seconds(time: Time) -> String {
    format!("{}.{:03}", time / SECOND, time % SECOND / 1_000_000)
}
