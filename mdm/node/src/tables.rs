//! Commands that wait while the leader makes the first table of a large pool: see [`mdm_core::first_table`].

use std::collections::BTreeMap;

use mdm_api::command::AdminCommand;
use mdm_api::ids::StoragePoolId;
use mdm_core::Command;
use mdm_core::first_table::{FirstTable, awaited_by};

use crate::event::{Clock, RequestKey};
use crate::node::Node;
use crate::proposals::Purpose;

/// A table, and the requests that wait for it with their ids. Each connection limits its requests.
type Making = (FirstTable, Vec<(RequestKey, u128, AdminCommand)>);

#[derive(Default)]
pub(crate) struct Tables(BTreeMap<StoragePoolId, Making>);

impl Tables {
    /// The leadership has changed: these callers must ask again.
    pub(crate) fn take_all(&mut self) -> Vec<RequestKey> {
        std::mem::take(&mut self.0).into_values().flat_map(|(_, waiting)| waiting).map(|(key, ..)| key).collect()
    }
}

impl Node {
    /// Proposes a command that was admitted, now or when its pool has its groups.
    pub(crate) fn propose_admitted(&mut self, clock: Clock, key: RequestKey, request_id: u128, command: AdminCommand) {
        if let Some(pool) = awaited_by(&self.state, &command) {
            let making =
                self.tables.0.remove(&pool).or_else(|| Some((FirstTable::begin(&self.state, pool)?, Vec::new())));
            if let Some((table, mut waiting)) = making {
                waiting.push((key, request_id, command));
                self.tables.0.insert(pool, (table, waiting));
                return;
            }
        }
        self.propose(clock, request_id, Command::Admin(command), Purpose::Request(key));
    }

    /// The next part of one table. If it has none, the commands that wait for it are proposed.
    pub(crate) fn next_table_part(&mut self, clock: Clock) -> Option<Command> {
        let mut making = self.tables.0.first_entry()?;
        let part = making.get_mut().0.next_part(&self.state);
        if part.is_none() {
            for (key, request_id, command) in making.remove().1 {
                // The audit needs the caller. One that has left asks again.
                if self.connections.get(key.connection).is_some() {
                    self.propose(clock, request_id, Command::Admin(command), Purpose::Request(key));
                }
            }
        }
        part
    }
}
