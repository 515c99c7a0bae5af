//! An estimate of what packing would save, from layers that are spread evenly over the slots.

/// Slots that one call visits.
const SLOTS_AT_ONCE: u32 = 16;

/// The sums over the layers that were compressed in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub layers: u64,
    /// What they take.
    pub units: u64,
    /// What packing would free of that.
    pub saved_units: u64,
}

pub(crate) struct Sampler {
    /// One layer of so many is taken.
    step: u64,
    passed: u64,
    /// `None` at the end.
    next_slot: Option<u32>,
    sample: Sample,
}

impl Sampler {
    /// Takes at least `wanted` of `layers`, if there are so many.
    pub(crate) fn new(layers: u64, wanted: u64) -> Self {
        Self { step: (layers / wanted.max(1)).max(1), passed: 0, next_slot: Some(0), sample: Sample::default() }
    }

    /// The next slot to compress, among the first `slots`.
    pub(crate) fn next(&mut self, slots: u32, has_data: impl Fn(u32) -> bool) -> Option<u32> {
        let first = self.next_slot?;
        let end = slots.min(first.saturating_add(SLOTS_AT_ONCE));
        for slot in (first..end).filter(|slot| has_data(*slot)) {
            self.passed += 1;
            if self.passed.is_multiple_of(self.step) {
                self.next_slot = Some(slot + 1);
                return Some(slot);
            }
        }
        self.next_slot = (end < slots).then_some(end);
        None
    }

    pub(crate) fn add(&mut self, units: usize, saved_units: usize) {
        self.sample.layers += 1;
        self.sample.units += units as u64;
        self.sample.saved_units += saved_units as u64;
    }

    /// `None` until all slots are visited.
    pub(crate) fn result(&self) -> Option<Sample> {
        self.next_slot.is_none().then_some(self.sample)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_is_spread_over_all_layers_with_data() {
        let (mut sampler, mut taken) = (Sampler::new(10_000, 10), Vec::new());
        while sampler.result().is_none() {
            taken.extend(sampler.next(20_000, |slot| slot % 2 == 1));
        }
        assert_eq!(taken, Vec::from_iter((1999..20_000).step_by(2000)));
    }
}
