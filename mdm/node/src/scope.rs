//! Requests of accounts that are limited to a project. [`mdm_core::projects`] has the rules.

use mdm_api::command::SystemView;
use mdm_api::epoch::Nanos;
use mdm_api::error::CommandError;
use mdm_api::model::Volume;
use mdm_core::projects;

use crate::connections::Connection;
use crate::event::RequestKey;
use crate::node::Node;
use crate::session::Who;

impl Node {
    /// The project that the connection's account is limited to now.
    pub(crate) fn present_scope(&self, connection: &Connection) -> Option<&str> {
        match connection.session.as_ref()?.who {
            Who::Account(user) => self.state.project_of(user),
            Who::Person(_) => None,
        }
    }

    /// Keeps the scope for a request that was let in. The account may be gone by the time it is carried out.
    pub(crate) fn note_scope(&mut self, key: RequestKey) {
        let scope = self.connections.get(key.connection).and_then(|caller| self.present_scope(caller));
        let scope = scope.map(str::to_owned);
        if let Some(caller) = self.connections.get_mut(key.connection) {
            caller.scope = scope;
        }
    }

    /// The scope of a request that is under way.
    pub(crate) fn scope(&self, key: RequestKey) -> Option<&str> {
        self.connections.get(key.connection)?.scope.as_deref()
    }

    /// The system as this caller may see it, with those of the volumes.
    pub(crate) fn view_for(
        &self,
        now: Nanos,
        key: RequestKey,
        volumes: Option<Vec<Volume>>,
    ) -> Result<SystemView, CommandError> {
        let view = self.view_with(now, volumes)?;
        Ok(match self.scope(key) {
            Some(project) => projects::restrict(&self.state, project, view),
            None => view,
        })
    }
}
