//! What servers say about shards (I59, I60). These rules back each other up, so breaking one of them rarely loses data.
//!
//! Messages between two devices of one server do not leave it, and are not seen here.

use std::collections::BTreeMap;

use mdm_api::coding::PositionId;
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::epoch::Epoch;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::peer::{PeerBody, PeerFrame, PeerMessage};
use sds_api::shards::{HolderRequest, ShardBody};
use sds_node::{Action, Node as DataNode};
use sds_replica::Role;

use crate::clock::Time;

#[derive(Debug, Default)]
pub struct ShardOrders {
    /// The number of each device's checkpoints, and when the last one ended.
    checkpoints: BTreeMap<DeviceId, (u64, Time)>,
    /// When a device was asked for its names, by the asker, that device and the number of the question.
    questions: BTreeMap<(DeviceId, DeviceId, u64), Time>,
    /// The newest configuration under which a device was asked to list its shards.
    listed: BTreeMap<(PgId, PositionId, DeviceId), Epoch>,
}

impl ShardOrders {
    /// Checks the actions of a server's last step.
    pub fn check(&mut self, now: Time, server: &DataNode, actions: &[Action]) -> Result<(), String> {
        if server.stripes().next().is_none() {
            return Ok(());
        }
        for (device, store) in server.open_stores() {
            let (count, known) = (store.counters().checkpoints, self.checkpoints.entry(device).or_default());
            if known.0 != count {
                *known = (count, now);
            }
        }
        actions.iter().try_for_each(|action| match action {
            Action::SendPeer { frame: PeerFrame::Replica(message), .. } => self.check_message(now, server, message),
            Action::Command { command, .. } => {
                command.pg_changes().iter().try_for_each(|change| self.check_proposal(server, change))
            }
            _ => Ok(()),
        })
    }

    fn check_message(&mut self, now: Time, server: &DataNode, message: &PeerMessage) -> Result<(), String> {
        let PeerMessage { pg, term, from, to, body: PeerBody::Shards(message), .. } = message else { return Ok(()) };
        match &message.body {
            ShardBody::Order { position, epoch, request } => {
                let replica = server.replica(*pg, *from).filter(|own| own.config().is_some_and(|it| it.term == *term));
                if replica.is_some_and(|own| matches!(own.role(), Role::Activating(_))) {
                    return Err(format!("I60: {from} gives orders to the holders of {pg} before it serves"));
                }
                if matches!(request, HolderRequest::List { .. }) {
                    let listed = self.listed.entry((*pg, *position, *to)).or_default();
                    *listed = (*listed).max(*epoch);
                }
            }
            ShardBody::AskNames { .. } => _ = self.questions.insert((*from, *to, message.ask), now),
            ShardBody::Names { .. } => {
                let asked_at = self.questions.remove(&(*to, *from, message.ask));
                if self.checkpoints.get(from).zip(asked_at).is_some_and(|((_, last), asked_at)| *last < asked_at) {
                    return Err(format!("I60: {from} says which stripes of {pg} it names before its next checkpoint"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_proposal(&self, server: &DataNode, change: &PgChange) -> Result<(), String> {
        let (pg, PgChangeKind::ShardsComplete(id, device)) = (change.pg, change.kind) else { return Ok(()) };
        let is_local = server.open_stores().any(|(own, _)| own == device);
        let config = server.map().pg(pg).filter(|config| config.epoch == change.epoch && !is_local);
        let since = config.and_then(|config| config.position(id)).map(|position| position.since);
        if self.listed.get(&(pg, id, device)).copied() < since {
            return Err(format!(
                "I59: {device} is called complete at {id} of {pg}, but was not listed since its change"
            ));
        }
        Ok(())
    }
}
