//! The open requests of a device's stripes: to its store, to other devices, to its reader and to the threads that encode.
//!
//! Each has a number. Its answer waits here until the task that has asked takes it. A task that ends closes its requests, so that their
//! answers are dropped.

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, PgId};
use sds_api::answer::StoreResult;
use sds_api::shards::ShardMessage;

use crate::image::Encoded;

/// The part of a device's stripes that has asked, and that goes on when the answer comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Holder,
    Member,
    /// The read with this number.
    Read(u64),
    /// The encoder, the filler or the sweeper of the group.
    Primary,
}

pub(crate) enum Reply {
    /// From the store, or from a read through shards.
    Store(StoreResult),
    Message(ShardMessage),
    Encoded(Encoded),
}

struct Open {
    owner: Owner,
    /// The device that was asked. `None` unless a message answers it.
    asked: Option<DeviceId>,
    reply: Option<Reply>,
}

#[derive(Default)]
pub(crate) struct Requests(BTreeMap<(PgId, u64), Open>);

impl Requests {
    pub(crate) fn open(&mut self, (pg, number): (PgId, u64), owner: Owner, asked: Option<DeviceId>) {
        self.0.insert((pg, number), Open { owner, asked, reply: None });
    }

    /// Keeps an answer, and names its owner. `None` if nobody waits for it.
    pub(crate) fn answer(&mut self, request: (PgId, u64), from: Option<DeviceId>, reply: Reply) -> Option<Owner> {
        let open = self.0.get_mut(&request).filter(|open| open.asked == from)?;
        open.reply = Some(reply);
        Some(open.owner)
    }

    pub(crate) fn is_answered(&self, request: (PgId, u64)) -> bool {
        self.0.get(&request).is_some_and(|open| open.reply.is_some())
    }

    /// Ends a request, and returns its answer if that has come.
    pub(crate) fn close(&mut self, request: (PgId, u64)) -> Option<Reply> {
        self.0.remove(&request)?.reply
    }

    /// Ends the requests of those owners in a group.
    pub(crate) fn close_all(&mut self, pg: PgId, has_ended: impl Fn(Owner) -> bool) {
        self.0.extract_if((pg, 0)..=(pg, u64::MAX), |_, open| has_ended(open.owner)).for_each(drop);
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = (PgId, Owner)> {
        self.0.iter().map(|((pg, _), open)| (*pg, open.owner))
    }
}

#[cfg(test)]
mod tests {
    use sds_api::answer::Answer;
    use sds_api::shards::ShardBody;

    use super::*;

    #[test]
    fn only_the_device_that_was_asked_can_answer() {
        let (mut requests, request) = (Requests::default(), (PgId::default(), 7));
        let message = || Reply::Message(ShardMessage::new(7, ShardBody::Done));
        requests.open(request, Owner::Primary, Some(DeviceId(1)));
        assert_eq!(requests.answer(request, Some(DeviceId(2)), message()), None);
        assert_eq!(requests.answer(request, None, Reply::Store(Ok(Answer::Done))), None);
        assert!(!requests.is_answered(request));
        assert_eq!(requests.answer(request, Some(DeviceId(1)), message()), Some(Owner::Primary));
        assert!(requests.close(request).is_some() && requests.owners().next().is_none());
    }

    #[test]
    fn the_answer_for_a_task_that_has_ended_is_dropped() {
        let (mut requests, pg) = (Requests::default(), PgId::default());
        let other = PgId { index: 1, ..pg };
        for (request, owner) in [((pg, 1), Owner::Primary), ((pg, 2), Owner::Holder), ((other, 3), Owner::Primary)] {
            requests.open(request, owner, None);
        }
        requests.close_all(pg, |owner| owner == Owner::Primary);
        assert_eq!(requests.answer((pg, 1), None, Reply::Store(Ok(Answer::Done))), None);
        assert!(requests.owners().eq([(pg, Owner::Holder), (other, Owner::Primary)]));
    }
}
