//! The number of copies of a storage pool that is in use.
//!
//! Copies that are added are made one group after the other. Writes demand the new number of copies in sync only when every group has
//! all of them: until then they would wait in groups that have fewer.

use std::collections::BTreeSet;

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::copies::Undecided;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::StoragePoolId;
use mdm_api::map::MapKey;
use serde::{Deserialize, Serialize};

use super::{done, object, refuse};
use crate::replicated::placement::slots;
use crate::replicated::state::{FaultUnit, State};

/// Copies that are being added to a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Growing {
    /// How many each group had before.
    pub(crate) from: u8,
    /// `StoragePool::min_isr` when every group has all copies.
    pub(crate) min_isr: u8,
}

impl State {
    /// How many copies must be in sync for writes: `asked`, or the default for that number of copies where it is 0.
    pub(super) fn min_isr_for(&self, copies: u8, asked: u8) -> Result<u8, CommandError> {
        let (most, remedy) = if self.follows(Feature::Zones) { (4, "use 2, 3 or 4") } else { (3, "use 2 or 3") };
        if !(2..=most).contains(&copies) {
            return refuse(ErrorCode::InvalidArgument, format!("A pool cannot keep {copies} copies"), remedy);
        }
        // Two copies: ScaleIO's behaviour, one survivor serves and is rebuilt at once. With more, two must hold a write.
        let min_isr = if asked == 0 { (copies - 1).min(2) } else { asked };
        if min_isr > copies {
            return refuse(
                ErrorCode::InvalidArgument,
                format!("{copies} copies cannot have {min_isr} in sync"),
                format!("use 1 to {copies}"),
            );
        }
        Ok(min_isr)
    }

    /// `copies` or `min_isr` 0: as it is, or the default for another number of copies.
    pub(super) fn set_copies(&mut self, pool: &ObjectRef, copies: u8, min_isr: u8) -> CommandResult {
        let record = self.find_pool(pool)?;
        let (id, name, before, present) = (record.id, record.name.clone(), record.copies, record.min_isr);
        let undecided = match min_isr {
            _ if copies != 0 => None,
            0 => record.undecided,
            1 | 2 => record.undecided.map(|_| Undecided { min_isr }),
            _ => None,
        };
        let copies = if copies == 0 { before } else { copies };
        let growing = self.growing.get(&id).copied();
        let wanted = growing.map_or(present, |growing| growing.min_isr);
        let min_isr = self.min_isr_for(copies, if min_isr == 0 && copies == before { wanted } else { min_isr })?;
        if copies == 4 && (record.scheme().is_some() || self.pgs.shards().widest_row(id) > 0) {
            let message = format!("Storage pool '{name}' has erasure coding, which needs two or three copies");
            let remedy = "switch erasure coding off, and wait until all data is mirrored again";
            return refuse(ErrorCode::WrongState, message, remedy);
        }
        let units: BTreeSet<FaultUnit> = slots(self, id).values().map(|slot| slot.unit).collect();
        let has_groups = self.pgs_of(id).next().is_some();
        if has_groups && copies > before && units.len() < usize::from(copies) {
            return refuse(
                ErrorCode::TooFewFaultUnits,
                format!(
                    "{copies} copies need {copies} servers or fault sets, but storage pool '{name}' has devices in only {}",
                    units.len()
                ),
                "add devices on more servers first",
            );
        }
        let data_shards = record.scheme().map(|scheme| scheme.data()).filter(|_| copies > before);
        if let Some(data) = data_shards.filter(|data| units.len() < data + usize::from(copies) - 1) {
            let (units, parity) = (units.len(), copies - 1);
            let change =
                if units >= 2 + usize::from(parity) { "use a narrower scheme" } else { "switch erasure coding off" };
            return refuse(
                ErrorCode::TooFewFaultUnits,
                format!(
                    "With {copies} copies, storage pool '{name}' would have the scheme {data}+{parity}, but it has devices in only \
                     {units} servers or fault sets"
                ),
                format!("add devices on more servers first, or {change}"),
            );
        }
        let is_growing = has_groups && (copies > before || growing.is_some() && copies == before);
        if is_growing {
            let from = growing.map_or(before, |growing| growing.from);
            self.growing.insert(id, Growing { from, min_isr });
        } else {
            self.growing.remove(&id);
        }
        if let Some(record) = self.pools.get_mut(&id) {
            (record.copies, record.undecided) = (copies, undecided);
            record.min_isr = if is_growing { min_isr.min(present) } else { min_isr };
        }
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    /// Every group has its copies: writes demand the new number.
    pub(super) fn copies_complete(&mut self, pool: StoragePoolId) -> CommandResult {
        if !self.has_all_copies_of(pool) {
            return done();
        }
        let Some(growing) = self.growing.remove(&pool) else { return done() };
        if let Some(record) = self.pools.get_mut(&pool).filter(|record| record.min_isr != growing.min_isr) {
            record.min_isr = growing.min_isr;
            self.touch(MapKey::StoragePool(pool));
        }
        done()
    }

    /// True if every group of the pool has all its copies in sync.
    pub(crate) fn has_all_copies_of(&self, pool: StoragePoolId) -> bool {
        let copies = self.pools.get(&pool).map_or(0, |pool| usize::from(pool.copies));
        let mut unsettled = self.unsettled_pgs().into_iter().filter(|record| record.config.pg.pool == pool);
        unsettled
            .all(|record| self.count_copies(self.counted_isr(record).filter(|device| self.is_fit(*device))) >= copies)
    }
}
