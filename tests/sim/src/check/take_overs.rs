//! The rules by which NVMe targets take volumes over. A breach loses a write only now and then, so they are checked directly.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::AttachGeneration;
use mdm_api::ids::{SdcId, VolumeId};
use sdc_client::io::IoRequest;

use super::Watch;
use crate::clock::Time;

/// A write, by its volume, its offset and its first bytes. These hold a value that no other write has.
type WriteKey = (VolumeId, u64, [u8; 8]);

#[derive(Debug, Default)]
pub(super) struct TakeOvers {
    sessions: BTreeSet<(VolumeId, SdcId, AttachGeneration)>,
    /// When the session of each opener began.
    opened_at: BTreeMap<u64, Time>,
    given_up_at: BTreeMap<WriteKey, Time>,
}

fn key_of(volume: VolumeId, request: &IoRequest) -> Option<WriteKey> {
    let IoRequest::Write { offset, data } = request else { return None };
    Some((volume, *offset, *data.first_chunk()?))
}

impl Watch {
    /// A target has a session for a host. It is the only one of its generation (I16), and all older ones are fenced (I35).
    pub fn target_opened(
        &mut self,
        now: Time,
        (volume, host): (VolumeId, SdcId),
        generation: AttachGeneration,
        opener: u64,
    ) {
        if !self.take_overs.sessions.insert((volume, host, generation)) {
            self.fail(now, format!("I16: volume {volume} has a second session under {generation:?}"));
        }
        self.take_overs.opened_at.insert(opener, now);
        let fenced = self.fenced.entry((volume, host)).or_insert(generation);
        *fenced = generation.max(*fenced);
    }

    /// An NVMe host no longer waits for this copy of a request.
    pub fn host_gave_up(&mut self, now: Time, volume: VolumeId, request: &IoRequest) {
        self.take_overs.given_up_at.extend(key_of(volume, request).map(|key| (key, now)));
    }

    /// I30: a session that began after the host gave a write up does not get that write.
    pub fn target_submits(&mut self, now: Time, volume: VolumeId, opener: u64, request: &IoRequest) {
        let given_up_at = key_of(volume, request).and_then(|key| self.take_overs.given_up_at.get(&key));
        if given_up_at.zip(self.take_overs.opened_at.get(&opener)).is_some_and(|(given_up, opened)| given_up < opened) {
            self.fail(now, format!("I30: a new session of volume {volume} gets a write that its host had given up"));
        }
    }
}
