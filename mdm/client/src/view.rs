//! A cached view of the system, updated incrementally: only volumes that have changed are sent again.
//!
//! Always true: the volumes are those of one revision, whole, whichever order answers come in.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mdm_api::command::{Query, QueryAnswer, SystemView};
use mdm_api::control::{Request, Response};
use mdm_api::epoch::Revision;
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;

use super::leader::ClientError;

/// The most projects whose views are kept at once.
const SCOPES_MAX: usize = 16;

/// The cached view, shared by all callers. Callers with different projects never get each other's volumes.
#[derive(Default)]
pub struct SystemCache(Mutex<Scopes>);

#[derive(Default)]
struct Scopes {
    views: BTreeMap<Option<String>, Seen>,
    /// The scope of the last answer.
    last: Option<String>,
}

impl Scopes {
    fn seen(&mut self, scope: &Option<String>) -> &mut Seen {
        if self.views.len() > SCOPES_MAX && !self.views.contains_key(scope) {
            self.views.retain(|scope, _| scope.is_none());
        }
        self.views.entry(scope.clone()).or_default()
    }
}

impl SystemCache {
    fn lock(&self) -> MutexGuard<'_, Scopes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was seen last.
    pub fn last(&self) -> Option<Arc<SystemView>> {
        let scope = self.lock().last.clone();
        self.last_of(&scope)
    }

    /// What was seen last by a caller with this project, or without one.
    pub fn last_of(&self, scope: &Option<String>) -> Option<Arc<SystemView>> {
        self.lock().views.get(scope)?.0.clone()
    }

    /// The system as it is now, by asking for what has changed.
    pub async fn fetch<F>(&self, ask: impl Fn(Request) -> F) -> Result<Arc<SystemView>, ClientError>
    where
        F: Future<Output = Result<Response, ClientError>>,
    {
        let mut scope = self.lock().last.clone();
        // The first answer tells the caller's scope. Falls back to a full fetch if the delta does not fit its cached view.
        for is_full in [false, false, true] {
            let from = if is_full { Revision(0) } else { self.lock().seen(&scope).revision() };
            match ask(Request::Query(Query::SystemSince(from))).await? {
                Response::Query(QueryAnswer::SystemSince { view, from, removed }) => {
                    scope.clone_from(&view.scope);
                    let mut scopes = self.lock();
                    if let Some(view) = scopes.seen(&scope).merge(*view, from, &removed) {
                        scopes.last = scope;
                        return Ok(view);
                    }
                }
                other => return Err(ClientError::Unavailable(format!("unexpected answer: {other:?}"))),
            }
        }
        Err(ClientError::Unavailable("received an incomplete view of the system".to_owned()))
    }
}

#[derive(Default)]
struct Seen(Option<Arc<SystemView>>);

impl Seen {
    /// Up to where the volumes are known; 0: not at all.
    fn revision(&self) -> Revision {
        self.0.as_ref().map_or(Revision(0), |view| view.revision)
    }

    /// Takes in an answer, in which volumes are those that changed after `from` (0: all of them) and `removed` went.
    /// `None` if it cannot be put together with what was seen, so that all has to be asked for.
    fn merge(&mut self, mut answer: SystemView, from: Revision, removed: &[VolumeId]) -> Option<Arc<SystemView>> {
        if from > Revision(0) {
            let fits = |before: &&Arc<SystemView>| before.system.id == answer.system.id && before.revision >= from;
            self.0.as_ref().filter(fits)?;
            let before = self.0.take()?;
            let known = before.revision;
            let volumes = Arc::try_unwrap(before).map_or_else(|shared| shared.volumes.clone(), |own| own.volumes);
            // An answer that was overtaken by a later one says nothing new of volumes.
            answer.volumes = if known < answer.revision { put(volumes, answer.volumes, removed) } else { volumes };
            answer.revision = answer.revision.max(known);
        }
        let view = Arc::new(answer);
        self.0 = Some(view.clone());
        Some(view)
    }
}

/// Volumes, in the order of their ids, with changed ones in the place of what they were and without removed ones.
fn put(mut volumes: Vec<Volume>, changed: Vec<Volume>, removed: &[VolumeId]) -> Vec<Volume> {
    if changed.is_empty() && removed.is_empty() {
        return volumes;
    }
    let old: BTreeSet<VolumeId> = changed.iter().map(|volume| volume.id).chain(removed.iter().copied()).collect();
    volumes.retain(|volume| !old.contains(&volume.id));
    volumes.extend(changed);
    volumes.sort_by_key(|volume| volume.id);
    volumes
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::SnapSeq;
    use mdm_api::ids::{StoragePoolId, VtreeId};

    use super::*;

    fn volume(id: u64, name: &str) -> Volume {
        Volume {
            id: VolumeId(id),
            name: name.to_owned(),
            pool: StoragePoolId(1),
            vtree: VtreeId(id),
            size_bytes: 1 << 20,
            snap_seq: SnapSeq(0),
            ancestors: Vec::new(),
            origin: None,
            cut: None,
            created_s: 0,
            removing: false,
            is_limited: false,
            last_snapshot: 0,
            job: None,
            project: None,
            labels: std::collections::BTreeMap::new(),
            content_root: None,
            replica: None,
            is_thick: false,
            first_group: None,
            extra: Default::default(),
        }
    }

    #[test]
    fn changes_are_put_in_their_places() {
        let before = vec![volume(1, "a"), volume(2, "b"), volume(4, "d")];
        let after = put(before, vec![volume(3, "c"), volume(4, "new")], &[VolumeId(1), VolumeId(9)]);
        let names: Vec<&str> = after.iter().map(|volume| volume.name.as_str()).collect();
        assert_eq!(names, ["b", "c", "new"]);
    }
}
