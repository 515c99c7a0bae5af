//! All placement groups, with an index that spares a pass over them.
//!
//! Always true: the index is a function of the records alone. It is not stored, and records change only through this type.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};

use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, StoragePoolId};
use serde::{Deserialize, Serialize, Serializer};

use super::PgRecord;
use super::shard_index::ShardIndex;

/// What a primary role weighs in [`Holding::excess_roles`]. Two, three and four copies divide it.
pub(crate) const ROLE: i64 = 12;

/// What the groups say of one device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holding {
    /// Those that name it, in sync or as a learner.
    pub(crate) groups: BTreeSet<PgId>,
    pool: StoragePoolId,
    in_sync: i64,
    leads: i64,
    /// Striped copies that are being replaced.
    leaving: i64,
    new_copies: i64,
    /// The local ones among its groups, and among its new copies.
    local: i64,
    new_local: i64,
    /// How many more roles it has than its share, which is one in `copies` of its striped groups. A move under way counts as done.
    pub(crate) excess_roles: i64,
}

impl Holding {
    pub(crate) fn in_sync(&self) -> u64 {
        self.in_sync.unsigned_abs()
    }

    pub(crate) fn leads(&self) -> u64 {
        self.leads.unsigned_abs()
    }

    pub(crate) fn new_copies(&self) -> u64 {
        self.new_copies.unsigned_abs()
    }

    pub(crate) fn local(&self) -> u64 {
        self.local.unsigned_abs()
    }

    pub(crate) fn new_local(&self) -> u64 {
        self.new_local.unsigned_abs()
    }

    pub(crate) fn striped_groups(&self) -> impl Iterator<Item = &PgId> {
        self.groups.range(PgId::striped(self.pool))
    }

    /// Counts one of its groups in or out, apart from [`Self::groups`].
    fn count(&mut self, device: DeviceId, record: &PgRecord, sign: i64) {
        let (config, copies) = (&record.config, record.config.isr.len() as i64);
        self.pool = config.pg.pool;
        self.leads += sign * i64::from(config.primary == Some(device));
        let (is_new, is_in_sync) = (i64::from(record.new_copies.contains(&device)), config.isr.contains(&device));
        self.new_copies += sign * is_new;
        self.in_sync += sign * i64::from(is_in_sync);
        if config.pg.is_local() {
            self.local += sign;
            self.new_local += sign * is_new;
            return;
        }
        self.leaving += sign * i64::from(record.replacing.is_some_and(|replacing| replacing.from == device));
        if is_in_sync {
            let will_lead = i64::from(config.transfer_target.or(config.primary) == Some(device));
            self.excess_roles += sign * ((will_lead * copies - 1) * ROLE / copies);
        }
    }

    /// Its striped copies, without those that are being replaced.
    pub(crate) fn load(&self) -> u64 {
        self.groups.len() as u64 - self.local() - self.leaving.unsigned_abs()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<PgId, PgRecord>")]
pub(crate) struct Groups {
    records: BTreeMap<PgId, PgRecord>,
    /// Only devices that a group names.
    holdings: BTreeMap<DeviceId, Holding>,
    /// The groups that keep a copy on each device. No set is empty.
    kept: BTreeMap<DeviceId, BTreeSet<PgId>>,
    shards: ShardIndex,
    /// See [`is_busy`].
    busy: BTreeSet<PgId>,
    /// Those that have no primary.
    unled: BTreeSet<PgId>,
    /// By kind and number of in-sync members. No set is empty.
    by_width: BTreeMap<(Kind, usize), BTreeSet<PgId>>,
    /// Those that have a primary, by kind and the primary's process, in order of appointment. No set is empty.
    by_process: BTreeMap<(Kind, ProcessIncarnation), BTreeSet<(Revision, u32)>>,
}

/// The striped or the local groups of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    pool: StoragePoolId,
    is_local: bool,
}

impl Kind {
    fn of(pg: PgId) -> Self {
        Self { pool: pg.pool, is_local: pg.is_local() }
    }
}

/// True if the record itself shows that something is missing, under way or in doubt.
fn is_busy(record: &PgRecord) -> bool {
    let config = &record.config;
    config.primary.is_none()
        || config.transfer_target.is_some()
        || config.rest_given_up
        || !config.learners.is_empty()
        || !record.earlier_leases_over
        || !record.uncertain.is_empty()
        || !record.suspects.is_empty()
        || record.replacing.is_some()
        || record.is_doubled
        || record.is_crowded
}

/// The values of each key.
fn sets<K: Ord + Copy, V: Ord + Copy>(mut pairs: Vec<(K, V)>) -> BTreeMap<K, BTreeSet<V>> {
    pairs.sort_by_key(|(key, _)| *key);
    let set = |alike: &[(K, V)]| (alike[0].0, alike.iter().map(|(_, value)| *value).collect());
    pairs.chunk_by(|one, next| one.0 == next.0).map(set).collect()
}

/// Those of one pool, of groups that are in order.
pub(crate) fn of_pool<'a, 'b>(groups: &'a [&'b PgRecord], pool: StoragePoolId) -> &'a [&'b PgRecord] {
    let rest = &groups[groups.partition_point(|record| record.config.pg.pool < pool)..];
    &rest[..rest.partition_point(|record| record.config.pg.pool == pool)]
}

impl Groups {
    /// Adds a group, or replaces its record.
    pub(crate) fn put(&mut self, record: PgRecord) {
        let pg = record.config.pg;
        if self.records.get(&pg) != Some(&record) {
            self.remove(pg);
            self.index(&record, true);
            self.records.insert(pg, record);
        }
    }

    /// The index of these records, which are in order, without the records.
    fn index_of(records: &[&PgRecord]) -> Self {
        let mut members: Vec<(DeviceId, &PgRecord)> = Vec::with_capacity(2 * records.len());
        records.iter().for_each(|record| members.extend(record.members().map(|device| (device, *record))));
        members.sort_by_key(|(device, _)| *device);
        let holding = |own: &[(DeviceId, &PgRecord)]| {
            let mut holding =
                Holding { groups: own.iter().map(|(_, record)| record.config.pg).collect(), ..Holding::default() };
            own.iter().for_each(|(device, record)| holding.count(*device, record, 1));
            (own[0].0, holding)
        };
        let configs = || records.iter().map(|record| (*record, &record.config));
        let led = configs().filter(|(_, config)| config.primary.is_some());
        let mut shards = ShardIndex::default();
        configs().for_each(|(_, config)| shards.count(config, true));
        Self {
            records: BTreeMap::new(),
            kept: sets(
                configs()
                    .flat_map(|(_, config)| config.extra.kept.iter().map(|kept| (kept.device, config.pg)))
                    .collect(),
            ),
            shards,
            holdings: members.chunk_by(|one, next| one.0 == next.0).map(holding).collect(),
            busy: configs().filter(|(record, _)| is_busy(record)).map(|(_, config)| config.pg).collect(),
            unled: configs().filter(|(_, config)| config.primary.is_none()).map(|(_, config)| config.pg).collect(),
            by_width: sets(configs().map(|(_, config)| ((Kind::of(config.pg), config.isr.len()), config.pg)).collect()),
            by_process: sets(
                led.map(|(record, config)| {
                    ((Kind::of(config.pg), config.primary_incarnation), (record.appointed_at, config.pg.index))
                })
                .collect(),
            ),
        }
    }

    pub(crate) fn remove(&mut self, pg: PgId) {
        if let Some(record) = self.records.remove(&pg) {
            self.index(&record, false);
        }
    }

    /// Changes a group's record, if there is one. Epoch and term are the caller's business.
    pub(crate) fn edit(&mut self, pg: PgId, edit: impl FnOnce(&mut PgRecord)) {
        if let Some(mut record) = self.records.get(&pg).cloned() {
            edit(&mut record);
            self.put(record);
        }
    }

    /// Counts a record in, or out.
    fn index(&mut self, record: &PgRecord, is_in: bool) {
        let (config, sign) = (&record.config, if is_in { 1 } else { -1 });
        let mark = |set: &mut BTreeSet<PgId>| _ = if is_in { set.insert(config.pg) } else { set.remove(&config.pg) };
        for device in record.members() {
            let holding = self.holdings.entry(device).or_default();
            mark(&mut holding.groups);
            holding.count(device, record, sign);
            if holding.groups.is_empty() {
                self.holdings.remove(&device);
            }
        }
        for copy in &config.extra.kept {
            let kept = self.kept.entry(copy.device).or_default();
            mark(kept);
            if kept.is_empty() {
                self.kept.remove(&copy.device);
            }
        }
        self.shards.count(config, is_in);
        if is_busy(record) {
            mark(&mut self.busy);
        }
        let width = (Kind::of(config.pg), config.isr.len());
        let alike = self.by_width.entry(width).or_default();
        mark(alike);
        if alike.is_empty() {
            self.by_width.remove(&width);
        }
        if config.primary.is_none() {
            mark(&mut self.unled);
        } else {
            let (process, term) =
                ((Kind::of(config.pg), config.primary_incarnation), (record.appointed_at, config.pg.index));
            let led = self.by_process.entry(process).or_default();
            _ = if is_in { led.insert(term) } else { led.remove(&term) };
            if led.is_empty() {
                self.by_process.remove(&process);
            }
        }
    }

    /// For each process that leads groups of the pool: the striped and the local one to which it was appointed last, and how many of that
    /// kind it leads. A process that is active in such a group is active in all of them.
    pub(crate) fn last_appointed(&self, pool: StoragePoolId) -> impl Iterator<Item = (&PgRecord, usize)> {
        [false, true].into_iter().flat_map(move |is_local| self.last_appointed_of(Kind { pool, is_local }))
    }

    fn last_appointed_of(&self, kind: Kind) -> impl Iterator<Item = (&PgRecord, usize)> {
        let all = self.by_process.range((kind, ProcessIncarnation(0))..=(kind, ProcessIncarnation(u64::MAX)));
        all.filter_map(move |(_, led)| {
            Some((&self.records[&PgId { pool: kind.pool, index: led.last()?.1 }], led.len()))
        })
    }

    /// A few groups that speak for all in the range of a layout: if these are active, so are the others. The groups of other local trees
    /// are not among them, because new ones may come faster than servers report them.
    pub(crate) fn deciding(&self, range: Range<PgId>) -> Vec<&PgRecord> {
        if range.start.is_local() {
            return self.within(range).collect();
        }
        let led = self.last_appointed_of(Kind::of(range.start)).map(|(record, _)| record);
        led.chain(self.unled.range(range).map(|pg| &self.records[pg])).collect()
    }

    /// The groups of a range, in order.
    pub(crate) fn within(&self, range: Range<PgId>) -> impl Iterator<Item = &PgRecord> + Clone {
        self.records.range(range).map(|(_, record)| record)
    }

    /// The groups that have no primary, in order.
    pub(crate) fn unled(&self) -> impl Iterator<Item = &PgRecord> {
        self.unled.iter().map(|pg| &self.records[pg])
    }

    pub(crate) fn unled_ids(&self) -> &BTreeSet<PgId> {
        &self.unled
    }

    /// Those of one pool.
    pub(crate) fn unled_in(&self, pool: StoragePoolId) -> impl Iterator<Item = &PgRecord> {
        self.unled.range(PgId { pool, index: 0 }..=PgId { pool, index: u32::MAX }).map(|pg| &self.records[pg])
    }

    pub(crate) fn holdings(&self) -> &BTreeMap<DeviceId, Holding> {
        &self.holdings
    }

    /// Those of one pool's devices, in order. A device belongs to one pool.
    pub(crate) fn holdings_in(&self, pool: StoragePoolId) -> impl Iterator<Item = (DeviceId, &Holding)> {
        let all = self.holdings.iter().map(|(device, holding)| (*device, holding));
        all.filter(move |(_, holding)| holding.pool == pool)
    }

    /// The groups that name a device, in order.
    pub(crate) fn naming(&self, device: DeviceId) -> impl Iterator<Item = &PgRecord> {
        self.holdings.get(&device).into_iter().flat_map(|holding| &holding.groups).map(|pg| &self.records[pg])
    }

    /// The local ones among them.
    pub(crate) fn local_on(&self, device: DeviceId) -> impl Iterator<Item = &PgRecord> {
        let held = self.holdings.get(&device).into_iter();
        held.flat_map(|holding| holding.groups.range(PgId::local(holding.pool))).map(|pg| &self.records[pg])
    }

    /// The groups that keep a copy on a device that has left them, in order.
    pub(crate) fn keeping(&self, device: DeviceId) -> impl Iterator<Item = &PgRecord> {
        self.kept.get(&device).into_iter().flatten().map(|pg| &self.records[pg])
    }

    /// The groups whose rows name a device, in any role.
    pub(crate) fn with_shards_on(&self, device: DeviceId) -> impl Iterator<Item = &PgRecord> {
        self.shards.groups_on(device).map(|pg| &self.records[&pg])
    }

    pub(crate) fn shards(&self) -> &ShardIndex {
        &self.shards
    }

    pub(crate) fn kept_count(&self, device: DeviceId) -> u64 {
        self.kept.get(&device).map_or(0, |groups| groups.len() as u64)
    }

    /// The local groups that keep a copy on a device of this pool.
    pub(crate) fn kept_local(&self, device: DeviceId, pool: StoragePoolId) -> impl Iterator<Item = PgId> {
        self.kept.get(&device).into_iter().flat_map(move |groups| groups.range(PgId::local(pool))).copied()
    }

    /// The devices with such copies.
    pub(crate) fn keepers(&self) -> impl Iterator<Item = DeviceId> {
        self.kept.keys().copied()
    }

    /// The groups whose records show that something is missing, under way or in doubt, in order.
    pub(crate) fn busy(&self) -> impl Iterator<Item = &PgRecord> {
        self.busy.iter().map(|pg| &self.records[pg])
    }

    /// Those of a range.
    pub(crate) fn busy_within(&self, range: Range<PgId>) -> impl Iterator<Item = &PgRecord> {
        self.busy.range(range).map(|pg| &self.records[pg])
    }

    /// The busy groups, those that name one of these devices, and those that have not `copies` in sync; in order.
    pub(crate) fn busy_or(
        &self,
        devices: impl Iterator<Item = DeviceId>,
        copies: impl Fn(StoragePoolId) -> usize,
    ) -> Vec<&PgRecord> {
        let named = devices.filter_map(|device| self.holdings.get(&device)).flat_map(|holding| &holding.groups);
        let odd =
            self.by_width.iter().filter(|((kind, width), _)| *width != copies(kind.pool)).flat_map(|(_, all)| all);
        let mut all: Vec<PgId> = self.busy.iter().chain(odd).chain(named).copied().collect();
        all.sort();
        all.dedup();
        // After a power cut these are most groups, and a pass over all is faster than a look-up for each.
        if all.len() > self.records.len() / 8 {
            let mut wanted = all.iter().peekable();
            return self
                .records
                .iter()
                .filter(|(pg, _)| wanted.next_if_eq(pg).is_some())
                .map(|(_, record)| record)
                .collect();
        }
        all.iter().map(|pg| &self.records[pg]).collect()
    }

    /// How many groups a pool has.
    pub(crate) fn count_in(&self, pool: StoragePoolId) -> usize {
        self.striped_count(pool) + self.local_count(pool)
    }

    pub(crate) fn striped_count(&self, pool: StoragePoolId) -> usize {
        self.count_of(Kind { pool, is_local: false })
    }

    pub(crate) fn local_count(&self, pool: StoragePoolId) -> usize {
        self.count_of(Kind { pool, is_local: true })
    }

    fn count_of(&self, kind: Kind) -> usize {
        self.by_width.range((kind, 0)..=(kind, usize::MAX)).map(|(_, alike)| alike.len()).sum()
    }
}

impl Deref for Groups {
    type Target = BTreeMap<PgId, PgRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl From<BTreeMap<PgId, PgRecord>> for Groups {
    fn from(records: BTreeMap<PgId, PgRecord>) -> Self {
        let index = Self::index_of(&records.values().collect::<Vec<_>>());
        Self { records, ..index }
    }
}

impl Serialize for Groups {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(serializer)
    }
}
