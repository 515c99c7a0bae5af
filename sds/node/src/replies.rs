//! Answers of replicas on their way to clients.

use mdm_api::ids::{DeviceId, PgId};
use sds_api::client::{ClientAnswer, ClientError, ClientReply};
use sds_replica::ClientRef;

use crate::action::Action;
use crate::devices::Stage;
use crate::node::Node;
use crate::report::OperationKind;

impl Node {
    /// A replica has answered.
    pub(crate) fn reply(
        &mut self,
        client: ClientRef,
        result: Result<ClientAnswer, ClientError>,
        out: &mut Vec<Action>,
    ) {
        let Some(request) = self.clients.ended(client.connection, client.tag) else { return };
        // Such a list takes several steps, and holds only for the layers that the volumes had at its start.
        let is_stale =
            matches!(result, Ok(ClientAnswer::Changed { .. })) && self.has_tree_changed(request.volume, request.since);
        let result = if is_stale { Err(ClientError::Retry) } else { result };
        match &result {
            Ok(_) => {
                let took_ns = self.now.0.saturating_sub(request.since.0);
                self.counters.served(request.kind, request.bytes, took_ns);
                if request.kind == OperationKind::Zero {
                    self.note_trim(request.volume);
                }
                self.counters.secondary_reads += u64::from(request.is_at_secondary);
                if matches!(request.kind, OperationKind::Read | OperationKind::Write)
                    && let Some(Stage::Open(open)) = self.devices.get_mut(&request.device).map(|slot| &mut slot.stage)
                {
                    open.latency.count(took_ns / 1000);
                    match request.kind {
                        OperationKind::Read => self.latencies.count_read(request.volume, took_ns),
                        _ => self.latencies.count_write(request.volume, took_ns, open.store.last_append_ns),
                    }
                }
            }
            Err(error) => {
                self.counters.refused(error);
                if *error == ClientError::NoSpace {
                    self.note_lack_of_space();
                }
            }
        }
        out.push(Action::Reply { connection: client.connection, reply: ClientReply { tag: client.tag, result } });
    }

    /// A replica is gone: tells the clients that waited for it to retry.
    pub(crate) fn abandon_requests(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        for (connection, tag) in self.clients.held_by(pg, device) {
            self.reply(ClientRef { connection, tag }, Err(ClientError::Retry), out);
        }
    }
}
