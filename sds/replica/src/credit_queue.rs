//! The place of a group in the queues for credit.
//!
//! A write needs credit in the account of each required member, and in its own device's. Where it finds too little, it joins the
//! account's queue, and younger writes must leave its need free. It joins no other queue, so a member that has stalled does not
//! hold up the groups of other members.
//!
//! Always true: a write keeps its place in a member's queue until it is ordered, so two busy members cannot starve it in turns. It
//! leaves its own device's queue as soon as there is room: all groups of the device use that account.

use mdm_api::ids::DeviceId;
use sds_api::peer::CreditGrant;

use crate::Context;
use crate::credits::{CreditCheck, Ticket, Waiter};
use crate::leader::Members;
use crate::primary::Work;
use crate::replica::{Cx, Replica};

/// The wait of a group's first ready write.
#[derive(Debug)]
pub(crate) struct CreditWait {
    ticket: Ticket,
    /// The devices in whose queues it is.
    queues: Members,
}

impl Replica {
    fn paying_devices(&self) -> impl Iterator<Item = DeviceId> {
        self.required_others().map(|(device, _)| *device).chain([self.me.device])
    }

    /// I24: accepted means that there is room on all in-sync replicas. The needs of older tickets count as taken.
    pub(crate) fn check_credit(&self, context: &Context, needed: CreditGrant, ticket: Ticket) -> CreditCheck {
        let check = |member| context.credits.check_in_turn(self.me.device, member, needed, ticket);
        self.paying_devices().map(check).fold(CreditCheck::Enough, CreditCheck::max)
    }

    /// True if the journals of all in-sync replicas have room for so many more bytes.
    pub(crate) fn has_journal_credit(&self, context: &Context, bytes: u64) -> bool {
        self.paying_devices().all(|member| context.credits.journal_left(self.me.device, member) >= bytes)
    }

    fn ticket(&self) -> Ticket {
        let wait = self.leader.as_ref().and_then(|leader| leader.credit_wait.as_ref());
        wait.map_or(Ticket::LAST, |wait| wait.ticket)
    }

    /// Checks the credit for the first ready write. If it has to wait, it is put into the queues.
    pub(crate) fn claim_credit(&mut self, cx: &mut Cx<'_>, needed: CreditGrant) -> CreditCheck {
        let check = self.check_credit(cx.context, needed, self.ticket());
        if check != CreditCheck::Wait {
            return check;
        }
        let (own, pg, credits) = (self.me.device, self.me.pg, &mut cx.context.credits);
        let paying: Members = self.paying_devices().collect();
        let new = || Box::new(CreditWait { ticket: credits.new_ticket(), queues: Members::new() });
        let CreditWait { ticket, queues } = &mut **self.lead().credit_wait.get_or_insert_with(new);
        let before = std::mem::take(queues);
        for member in paying {
            let is_short = credits.check_in_turn(own, member, needed, *ticket) == CreditCheck::Wait;
            if is_short || member != own && before.contains(&member) {
                credits.enqueue(own, member, Waiter { ticket: *ticket, pg, needed, is_short });
                queues.push(member);
            }
        }
        for member in before.into_iter().filter(|member| !queues.contains(member)) {
            credits.dequeue(own, member, *ticket);
        }
        check
    }

    /// Leaves all queues.
    pub(crate) fn end_credit_wait(&mut self, cx: &mut Cx<'_>) {
        let Some(wait) = self.lead().credit_wait.take() else { return };
        for member in wait.queues {
            cx.context.credits.dequeue(self.me.device, member, wait.ticket);
        }
    }

    /// True if a write waits for credit that is there. After the server has delivered its wake-ups, that is a fault.
    pub fn has_missed_credit(&self, context: &Context) -> bool {
        let Some(leader) = self.leader.as_ref().filter(|leader| leader.credit_wait.is_some()) else { return false };
        let Some(request) = leader.ready.front().and_then(|id| leader.requests.get(id)) else { return false };
        let Work::Change(change) = &request.work else { return false };
        let needed = context.credits.charge(request.layer, change.credit_needed(request.blocks));
        self.check_credit(context, needed, self.ticket()) == CreditCheck::Enough
    }
}
