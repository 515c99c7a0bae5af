//! Erasure coding: complete holders have their shards (I58, I59), stripes decode, and no shard outlives its stripe (I60).
//!
//! A shard that is deleted too early is missing at a complete holder, so the first check finds that too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mdm_api::coding::{Position, PositionId, Row};
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};
use mdm_core::State;
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::stripe::{BatchId, Stripe, position_of};
use sds_store::store::Store;
use sds_stripes::code::Decoder;
use sds_stripes::image::{self, PagePlace};

use super::copies::{Content, Copy};
use crate::clock::{MS, Time};
use crate::world::World;

/// The time between two looks at all holders.
const LOOK_EVERY: Time = 100 * MS;

#[derive(Debug, Default)]
pub struct StripeWatch {
    next_look: Time,
    /// The devices that had shards at the last look at them.
    holders: BTreeSet<DeviceId>,
    /// A fault has taken shards for good.
    pub has_lost_shards: bool,
}

/// True if each position has a working holder with all its shards, in a fault unit of its own.
pub fn is_whole(state: &State, row: &Row) -> bool {
    let holders = row.positions.iter().filter_map(Position::complete_holder);
    state.spread(holders.filter(|holder| state.is_fit(*holder))) == row.scheme.width()
}

/// The good pages that some disks have.
#[derive(Default)]
pub(super) struct Shards(BTreeMap<(PositionId, BatchId), BTreeMap<u16, Bytes>>);

impl Shards {
    fn stored(&self, stripe: &Stripe, (shard, page): PagePlace) -> Option<&Bytes> {
        self.0.get(&(stripe.scheme().positions().nth(shard)?, stripe.batch()))?.get(&page)
    }

    /// The cold blocks of a stripe, as far as they can be read or decoded.
    pub(super) fn cold_blocks(&self, stripe: &Stripe, checksums: &[u32]) -> Vec<Option<Bytes>> {
        image::decoded_blocks(stripe, checksums, &mut Decoder::default(), |place| self.stored(stripe, place))
    }

    /// True if all pages of a shard are there, and are those that were encoded.
    fn has_shard(&self, stripe: &Stripe, shard: usize) -> bool {
        let checksums = stripe.pages().iter().map(|page| self.stored(stripe, (shard, page)).map(|bytes| crc32c(bytes)));
        checksums
            .collect::<Option<Vec<_>>>()
            .is_some_and(|all| image::shard_checksum(&all) == stripe.shard_checksum(shard))
    }
}

fn shard_layers(store: &Store) -> BTreeMap<LayerKey, BlockMap> {
    let layers = store.layer_maps().into_iter().filter(|(layer, _)| position_of(layer.chunk.vtree).is_some());
    layers.map(|(layer, maps)| (layer, maps.present)).collect()
}

impl World {
    /// The pages of each shard layer, on the devices that are in use.
    pub(crate) fn held_shards(&self) -> BTreeMap<DeviceId, BTreeMap<LayerKey, BlockMap>> {
        let mut held = BTreeMap::new();
        for server in self.data_nodes() {
            let stores = server.open_stores().filter(|(device, _)| server.stripes().any(|(own, _)| own == *device));
            held.extend(stores.map(|(device, store)| (device, shard_layers(store))));
        }
        held
    }

    /// The stripes that the primaries of the newest terms name.
    pub(crate) fn named_stripes(&self) -> Vec<(&PgConfig, Stripe)> {
        let mut named = Vec::new();
        for server in self.data_nodes() {
            for (device, store) in server.open_stores() {
                let led = |(pg, _, stripe): (PgId, LayerKey, Stripe)| {
                    let config = self.core.watch.newest(pg)?;
                    let replica = server.replica(pg, device).filter(|own| own.role() == sds_replica::Role::Primary)?;
                    (replica.promised() == config.term).then_some((config, stripe))
                };
                named.extend(store.stripes().into_iter().filter_map(led));
            }
        }
        named
    }

    /// True unless a fault may have taken some of the group's shards from this holder.
    fn must_have_shards(&self, pg: PgId, holder: DeviceId) -> bool {
        let watch = &self.core.watch;
        let is_borrowed = self.slot_of(holder).is_some_and(|slot| slot.is_borrowed);
        !watch.exposed.contains(&pg)
            && !watch.accepts_loss
            && !watch.last_copies.damaged_at.contains_key(&holder)
            && !is_borrowed
    }

    /// True if a primary cannot get answers from enough holders of a row.
    pub(crate) fn has_row_out_of_reach(&self) -> bool {
        let node_of = |device: DeviceId| self.core.directory.devices.get(&device).map(|(node, _)| *node);
        let answers = |config: &PgConfig, holder: DeviceId| {
            // A server that has started without the managers answers nobody.
            let mut registered = self.data_nodes().filter(|server| server.incarnation().is_some());
            let is_open = registered.any(|server| server.open_stores().any(|(device, _)| device == holder));
            let ends = node_of(holder).zip(config.primary.and_then(node_of));
            let is_linked = ends.is_some_and(|(one, other)| {
                !self.core.net.is_cut(one, other) && !self.core.net.is_cut(other, one) && !self.is_flapping(one)
            });
            is_open && is_linked && self.slot_of(holder).is_some_and(|slot| !self.is_dead(slot) && !slot.is_failing())
        };
        let mut configs = self.state().into_iter().flat_map(|state| state.pgs().values()).map(|record| &record.config);
        configs.any(|config| config.extra.rows.iter().any(|row| row.spare_shards(|holder| answers(config, holder)) < 0))
    }

    /// I59, for the holders that run.
    pub(crate) fn check_holders(&mut self) {
        if self.core.now >= self.core.watch.stripes.next_look {
            self.check_holders_now();
        }
    }

    /// The same at once: a holder may just have become complete.
    pub(crate) fn check_holders_now(&mut self) {
        if self.data_nodes().all(|server| server.stripes().next().is_none()) {
            return;
        }
        self.core.watch.stripes.next_look = self.core.now + LOOK_EVERY;
        let (held, named) = (self.held_shards(), self.named_stripes());
        let failure = named.iter().find_map(|(config, stripe)| {
            let Some(row) = config.row(stripe.scheme()) else {
                let is_excused = self.core.watch.accepts_loss || self.core.watch.exposed.contains(&config.pg);
                return (!is_excused).then(|| format!("I59: {} has no row for {stripe:?}", config.pg));
            };
            row.iter().find_map(|(id, position)| {
                let holder = position.complete_holder().filter(|holder| self.must_have_shards(config.pg, *holder))?;
                let pages = held.get(&holder)?.get(&stripe.batch().layer(config.pg, id)).copied().unwrap_or_default();
                let has_shard = BlockMap::from(stripe.pages()).is_within(&pages);
                (!has_shard)
                    .then(|| format!("I59: {holder} is complete at {id} of {}, and lacks {:?}", config.pg, stripe.id()))
            })
        });
        let is_short = |(config, stripe): &(&PgConfig, Stripe)| {
            config.row(stripe.scheme()).is_some_and(|row| row.spare_shards(|holder| held.contains_key(&holder)) < 0)
        };
        let marks = [("I59", !named.is_empty()), ("F36", named.iter().any(is_short))];
        marks.into_iter().for_each(|(mark, holds)| self.core.marks.hit_if(mark, holds));
        failure.into_iter().for_each(|text| self.core.watch.fail(self.core.now, text));
        self.note_lost_holders(&held);
    }

    fn note_lost_holders(&mut self, held: &BTreeMap<DeviceId, BTreeMap<LayerKey, BlockMap>>) {
        let is_lost =
            |device: &DeviceId| self.slot_of(*device).is_some_and(|slot| slot.is_lost || slot.is_dead_for_good());
        let has_lost_shards = self.core.watch.stripes.holders.iter().any(is_lost);
        let watch = &mut self.core.watch.stripes;
        watch.has_lost_shards |= has_lost_shards;
        watch.holders.retain(|device| !held.contains_key(device));
        watch.holders.extend(held.iter().filter(|(_, layers)| !layers.is_empty()).map(|(device, _)| *device));
    }

    /// I60, for a system that has all its copies: a shard that no stripe needs, in a group that does not hold its shards.
    pub(crate) fn unnamed_shards(&self) -> Option<String> {
        let state = self.state()?;
        let mut needed = BTreeMap::<(DeviceId, LayerKey), BlockMap>::new();
        for (config, stripe) in self.named_stripes() {
            for (id, position) in config.row(stripe.scheme()).into_iter().flat_map(Row::iter) {
                let layer = stripe.batch().layer(config.pg, id);
                position
                    .members()
                    .for_each(|device| needed.entry((device, layer)).or_default().insert_range(stripe.pages()));
            }
        }
        self.held_shards().into_iter().filter(|(device, _)| state.is_fit(*device)).find_map(|(device, layers)| {
            let pool = state.devices().get(&device)?.pool;
            layers.into_iter().find_map(|(layer, pages)| {
                let (index, id) = position_of(layer.chunk.vtree)?;
                let is_held = state.pg(PgId { pool, index }).is_some_and(|config| config.extra.holds_shards);
                let is_needed = needed.get(&(device, layer)).is_some_and(|needed| pages.is_within(needed));
                let batch = BatchId::of_layer(layer);
                (!is_held && !is_needed).then(|| {
                    format!(
                        "I60: {device} keeps {} pages of {batch:?} at {id} of group {index:x} without a name",
                        pages.count()
                    )
                })
            })
        })
    }

    /// Reads the shards of these stripes from the disks of the `devices` of each position.
    pub(super) fn shards_on_disks(
        &self,
        config: &PgConfig,
        stripes: &[&Stripe],
        devices: impl Fn(&Position) -> Vec<DeviceId>,
    ) -> Shards {
        let mut shards = Shards::default();
        for (id, position) in config.positions() {
            let batches = BTreeSet::from_iter(
                stripes.iter().filter(|stripe| stripe.scheme() == id.scheme()).map(|stripe| stripe.batch()),
            );
            let slots = devices(position).into_iter().filter_map(|device| self.slot_of(device));
            for slot in slots.filter(|slot| !slot.is_lost && !batches.is_empty()) {
                let mut disk = slot.disk.duplicate();
                let Ok(mut copy) = Copy::open(&mut disk) else { continue };
                for batch in &batches {
                    shards.0.entry((id, *batch)).or_default().extend(copy.shard_pages(batch.layer(config.pg, id)));
                }
            }
        }
        shards
    }

    /// All servers have ended. Each stripe of a copy decodes, and each complete holder has the very shard that was encoded.
    pub(crate) fn check_stripes(&mut self, config: &PgConfig, content: &Content) -> Result<(), String> {
        let coded = Vec::from_iter(content.values().filter_map(|held| held.cold.as_ref()));
        if coded.is_empty() || self.core.watch.exposed.contains(&config.pg) || self.core.watch.accepts_loss {
            return Ok(());
        }
        let stripes = Vec::from_iter(coded.iter().map(|(stripe, _)| stripe));
        let shards = self.shards_on_disks(config, &stripes, |position| position.holder.into_iter().collect());
        for (stripe, checksums) in coded {
            if shards.cold_blocks(stripe, checksums).contains(&None) {
                return Err(format!("I58: {:?} of {} does not decode", stripe.id(), config.pg));
            }
            for (id, position) in config.row(stripe.scheme()).into_iter().flat_map(Row::iter) {
                let holder = position.complete_holder().filter(|holder| self.must_have_shards(config.pg, *holder));
                if let Some(holder) = holder.filter(|_| !shards.has_shard(stripe, id.index())) {
                    return Err(format!("I61: {holder} has a wrong shard of {:?} of {}", stripe.id(), config.pg));
                }
            }
        }
        self.core.marks.hit("I58");
        Ok(())
    }
}
