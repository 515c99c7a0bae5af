//! The store's part in packing: it finds layers for [`crate::pack`], reads them, and installs their packs as it installs copies.

use sds_api::block::{AU_BYTES, CHUNK_AUS};
use sds_api::store::LayerContent;

use crate::action::{Action, Damage};
use crate::error::StoreError;
use crate::layer::Layer;
use crate::pack::codec::Image;
use crate::pack::copies::Progress;
use crate::pack::estimate::{Sample, Sampler};
use crate::pack::packer::{Stamp, is_worthwhile};
use crate::pack::schedule::Load;
use crate::pack::{PackDone, Packing};
use crate::store::Store;

/// Packing waits while the units that it has freed, and that are not usable yet, are more than this part of the usable ones.
const QUARANTINED_PART_MAX: u64 = 8;

fn stamp(layer: &Layer) -> Stamp {
    let Layer { key, slot, version, base, changes, .. } = *layer;
    Stamp { key, slot, version, base, changes, units: layer.units().count() }
}

impl Store {
    /// Packing is off after an opening. Packs stay when it is switched off.
    pub fn set_packing(&mut self, packing: Option<Packing>) {
        self.packer.schedule.set(packing);
    }

    /// Clients leave so much of the time unused. Packing may take it.
    pub fn set_spare_percent(&mut self, percent: u64) {
        self.packer.schedule.spare_percent = percent;
    }

    /// Begins to compress at least so many layers in memory, instead of an earlier sample.
    pub fn begin_sample(&mut self, layers: u64) {
        self.packer.sampler = Some(Sampler::new(self.layers.slot_count() - self.layers.free_slots(), layers));
    }

    /// The sample, once it is complete.
    pub fn sample(&self) -> Option<Sample> {
        self.packer.sampler.as_ref()?.result()
    }

    /// True if the search for the next layer of the sample may go on.
    pub(crate) fn wants_sample(&self) -> bool {
        self.packer.sampler.as_ref().is_some_and(|sampler| sampler.result().is_none()) && !self.packer.has_job()
    }

    /// Searches a few slots. False if no search is due.
    pub(crate) fn advance_sample(&mut self, out: &mut Vec<Action>) -> bool {
        let is_due = self.wants_sample();
        let Some(sampler) = self.packer.sampler.as_mut().filter(|_| is_due) else { return false };
        let has_data = |slot| self.layers.at(slot).is_some_and(|layer| layer.units().next().is_some());
        match sampler.next(self.layers.used_slots(), has_data).and_then(|slot| self.layers.at(slot)) {
            None => {}
            Some(layer) if self.reservations.is_thick(layer) => sampler.add(layer.units().count(), 0),
            Some(layer) => {
                self.packer.begin(stamp(layer), true);
                self.capture(None, layer.key, false, out);
            }
        }
        true
    }

    /// True if it goes on looking for layers to compress at the next tick.
    pub fn is_sweeping(&self) -> bool {
        self.packer.schedule.is_sweeping()
    }

    pub(crate) fn advance_packing(&mut self, out: &mut Vec<Action>) {
        self.packer.copies.expire(self.now);
        if self.packer.is_ready() {
            self.write_pack(out);
        }
        // A removal that is on its way could not cancel the job.
        if self.packer.has_job() || self.open_controls > 0 || self.wants_sample() || self.is_draining() {
            return;
        }
        let (layers, reservations, slots) = (&self.layers, &self.reservations, self.layers.used_slots());
        // The units of lost metadata look free, and `inspect` may still find data in them.
        let has_room = || {
            self.units.quarantined() <= self.units.available() / QUARANTINED_PART_MAX
                && self.units.available() >= CHUNK_AUS as u64
        };
        if !self.packer.schedule.is_on() || self.super_block.suspect || !has_room() {
            return;
        }
        let is_wanted = |layer: &Layer| {
            let least = layer.pack().map_or(0, |pack| pack.live_bytes().div_ceil(AU_BYTES));
            layer.is_at_rest() && !reservations.is_thick(layer) && is_worthwhile(layer.units().count(), least)
        };
        let load = Load { now: self.now, requests: self.counters.entries + self.counters.reads };
        let slot = self.packer.schedule.next(load, slots, |slot| layers.at(slot).is_some_and(is_wanted));
        if let Some(layer) = slot.and_then(|slot| layers.at(slot)) {
            self.packer.begin(stamp(layer), false);
            self.capture(None, layer.key, false, out);
        }
    }

    /// The layer of the job has been read. `None`: it has a bad block, which is repaired first.
    pub(crate) fn pack_captured(&mut self, content: Option<LayerContent>, out: &mut Vec<Action>) {
        match content.and_then(|content| self.packer.captured(self.super_block.open_count, content)) {
            Some(task) => out.push(Action::Pack(Box::new(task))),
            None => self.packer.end(self.now),
        }
    }

    pub(crate) fn packed(&mut self, done: PackDone, out: &mut Vec<Action>) {
        self.counters.compressed_layers += 1;
        if done.result.is_err() {
            out.push(Action::Damaged { damage: Damage::Codec });
        }
        self.packer.compressed(self.now, done.id, done.result.unwrap_or(None), |slot| self.layers.at(slot).map(stamp));
    }

    /// The layer of the job, if a record that replaces it with its pack may be journaled now.
    ///
    /// Such a record must not follow a drop of the layer: the tail would pass the drop first, and a replay bring the layer back.
    pub(crate) fn pack_target(&self) -> Option<&Layer> {
        let wanted = self.packer.target()?;
        let layer = self.layers.at(wanted.slot).filter(|layer| stamp(layer) == wanted)?;
        (!self.is_leaving(layer)).then_some(layer)
    }

    /// True once packs may be journaled. The first call asks for the checkpoint that changes the format.
    fn has_pack_format(&mut self) -> bool {
        self.super_block.has_packs = true;
        self.packer.is_format_durable
    }

    fn write_pack(&mut self, out: &mut Vec<Action>) {
        let target = self.pack_target().filter(|layer| layer.is_at_rest() && self.packer.schedule.is_on());
        let Some((pg, key, version)) = target.map(|layer| (layer.pg(), layer.key, layer.version)) else {
            return self.packer.end(self.now);
        };
        if !self.has_pack_format() {
            return;
        }
        let ready = self.packer.begin_writing().filter(|(content, _)| content.version == version);
        // Without space it is tried again in the next sweep.
        if ready.is_none_or(|(content, image)| self.begin_install(None, (pg, key), content, Some(image), out).is_err())
        {
            self.packer.end(self.now);
        }
    }

    /// The image of a copy that was packed at its source.
    pub(crate) fn image_of_copy(
        &mut self,
        content: &LayerContent,
        out: &mut Vec<Action>,
    ) -> Result<Option<Image>, StoreError> {
        match self.packer.copies.ask(self.now, content) {
            Progress::Done(image) if image.is_none() || self.has_pack_format() => return Ok(image),
            Progress::Done(_) | Progress::Running => {}
            Progress::Unknown => {
                let task = self.packer.task(self.super_block.open_count, content.clone());
                self.packer.copies.begin(self.now, content.clone(), task.id);
                out.push(Action::Pack(Box::new(task)));
            }
        }
        Err(StoreError::Compressing)
    }
}
