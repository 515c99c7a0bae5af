//! All devices with what is known of each, gathered in one pass. Alerts and lists read this instead of looking each device up again
//! and again.

use std::collections::BTreeMap;

use mdm_api::coding::{CodingReport, Scheme};
use mdm_api::control::DeviceReport;
use mdm_api::health::DiskHealth;
use mdm_api::ids::{DeviceId, StoragePoolId};
use mdm_api::model::{Device, Sds};

use crate::observed::Observed;
use crate::observed::local::{LocalBytes, LocalSum};
use crate::replicated::placement::Slot;
use crate::replicated::state::{Brief, Positions, State, is_fit};

/// One device.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    pub(crate) id: DeviceId,
    pub(crate) device: &'a Device,
    pub(crate) sds: Option<&'a Sds>,
    /// What its own server has last said of it.
    pub(crate) report: Option<&'a DeviceReport>,
    /// As in [`crate::replicated::placement::slots`].
    pub(crate) slot: Option<Slot>,
    pub(crate) is_fit: bool,
    /// How many groups it has a copy of, or is getting one.
    pub(crate) copies: u64,
    /// The striped ones among them that are not being moved away.
    pub(crate) load: u64,
    /// Those of `copies` that were never complete.
    pub(crate) new_copies: u64,
    /// Copies of groups that it has left.
    pub(crate) kept: u64,
    /// Of these three counts, the part of the striped groups.
    pub(crate) striped: Copies,
    /// Its places in the rows of groups.
    pub(crate) positions: Positions,
    /// `None` if it has nothing to report about erasure coding.
    pub(crate) coding: Option<&'a CodingReport>,
}

/// See [`Row::striped`].
#[derive(Clone, Copy)]
pub(crate) struct Copies {
    pub(crate) all: u64,
    pub(crate) new: u64,
    pub(crate) kept: u64,
}

impl<'a> Row<'a> {
    pub(crate) fn local_bytes(&self) -> u64 {
        self.report.map_or(0, |report| report.local_bytes)
    }

    pub(crate) fn shard_bytes(&self) -> u64 {
        self.coding.map_or(0, |report| report.shard_bytes)
    }

    pub(crate) fn coded_bytes(&self) -> u64 {
        self.coding.map_or(0, |report| report.coded_bytes)
    }

    pub(crate) fn health(&self) -> Option<&'a DiskHealth> {
        self.report?.health.as_deref()
    }
}

pub(crate) struct Survey<'a> {
    /// In order of ids.
    all: Vec<Row<'a>>,
    /// Places in `all`.
    by_pool: BTreeMap<StoragePoolId, Vec<usize>>,
    state: &'a State,
    local: Option<&'a LocalBytes>,
}

impl<'a> Survey<'a> {
    pub(crate) fn of(state: &'a State, observed: &'a Observed) -> Self {
        let mut last = None;
        let mut survey = Self::with(state, |device| {
            if last.is_none_or(|(sds, _)| sds != device.sds) {
                last = Some((device.sds, observed.heartbeat_record(device.sds)));
            }
            last?.1?.heartbeat.devices.iter().find(|report| report.device == device.id)
        });
        survey.local = Some(&observed.local);
        for (sds, last) in observed.heartbeat_records() {
            for (device, report) in &last.heartbeat.extra.coding {
                let place = survey.all.binary_search_by_key(device, |row| row.id).ok();
                if let Some(row) = place.map(|place| &mut survey.all[place]).filter(|row| row.device.sds == *sds) {
                    row.coding = Some(report);
                }
            }
        }
        survey
    }

    /// `report` is asked for each device in turn.
    pub(crate) fn with(state: &'a State, mut report: impl FnMut(&Brief) -> Option<&'a DeviceReport>) -> Self {
        let mut survey =
            Self { all: Vec::with_capacity(state.devices().len()), by_pool: BTreeMap::new(), state, local: None };
        let mut holdings = state.pgs.holdings().iter().peekable();
        for (device, (brief, sds)) in state.devices().values().zip(state.devices_with_servers()) {
            while holdings.next_if(|(id, _)| **id < brief.id).is_some() {}
            let held = holdings.next_if(|(id, _)| **id == brief.id);
            let (copies, load) = held.map_or((0, 0), |(_, held)| (held.groups.len() as u64, held.load()));
            let new_copies = held.map_or(0, |(_, held)| held.new_copies());
            let kept = state.pgs.kept_count(brief.id);
            let striped = Copies {
                all: copies - held.map_or(0, |(_, held)| held.local()),
                new: new_copies - held.map_or(0, |(_, held)| held.new_local()),
                kept: kept - state.pgs.kept_local(brief.id, brief.pool).count() as u64,
            };
            let (slot, is_fit) = (Slot::of(brief, sds, state.zone_copies_max(brief.pool)), is_fit(brief, sds));
            survey.by_pool.entry(brief.pool).or_default().push(survey.all.len());
            survey.all.push(Row {
                id: brief.id,
                device,
                sds,
                report: report(brief),
                slot,
                is_fit,
                copies,
                load,
                new_copies,
                kept,
                striped,
                positions: state.pgs.shards().positions_on(brief.id),
                coding: None,
            });
        }
        survey
    }

    /// In order of ids.
    pub(crate) fn all(&self) -> &[Row<'a>] {
        &self.all
    }

    /// The devices of a pool, in order of ids.
    pub(crate) fn in_pool(&self, pool: StoragePoolId) -> impl Iterator<Item = &Row<'a>> + Clone {
        self.by_pool.get(&pool).map_or(&[][..], Vec::as_slice).iter().map(|place| &self.all[*place])
    }

    pub(crate) fn state(&self) -> &'a State {
        self.state
    }

    /// What the local groups of a pool take.
    pub(crate) fn local(&self, pool: StoragePoolId) -> LocalSum {
        self.local.map(|local| local.of_pool(pool)).unwrap_or_default()
    }

    /// The fault units that the rows of a pool need. 0 if it has no rows.
    pub(crate) fn widest_row(&self, pool: StoragePoolId) -> usize {
        self.state.pgs.shards().widest_row(pool)
    }

    /// The positions in all rows of a pool, also those without a holder.
    pub(crate) fn positions_in(&self, pool: StoragePoolId) -> u64 {
        let of_scheme = |scheme: Scheme| self.state.pgs.shards().row_count(pool, scheme) * scheme.width() as u64;
        self.schemes_in(pool).map(of_scheme).sum()
    }

    /// The schemes of which a pool has rows.
    pub(crate) fn schemes_in(&self, pool: StoragePoolId) -> impl Iterator<Item = Scheme> {
        self.state.pgs.shards().schemes_in(pool)
    }

    /// False for a new leader, until every working device of the pool has been in a heartbeat.
    pub(crate) fn has_heard_all(&self, pool: StoragePoolId) -> bool {
        self.in_pool(pool).all(|row| !row.is_fit || row.report.is_some())
    }

    pub(crate) fn row(&self, device: DeviceId) -> Option<&Row<'a>> {
        self.all.get(self.all.binary_search_by_key(&device, |row| row.id).ok()?)
    }

    /// What its server has last said of a device.
    pub(crate) fn report(&self, device: DeviceId) -> Option<&'a DeviceReport> {
        self.row(device)?.report
    }
}
