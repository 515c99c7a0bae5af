//! Decides when an event that a web service rejects is given up, and for how long that is an alert.

use mdm_api::epoch::Nanos;
use reqwest::StatusCode;

/// Later events wait behind it, and they may be accepted.
const ATTEMPTS_MAX: u32 = 4;
const ALERT_MS_MIN: u64 = 600_000;

/// The service has found fault with the entry itself.
#[derive(Debug, thiserror::Error)]
#[error("it responds with status {status}; check webhook_format")]
pub(super) struct Rejected {
    pub(super) number: u64,
    pub(super) status: StatusCode,
}

#[derive(Default)]
pub(super) struct Rejections {
    /// The last rejected entry, and how often it was sent.
    attempts: (u64, u32),
    given_up_at: Option<Nanos>,
    has_accepted_since: bool,
    unreported: Option<String>,
}

impl Rejections {
    pub(super) fn gives_up(&mut self, now: Nanos, rejected: &Rejected) -> bool {
        let earlier = if self.attempts.0 == rejected.number { self.attempts.1 } else { 0 };
        self.attempts = (rejected.number, earlier + 1);
        let gives_up = self.attempts.1 >= ATTEMPTS_MAX;
        if gives_up {
            *self = Self { given_up_at: Some(now), unreported: Some(rejected.to_string()), ..Self::default() };
        }
        gives_up
    }

    pub(super) fn note_accepted(&mut self) {
        self.has_accepted_since = true;
    }

    /// The reason for a new alert, or `Some(None)` for its end.
    pub(super) fn take_change(&mut self, now: Nanos) -> Option<Option<String>> {
        let ended = self.given_up_at.take_if(|at| self.has_accepted_since && now.ms_since(*at) >= ALERT_MS_MIN);
        self.unreported.take().map(Some).or(ended.map(|_| None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_event_is_tried_again_and_is_an_alert_until_others_arrive() {
        let mut rejections = Rejections::default();
        let rejected = Rejected { number: 7, status: StatusCode::BAD_REQUEST };
        assert_eq!([(); 4].map(|()| rejections.gives_up(Nanos(0), &rejected)), [false, false, false, true]);
        assert!(rejections.take_change(Nanos(0)).flatten().unwrap().contains("400"));
        let later = Nanos(0).plus_ms(ALERT_MS_MIN);
        assert_eq!(rejections.take_change(later), None);
        rejections.note_accepted();
        assert_eq!([Nanos(0), later, later].map(|now| rejections.take_change(now)), [None, Some(None), None]);
    }
}
