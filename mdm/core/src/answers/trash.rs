//! The trash, as lists show it.

use mdm_api::command::VolumeUse;
use mdm_api::model::Volume;
use mdm_api::trash::{TrashView, Trashed};

use crate::observed::trash::use_of;
use crate::replicated::state::State;

/// `None` until all managers know the trash.
pub(super) fn views(state: &State, uses: &[VolumeUse]) -> Vec<TrashView> {
    let view = |(volume, trashed): (&Volume, &Trashed)| {
        let mut view = TrashView { id: volume.id, ..TrashView::default() };
        view.name.clone_from(&trashed.name);
        view.container_name = trashed.container_name().cloned();
        view.pool = volume.pool;
        view.project.clone_from(&volume.project);
        view.size_bytes = volume.size_bytes;
        view.own_bytes = use_of(uses, volume.id).own_bytes;
        view.data_bytes = use_of(uses, volume.id).data_bytes(volume.size_bytes);
        view.removed_s = trashed.removed_s;
        view.removed_by.clone_from(&trashed.removed_by);
        view.expires_s = trashed.removed_s.saturating_add(state.pools[&volume.pool].trash_keep_s());
        view
    };
    state.volumes.trash().map(view).collect()
}
