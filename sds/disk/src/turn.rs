//! How many completed reads an event loop handles before it hands out new operations.
//!
//! Decompression takes as long as the disk does. If a turn took all completed reads, the disk would be idle meanwhile. Devices without
//! compressed data get no budget: it would only raise their tail latency.

use sds_store::io::DiskDone;

/// Reads of more than a page. Other completions take too little time to count.
const LARGE_READS: usize = 8;
const PAGE_BYTES: usize = 4096;

/// What one turn has taken.
#[derive(Default)]
pub struct TurnBudget {
    large_reads: usize,
}

impl TurnBudget {
    /// Leaves the first completions, as far as the budget lasts, and returns those for a later turn.
    pub fn split_off(&mut self, done: &mut Vec<DiskDone>) -> Vec<DiskDone> {
        let is_over = |done: &DiskDone| {
            self.large_reads += usize::from(done.result.as_ref().is_ok_and(|bytes| bytes.len() > PAGE_BYTES));
            self.large_reads > LARGE_READS
        };
        done.iter().position(is_over).map_or_else(Vec::new, |first| done.split_off(first))
    }
}

#[cfg(test)]
mod tests {
    use sds_store::io::OpId;

    use super::*;

    #[test]
    fn a_turn_takes_completions_in_order_until_its_budget_is_used() {
        let reads = |kib: &[usize]| {
            let done = |(id, kib)| DiskDone { id: OpId(id), result: Ok(vec![0; kib << 10].into()) };
            Vec::from_iter((0..).zip(kib.iter().copied()).map(done))
        };
        for (kib, taken) in [(&[4; 128][..], 128), (&[12; 32], 8), (&[1024, 0], 2), (&[0; 99], 99)] {
            let mut done = reads(kib);
            let later = TurnBudget::default().split_off(&mut done);
            assert_eq!(done.len(), taken);
            assert!(done.iter().chain(&later).map(|done| done.id.0).eq(0..kib.len() as u64));
        }
    }
}
