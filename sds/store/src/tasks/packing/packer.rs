//! The state of packing on one device. It has one job at a time:
//!
//! ```text
//!   chosen ─▶ Reading ─▶ Compressing ─▶ Ready ─▶ Writing ─▶ journal record
//!                             └─▶ too little is saved, or it was a sample for an estimate
//! ```

use mdm_api::epoch::Nanos;
use sds_api::store::LayerContent;

use crate::pack::codec::{Image, PackTask, TaskId};
use crate::pack::estimate::{Sampler, Trial, is_worthwhile};
use crate::pack::schedule::Schedule;
use crate::state::work::Stamp;
use crate::tasks::packing::copies::CopyImages;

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
}

#[derive(Default)]
pub(crate) struct Packer {
    pub(crate) schedule: Schedule,
    pub(crate) sampler: Option<Sampler>,
    pub(crate) copies: CopyImages,
    job: Option<Job>,
    tasks: u64,
}

impl Packer {
    pub(crate) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    /// The layer is being read.
    pub(crate) fn begin(&mut self, stamp: Stamp, is_sample: bool) {
        self.job = Some(Job { stamp, step: Step::Reading, is_sample });
    }

    pub(crate) fn end(&mut self, now: Nanos) {
        self.job = None;
        self.schedule.job_ended(now);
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
        let stamp = job.stamp;
        let saves = image.as_ref().is_some_and(|image| is_worthwhile(stamp.units, image.units));
        if let (Step::Compressing(_, content), Some(sampler)) = (&job.step, &mut self.sampler)
            && job.is_sample
            && !content.is_packed
        {
            sampler.trials.push(Trial::new(stamp.units, content.present.count(), image.as_ref(), saves));
        }
        let image = image.filter(|_| saves);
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
        let Step::Ready(content, image) = std::mem::replace(&mut job.step, Step::Writing) else {
            unreachable!("it was just ready")
        };
        Some((content, image))
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::Version;
    use sds_api::block::LayerKey;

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
    }
}
