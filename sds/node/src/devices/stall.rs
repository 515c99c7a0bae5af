//! Devices that neither answer nor fail: a disk that is silent, a file system without room under a sparse file.
//!
//! A slow device is not a failed one. Its operations stay pending and continue when it responds again. The server only informs
//! the metadata manager, which lets other in-sync members lead meanwhile. A device that stalls repeatedly counts as stalled for
//! longer each time, so that roles do not flap.

use mdm_api::epoch::Nanos;
use sds_store::io::DiskError;

/// How long a device must have answered before it counts as well again: after the first time, and at most.
const REST_MS: u64 = 2000;
const REST_MS_MAX: u64 = 64_000;

/// After so much time without a stall the next one is the first again.
const FORGOTTEN_MS: u64 = 600_000;

/// The stalls of one device.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stalls {
    cause: Option<DiskError>,
    /// It is one for which writes wait, and not only a lack of room that they may meet.
    holds_writes: bool,
    /// The last one: its cause, and when it ended.
    last: Option<(DiskError, Nanos)>,
    rest_ms: u64,
}

impl Stalls {
    /// The device stalls, or answers again. True if that is news.
    pub(super) fn note(&mut self, now: Nanos, cause: Option<DiskError>, holds_writes: bool) -> bool {
        self.holds_writes = holds_writes;
        if cause == self.cause {
            return false;
        }
        match (self.cause, cause) {
            (None, Some(_)) => {
                let is_another = self.last.is_some_and(|(_, ended)| now.ms_since(ended) < FORGOTTEN_MS);
                self.rest_ms = if is_another { (self.rest_ms * 2).min(REST_MS_MAX) } else { REST_MS };
            }
            (Some(before), None) => self.last = Some((before, now)),
            _ => {}
        }
        self.cause = cause;
        true
    }

    /// True while it does not answer.
    pub(super) fn is_stalled(&self) -> bool {
        self.cause.is_some()
    }

    /// True while it does not do what it is asked: nothing at all, or no write that needs room.
    pub(super) fn is_silent(&self) -> bool {
        self.cause == Some(DiskError::Hung) || self.holds_writes
    }

    /// True while the file system under it has no space.
    pub(super) fn is_file_system_full(&self) -> bool {
        self.cause == Some(DiskError::NoSpace)
    }

    /// Why the device is not to be counted on at present.
    pub(super) fn problem(&self, now: Nanos) -> Option<String> {
        let resting = || self.last.filter(|(_, ended)| now.ms_since(*ended) < self.rest_ms).map(|(cause, _)| cause);
        match (self.cause, resting()) {
            (Some(cause), _) => Some(describe_stall(cause)),
            (None, Some(_)) => Some("it responds again after a stall and is being monitored".to_owned()),
            (None, None) => None,
        }
    }
}

pub(super) fn describe_stall(cause: DiskError) -> String {
    match cause {
        DiskError::NoSpace => {
            "the file system or thin pool under it is full: writes hang until you free space there".to_owned()
        }
        DiskError::Hung => "it does not respond, I/O to it hangs; see the kernel log of its server".to_owned(),
        DiskError::Io | DiskError::Gone => cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::model::Device;

    use super::*;

    fn at(ms: u64) -> Nanos {
        Nanos(0).plus_ms(ms)
    }

    #[test]
    fn a_device_that_stalls_again_and_again_rests_longer_each_time() {
        let mut stalls = Stalls::default();
        let mut now = 1000;
        let mut rests = Vec::new();
        for _ in 0..7 {
            let hung = Some(DiskError::Hung);
            assert!(stalls.note(at(now), hung, false) && !stalls.note(at(now), hung, false));
            assert!(stalls.problem(at(now + 100_000)).is_some(), "for as long as it lasts");
            assert!(stalls.note(at(now), None, false));
            let since = now;
            while stalls.problem(at(now)).is_some() {
                now += 500;
            }
            rests.push((now - since) / 1000);
        }
        assert_eq!(rests, [2, 4, 8, 16, 32, 64, 64]);
        now += FORGOTTEN_MS;
        stalls.note(at(now), Some(DiskError::NoSpace), true);
        stalls.note(at(now), None, false);
        assert_eq!(stalls.problem(at(now + REST_MS)), None);
    }

    // What the metadata manager has recorded of devices that earlier releases failed for a stall.
    #[test]
    fn devices_that_were_failed_for_a_stall_are_known_by_their_errors() {
        for (cause, returns) in
            [(DiskError::NoSpace, true), (DiskError::Hung, true), (DiskError::Io, false), (DiskError::Gone, false)]
        {
            assert_eq!(Device::is_error_of_a_stall(&cause.to_string()), returns, "{cause}");
        }
    }
}
