//! Answers that list all volumes. Copying tens of thousands takes too long for one step, so they are copied in slices.
//!
//! Always true: an answer shows one revision. Volumes that change between two slices are copied again at the end.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use mdm_api::command::QueryAnswer;
use mdm_api::control::Response;
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::model::Volume;
use mdm_core::State;
use mdm_core::view::volumes_since;

use crate::action::Action;
use crate::event::RequestKey;
use crate::node::Node;

/// Volumes that one step copies.
const SLICE: usize = 2048;

/// The query that waits for the list.
#[derive(Clone, Copy)]
pub(crate) enum ListQuery {
    System,
    SystemSince,
}

/// The requests that wait, in order. The list is for the first one.
#[derive(Default)]
pub(crate) struct Listings {
    waiting: VecDeque<(RequestKey, ListQuery)>,
    list: VolumeList,
}

#[derive(Default)]
struct VolumeList {
    /// In the order of their ids.
    volumes: Vec<Volume>,
    /// The revision of the first slice.
    began: Option<Revision>,
}

impl VolumeList {
    /// Copies a slice, and returns the whole list if that was the last one.
    fn advance(&mut self, state: &State) -> Option<Vec<Volume>> {
        let began = *self.began.get_or_insert(state.revision());
        let after = self.volumes.last().map_or(Unbounded, |last| Excluded(last.id));
        let mut rest = state.volumes().range((after, Unbounded)).map(|(_, volume)| volume);
        self.volumes.reserve(state.volumes().len().saturating_sub(self.volumes.len()));
        self.volumes.extend(rest.by_ref().take(SLICE).cloned());
        if rest.next().is_some() {
            return None;
        }
        let mut volumes = std::mem::take(self).volumes;
        if began == state.revision() {
            return Some(volumes);
        }
        // Without the changes, it starts over.
        let (changed, removed) = volumes_since(state, began)?;
        for volume in changed {
            match volumes.binary_search_by_key(&volume.id, |own| own.id) {
                Ok(place) => volumes[place] = volume,
                Err(place) => volumes.insert(place, volume),
            }
        }
        let removed = BTreeSet::from_iter(removed);
        volumes.retain(|volume| !removed.contains(&volume.id));
        Some(volumes)
    }
}

impl Node {
    /// True if [`crate::Event::Continue`] has work to do.
    pub fn has_unfinished_work(&self) -> bool {
        !self.listings.waiting.is_empty()
    }

    /// Answers at once if there are few volumes.
    pub(crate) fn list_volumes(&mut self, now: Nanos, key: RequestKey, query: ListQuery, out: &mut Vec<Action>) {
        self.listings.waiting.push_back((key, query));
        if self.listings.waiting.len() == 1 {
            self.advance_listings(now, out);
        }
    }

    pub(crate) fn advance_listings(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if !self.leads_current() {
            std::mem::take(&mut self.listings).waiting.into_iter().for_each(|(key, _)| self.redirect(key, out));
        }
        let Some(&(key, query)) = self.listings.waiting.front() else { return };
        if self.connections.get(key.connection).is_none() {
            self.listings.list = VolumeList::default();
        } else {
            let Some(volumes) = self.listings.list.advance(&self.state) else { return };
            let answer = self.view_for(now, key, Some(volumes)).map(Box::new).map(|view| match query {
                ListQuery::System => QueryAnswer::System(view),
                ListQuery::SystemSince => QueryAnswer::SystemSince { view, from: Revision(0), removed: Vec::new() },
            });
            self.answer(key, answer.map(|answer| Box::new(Response::Query(answer))), out);
        }
        self.listings.waiting.pop_front();
    }
}
