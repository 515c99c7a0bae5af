//! Questions to other devices, and their answers. A question fails if its link changes, or after a long time.

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_api::shards::{ShardBody, ShardMessage};

use crate::cx::{GroupCx, Link};
use crate::limits::ANSWER_MS;
use crate::requests::Reply;

struct Call<T> {
    about: T,
    device: DeviceId,
    link: Option<Link>,
    ask: u64,
    sent_at: Nanos,
}

impl<T> Call<T> {
    fn is_over(&self, cx: &GroupCx<'_, '_>) -> bool {
        let is_cut_off = || self.link.is_none() || cx.server().link(self.device) != self.link;
        cx.is_answered(self.ask) || cx.now().ms_since(self.sent_at) >= ANSWER_MS || is_cut_off()
    }

    fn end(self, cx: &mut GroupCx<'_, '_>) -> Answer<T> {
        let answer = match cx.close(self.ask) {
            Some(Reply::Message(answer)) if answer.body != ShardBody::Refused => Some(answer),
            _ => None,
        };
        (self.about, self.device, answer)
    }
}

/// What a question was about, who was asked, and the answer unless it was refused or has failed.
pub(crate) type Answer<T> = (T, DeviceId, Option<ShardMessage>);

/// Questions that are open, or whose answers were not taken yet.
pub(crate) struct Calls<T>(Vec<Call<T>>);

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Calls<T> {
    pub(crate) fn ask(&mut self, cx: &mut GroupCx<'_, '_>, about: T, device: DeviceId, body: ShardBody) {
        self.send(cx, about, device, ShardMessage::new(0, body));
    }

    /// The same for a message with pages. It gets its number here.
    pub(crate) fn send(&mut self, cx: &mut GroupCx<'_, '_>, about: T, device: DeviceId, mut message: ShardMessage) {
        let (link, ask) = (cx.server().link(device), cx.open(Some(device)));
        message.ask = ask;
        if link.is_some() {
            cx.send(device, message);
        }
        self.0.push(Call { about, device, link, ask, sent_at: cx.now() });
    }

    /// All answers, once no question is open.
    pub(crate) fn take_all(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Vec<Answer<T>>> {
        let is_over = self.0.iter().all(|call| call.is_over(cx));
        is_over.then(|| self.0.drain(..).map(|call| call.end(cx)).collect())
    }

    /// The answers of the questions that are over.
    pub(crate) fn take_ended(&mut self, cx: &mut GroupCx<'_, '_>) -> Vec<Answer<T>> {
        let ended = Vec::from_iter(self.0.extract_if(.., |call| call.is_over(cx)));
        ended.into_iter().map(|call| call.end(cx)).collect()
    }

    /// Nobody waits for the open questions any more.
    pub(crate) fn close(self, cx: &mut GroupCx<'_, '_>) {
        self.0.into_iter().for_each(|call| _ = cx.close(call.ask));
    }

    /// What the open questions are about, who was asked, and when.
    pub(crate) fn open(&self) -> impl Iterator<Item = (&T, DeviceId, Nanos)> {
        self.0.iter().map(|call| (&call.about, call.device, call.sent_at))
    }
}

/// True if the holder has carried out its order.
pub(crate) fn is_done<T>((.., answer): &Answer<T>) -> bool {
    answer.as_ref().is_some_and(|answer| answer.body == ShardBody::Done)
}
