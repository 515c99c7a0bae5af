//! Reports to the leader, and starts and stops the tasks that its answers call for.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use mdm_api::control::{Request, Response};
use mdm_api::ids::PeerId;
use mdm_api::replication::{Briefing, TransferId};
use mdm_client::outage::OnceAMinute;
use replicator_core::relay::{REPORT_MS, RelayAction};
use tokio::task::{AbortHandle, spawn_local};

use crate::state::State;
use crate::{news, transfer};

#[derive(Default)]
struct Tasks {
    transfers: BTreeMap<TransferId, AbortHandle>,
    /// One for each address of each peer.
    couriers: BTreeMap<(PeerId, String), AbortHandle>,
}

/// Never returns.
pub(crate) async fn follow(state: &Rc<State>) {
    let mut tasks = Tasks::default();
    loop {
        let progress = state.receiving.borrow().iter().map(|(id, receiver)| (*id, receiver.progress())).collect();
        let report = state.relay.borrow().report(state.now(), progress);
        match state.host.link.ask_once(Request::Replicator(report)).await {
            Ok(Response::Briefing(briefing)) => tasks.follow(state, briefing),
            answer => {
                static UNANSWERED: OnceAMinute = OnceAMinute::new();
                if UNANSWERED.is_due() {
                    tracing::warn!(error = ?answer.err(), "the leading metadata manager gives no work; this is logged at most once a minute");
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(REPORT_MS)) => {}
            () = state.hurry.notified() => {}
        }
    }
}

impl Tasks {
    fn follow(&mut self, state: &Rc<State>, briefing: Briefing) {
        let actions = state.relay.borrow_mut().brief(state.now(), briefing);
        let relay = state.relay.borrow();
        for action in actions {
            match action {
                RelayAction::Start(own) => {
                    let id = own.id;
                    self.transfers.insert(
                        id,
                        spawn_local(transfer::run(state.clone(), own, relay.briefing().revision)).abort_handle(),
                    );
                }
                RelayAction::Stop(id) => {
                    self.transfers.remove(&id).iter().for_each(AbortHandle::abort);
                    transfer::forget(state, id);
                }
            }
        }
        let peers = relay.briefing().peers.iter().map(|own| &own.peer);
        let wanted =
            BTreeSet::from_iter(peers.flat_map(|peer| peer.addresses.iter().map(|address| (peer.id, address.clone()))));
        self.couriers.extract_if(.., |key, _| !wanted.contains(key)).for_each(|(_, courier)| courier.abort());
        for (peer, address) in wanted {
            let start = || spawn_local(news::deliver(state.clone(), peer, address.clone())).abort_handle();
            self.couriers.entry((peer, address.clone())).or_insert_with(start);
        }
        state.metrics.transfers.set(self.transfers.len() as i64);
        state.changes.send_replace(());
    }
}
