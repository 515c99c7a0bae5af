//! The share of packets that are lost on the way to another server, by the kernel's counts.

use mdm_net::socket::Segments;

/// Each second forgets this part of the counts.
const DECAY: f64 = 0.1;
/// TCP loses some packets when it fills a link.
const LOST_SHARE_MIN: f64 = 0.03;
const LOST_MIN: f64 = 2.0;
/// One outage loses packets too, but in few seconds in which others arrive.
const LOSSY_SECONDS_MIN: f64 = 2.0;

#[derive(Default)]
pub(super) struct Losses {
    delivered: f64,
    lost: f64,
    lossy_seconds: f64,
}

impl Losses {
    /// Takes the counts of a connection before and after a second.
    pub(super) fn note(&mut self, before: Segments, after: Segments) {
        let delivered = after.delivered.wrapping_sub(before.delivered);
        // It falls when a retransmission turns out to be needless.
        let lost = after.lost.wrapping_sub(before.lost).cast_signed();
        self.delivered += f64::from(delivered);
        self.lost += f64::from(lost);
        self.lossy_seconds += f64::from(lost > 0 && delivered > 0);
    }

    pub(super) fn end_second(&mut self) {
        [&mut self.delivered, &mut self.lost, &mut self.lossy_seconds]
            .into_iter()
            .for_each(|count| *count *= 1.0 - DECAY);
    }

    /// `None` for a sound link.
    pub(super) fn percent(&self) -> Option<u8> {
        let share = self.lost / (self.lost + self.delivered);
        let is_lossy = self.lost >= LOST_MIN && share >= LOST_SHARE_MIN && self.lossy_seconds >= LOSSY_SECONDS_MIN;
        is_lossy.then_some((100.0 * share).round() as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each phase has its seconds, and the packets that are delivered and lost in each.
    fn percent_after(phases: &[(usize, u32, u32)]) -> Option<u8> {
        let mut losses = Losses::default();
        for &(_, delivered, lost) in phases.iter().flat_map(|phase| vec![phase; phase.0]) {
            losses.note(Segments::default(), Segments { delivered, lost });
            losses.end_second();
        }
        losses.percent()
    }

    #[test]
    fn a_lasting_loss_counts_and_an_outage_or_a_full_link_does_not() {
        assert_eq!(percent_after(&[(5, 80, 20)]), Some(20));
        assert_eq!(percent_after(&[(5, 80, 20), (20, 100, 0)]), None);
        assert_eq!(percent_after(&[(20, 100, 0), (5, 0, 3), (1, 100, 100)]), None);
        assert_eq!(percent_after(&[(60, 100_000, 1000)]), None);
    }
}
