//! The state of packing on one device. It has one job at a time:
//!
//! ```text
//!   chosen ─▶ Reading ─▶ Compressing ─▶ Ready ─▶ Writing ─▶ journal record
//!                             └─▶ too little is saved, or it was a sample for an estimate
//! ```

use mdm_api::epoch::{Nanos, Version};
use sds_api::block::LayerKey;
use sds_api::store::LayerContent;

use super::cache::SegmentCache;
use super::codec::{Image, PackTask, TaskId};
use super::copies::CopyImages;
use super::estimate::Sampler;
use super::schedule::Schedule;

/// A pack must save so many units, and this part of the layer's.
const SAVED_UNITS_MIN: usize = 2;
const SAVED_PART_MIN: usize = 5;

/// True if it is worth packing a layer of `before` units into `after`.
pub(crate) fn is_worthwhile(before: usize, after: usize) -> bool {
    let saved = before.saturating_sub(after);
    saved >= SAVED_UNITS_MIN && saved * SAVED_PART_MIN >= before
}

/// A layer as it was when it was chosen. Any change on the device gives it another stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) key: LayerKey,
    pub(crate) slot: u32,
    pub(crate) version: Version,
    pub(crate) base: u64,
    pub(crate) changes: u32,
    pub(crate) units: usize,
}

enum Step {
    Reading,
    Compressing(TaskId, LayerContent),
    Ready(LayerContent, Image),
    Writing,
}

struct Job {
    stamp: Stamp,
    step: Step,
    is_sample: bool,
    is_cancelled: bool,
}

#[derive(Default)]
pub(crate) struct Packer {
    pub(crate) schedule: Schedule,
    pub(crate) sampler: Option<Sampler>,
    pub(crate) copies: CopyImages,
    pub(crate) cache: SegmentCache,
    /// All super blocks have version 2. Before that, no pack may be journaled: an earlier release would take it for damage.
    pub(crate) is_format_durable: bool,
    /// The containers of all layers, and the segments that are only in a pack.
    pub(crate) containers: u64,
    pub(crate) cold_units: u64,
    job: Option<Job>,
    tasks: u64,
}

impl Packer {
    pub(crate) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    /// The layer is being read.
    pub(crate) fn begin(&mut self, stamp: Stamp, is_sample: bool) {
        self.job = Some(Job { stamp, step: Step::Reading, is_sample, is_cancelled: false });
    }

    pub(crate) fn end(&mut self, now: Nanos) {
        self.job = None;
        self.schedule.job_ended(now);
    }

    /// A copy or a removal of the layer was asked for. A pack that is journaled after it would bring the old content back.
    pub(crate) fn cancel(&mut self, key: LayerKey) {
        self.job.iter_mut().filter(|job| job.stamp.key == key).for_each(|job| job.is_cancelled = true);
    }

    /// The layer of the job, unless that is cancelled.
    pub(crate) fn target(&self) -> Option<Stamp> {
        self.job.as_ref().filter(|job| !job.is_cancelled).map(|job| job.stamp)
    }

    pub(crate) fn task(&mut self, open_count: u64, content: LayerContent) -> PackTask {
        self.tasks += 1;
        PackTask { id: TaskId { open_count, number: self.tasks }, content }
    }

    /// The layer has been read.
    pub(crate) fn captured(&mut self, open_count: u64, content: LayerContent) -> Option<PackTask> {
        let task = self.task(open_count, content.clone());
        self.job.as_mut()?.step = Step::Compressing(task.id, content);
        Some(task)
    }

    /// A task has ended. `now_at`: the stamp that the layer in a slot has now.
    pub(crate) fn compressed(
        &mut self,
        now: Nanos,
        task: TaskId,
        image: Option<Image>,
        now_at: impl Fn(u32) -> Option<Stamp>,
    ) {
        let Some(mut job) = self.job.take_if(|job| matches!(job.step, Step::Compressing(id, _) if id == task)) else {
            return self.copies.done(task, image);
        };
        let (stamp, image) = (job.stamp, image.filter(|image| is_worthwhile(job.stamp.units, image.units)));
        match (job.step, image) {
            (_, image) if job.is_sample => {
                let saved = image.map_or(0, |image| stamp.units - image.units);
                self.sampler.iter_mut().for_each(|sampler| sampler.add(stamp.units, saved));
            }
            (Step::Compressing(_, content), Some(image)) => {
                job.step = Step::Ready(content, image);
                self.job = Some(job);
                return;
            }
            _ if now_at(stamp.slot) == Some(stamp) => self.schedule.tried(stamp.slot),
            _ => {}
        }
        self.end(now);
    }

    /// True if an image waits to be written.
    pub(crate) fn is_ready(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.step, Step::Ready(..)))
    }

    /// Hands that image out.
    pub(crate) fn begin_writing(&mut self) -> Option<(LayerContent, Image)> {
        let job = self.job.as_mut().filter(|job| matches!(job.step, Step::Ready(..)))?;
        let Step::Ready(content, image) = std::mem::replace(&mut job.step, Step::Writing) else { return None };
        Some((content, image))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pack::codec::tests::layer;

    fn stamp(units: usize) -> Stamp {
        Stamp { key: LayerKey::default(), slot: 0, version: Version::default(), base: 1, changes: 0, units }
    }

    #[test]
    fn a_pack_must_save_two_units_and_a_fifth() {
        let worthwhile =
            [(16, 12), (16, 13), (2, 0), (2, 1), (5, 3), (3, 4)].map(|(before, after)| is_worthwhile(before, after));
        assert_eq!(worthwhile, [true, false, true, false, true, false]);
    }

    #[test]
    fn the_result_of_an_earlier_opening_is_not_taken_for_the_present_job() {
        let late = Packer::default().task(1, layer(1, |_| Some(100))).run();
        let mut packer = Packer::default();
        packer.begin(stamp(16), false);
        let done = packer.captured(2, layer(2, |_| Some(100))).unwrap().run();
        packer.compressed(Nanos(0), late.id, late.result.unwrap(), |_| None);
        assert!(packer.has_job() && !packer.is_ready());
        packer.compressed(Nanos(0), done.id, done.result.unwrap(), |_| None);
        assert!(packer.is_ready());
        packer.cancel(LayerKey::default());
        assert_eq!(packer.target(), None);
    }
}
