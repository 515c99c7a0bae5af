//! Finds layers for [`crate::pack`], has them read and compressed, and hands their packs on to be installed like copies.

mod copies;
mod packer;

use mdm_api::ids::PgId;
use sds_api::answer::StoreError;
use sds_api::block::{AU_BYTES, CHUNK_AUS, LayerKey};
use sds_api::store::LayerContent;
use sds_api::stripe::position_of;

use crate::action::{Action, Damage};
use crate::layer::Layer;
use crate::pack::codec::{Image, PackDone};
use crate::pack::estimate::{Sample, Sampler, Trial, is_worthwhile};
use crate::pack::schedule::{Load, Packing};
use crate::state::State;
use crate::state::due::OwnRead;
use crate::state::work::Stamp;
use crate::tasks::packing::copies::Progress;
use crate::tasks::packing::packer::Packer;

/// Packing waits while the units that it has freed, and that are not usable yet, are more than this part of the usable ones.
const QUARANTINED_PART_MAX: u64 = 8;

#[derive(Default)]
pub(crate) struct Packs {
    packer: Packer,
}

/// A layer with its image.
pub(crate) struct ReadyPack {
    pub(crate) pg: PgId,
    pub(crate) key: LayerKey,
    pub(crate) content: LayerContent,
    pub(crate) image: Image,
}

impl Packs {
    /// Packing is off after an opening. Packs stay when it is switched off.
    pub(crate) fn set_packing(&mut self, packing: Option<Packing>) {
        self.packer.schedule.set(packing);
    }

    /// Clients leave so much of the time unused. Packing may take it.
    pub(crate) fn set_spare_percent(&mut self, percent: u64) {
        self.packer.schedule.spare_percent = percent;
    }

    /// Begins to compress at least so many layers in memory, instead of an earlier sample.
    pub(crate) fn begin_sample(&mut self, state: &State, layers: u64) {
        self.packer.sampler =
            Some(Sampler::new(state.table.layers().slot_count() - state.table.layers().free_slots(), layers));
    }

    /// The sample, once it is complete.
    pub(crate) fn sample(&self) -> Option<Sample> {
        self.packer.sampler.as_ref()?.result()
    }

    /// What it has made of the layers without a pack, once it is complete.
    pub(crate) fn trials(&self) -> Option<&[Trial]> {
        self.packer.sampler.as_ref().filter(|sampler| sampler.result().is_some()).map(|sampler| &sampler.trials[..])
    }

    /// True if the search for the next layer of the sample may go on.
    pub(crate) fn wants_sample(&self) -> bool {
        self.packer.sampler.as_ref().is_some_and(|sampler| sampler.result().is_none()) && !self.packer.has_job()
    }

    /// Searches a few slots. False if no search is due.
    pub(crate) fn advance_sample(&mut self, state: &mut State) -> bool {
        let is_due = self.wants_sample();
        let Some(sampler) = self.packer.sampler.as_mut().filter(|_| is_due) else { return false };
        let has_data = |slot| state.table.at(slot).is_some_and(|layer| layer.units().next().is_some());
        match sampler.next(state.table.layers().used_slots(), has_data).and_then(|slot| state.table.at(slot)) {
            None => {}
            Some(layer) if state.space.reservations().is_thick(layer) || !may_be_packed(layer) => {
                sampler.add(layer.units().count(), 0)
            }
            Some(layer) => self.begin_job(state, Stamp::of(layer), true),
        }
        true
    }

    /// True if it goes on looking for layers to compress at the next tick.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.packer.schedule.is_sweeping()
    }

    /// Begins the next job, if one is due.
    pub(crate) fn choose_layer(&mut self, state: &mut State) {
        // A removal that is on its way could not cancel the job.
        if self.packer.has_job() || state.log.open_controls() > 0 || self.wants_sample() || state.is_draining() {
            return;
        }
        let (layers, reservations, slots) =
            (state.table.layers(), state.space.reservations(), state.table.layers().used_slots());
        // The units of lost metadata look free, and `inspect` may still find data in them.
        let has_room = || {
            state.space.units().quarantined() <= state.space.units().available() / QUARANTINED_PART_MAX
                && state.space.units().available() >= CHUNK_AUS as u64
        };
        if !self.packer.schedule.is_on() || state.super_block.suspect || !has_room() {
            return;
        }
        let is_wanted = |layer: &Layer| {
            let least = layer.pack().map_or(0, |pack| pack.live_bytes().div_ceil(AU_BYTES));
            layer.is_at_rest()
                && !reservations.is_thick(layer)
                && may_be_packed(layer)
                && is_worthwhile(layer.units().count(), least)
        };
        let load = Load { now: state.time(), requests: state.counters.entries + state.counters.reads };
        let slot = self.packer.schedule.next(load, slots, |slot| layers.at(slot).is_some_and(is_wanted));
        if let Some(layer) = slot.and_then(|slot| layers.at(slot)) {
            self.begin_job(state, Stamp::of(layer), false);
        }
    }

    /// The layer of the job has been read. `None`: the device could not be asked.
    pub(crate) fn pack_captured(&mut self, state: &mut State, content: Option<LayerContent>, out: &mut Vec<Action>) {
        match content.and_then(|content| self.packer.captured(state.super_block.open_count, content)) {
            Some(task) => out.push(Action::Pack(Box::new(task))),
            None => self.end_job(state),
        }
    }

    /// The layer of the job is left alone until it is repaired or changes: a bad sector can stall a disk for seconds.
    pub(crate) fn skip_damaged_layer(&mut self, state: &mut State) {
        if let Some(layer) = state.pack_target().filter(|layer| layer.is_at_rest()) {
            self.packer.schedule.tried(layer.slot);
        }
        self.end_job(state);
    }

    pub(crate) fn packed(&mut self, state: &mut State, done: PackDone, out: &mut Vec<Action>) {
        state.counters.compressed_layers += 1;
        if done.result.is_err() {
            out.push(Action::Damaged { damage: Damage::Codec });
        }
        self.packer
            .compressed(state.time(), done.id, done.result.unwrap_or(None), |slot| state.table.at(slot).map(Stamp::of));
        if !self.packer.has_job() {
            state.work.packing_ended();
        }
    }

    /// The pack that waits to be written, if it may be now. Its job ends with [`Packs::end_job`].
    pub(crate) fn take_ready(&mut self, state: &mut State) -> Option<ReadyPack> {
        self.packer.copies.expire(state.time());
        if !self.packer.is_ready() {
            return None;
        }
        let target = state.pack_target().filter(|layer| layer.is_at_rest() && self.packer.schedule.is_on());
        let Some((pg, key, version)) = target.map(|layer| (layer.pg(), layer.key, layer.version)) else {
            self.end_job(state);
            return None;
        };
        if !state.ask_for_pack_format() {
            return None;
        }
        let ready = self.packer.begin_writing().filter(|(content, _)| content.version == version);
        if ready.is_none() {
            self.end_job(state);
        }
        ready.map(|(content, image)| ReadyPack { pg, key, content, image })
    }

    /// The image of a copy that was packed at its source.
    pub(crate) fn image_of_copy(
        &mut self,
        state: &mut State,
        content: &LayerContent,
        out: &mut Vec<Action>,
    ) -> Result<Option<Image>, StoreError> {
        match self.packer.copies.ask(state.time(), content) {
            Progress::Done(image) if image.is_none() || state.ask_for_pack_format() => return Ok(image),
            Progress::Done(_) | Progress::Running => {}
            Progress::Unknown => {
                let task = self.packer.task(state.super_block.open_count, content.clone());
                self.packer.copies.begin(state.time(), content.clone(), task.id);
                out.push(Action::Pack(Box::new(task)));
            }
        }
        Err(StoreError::Compressing)
    }

    pub(crate) fn has_job(&self) -> bool {
        self.packer.has_job()
    }

    /// That copy is being installed.
    pub(crate) fn forget_image(&mut self, content: &LayerContent) {
        self.packer.copies.remove(content);
    }

    fn begin_job(&mut self, state: &mut State, layer: Stamp, is_sample: bool) {
        self.packer.begin(layer, is_sample);
        state.work.packing_began(layer);
        state.hand_on(OwnRead::Capture(layer.key).into());
    }

    pub(crate) fn end_job(&mut self, state: &mut State) {
        self.packer.end(state.time());
        state.work.packing_ended();
    }

    /// The record in this slot has changed, come or gone.
    pub(crate) fn record_changed(&mut self, slot: u32) {
        self.packer.schedule.changed(slot);
    }

    /// The layer in this slot is left alone until it changes.
    pub(crate) fn record_packed(&mut self, slot: u32) {
        self.packer.schedule.tried(slot);
    }
}

/// False for coded layers and for shards. A stripe is compressed before it is encoded.
fn may_be_packed(layer: &Layer) -> bool {
    layer.stripe().is_none() && position_of(layer.key.chunk.vtree).is_none()
}
