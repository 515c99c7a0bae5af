//! How cuts give way in a pool that fills up. The leader decides when: see `planning::replication`.

use mdm_api::command::CommandResult;
use mdm_api::error::CommandError;
use mdm_api::ids::GroupId;
use mdm_api::replication::{CutId, Group, Space};

use crate::replicated::apply::done;
use crate::replicated::replication::lacks_space;
use crate::replicated::replication::plan::partly_landed;
use crate::replicated::state::State;

impl State {
    pub(in crate::replicated::apply) fn set_group_space(
        &mut self,
        id: GroupId,
        space: Space,
        at_s: u64,
    ) -> CommandResult {
        self.edit_group(id, |state, group| {
            group.extra.space = space;
            group.extra.space_s = at_s;
            if lacks_space(group) {
                state.end_transfer(group);
            }
        });
        done()
    }

    /// Has no effect on a cut that has arrived meanwhile.
    pub(in crate::replicated::apply) fn give_up_cut(&mut self, id: GroupId, cut: CutId, at_s: u64) -> CommandResult {
        self.edit_group(id, |state, group| {
            if group.pending != Some(cut) {
                return;
            }
            state.give_up_pending(group, at_s);
            if group.extra.space >= Space::Short {
                group.extra.space_s = at_s;
            }
        });
        done()
    }

    /// The volumes have newer data than the cut. What a failover has kept stays (I47).
    pub(in crate::replicated::apply) fn release_cut(&mut self, id: GroupId, cut: CutId, at_s: u64) -> CommandResult {
        self.edit_group(id, |state, group| {
            if !group.role.is_open() || group.cut(cut).is_none_or(|cut| cut.is_kept) {
                return;
            }
            state.give_up_pending(group, at_s);
            state.drop_cut(group, cut, at_s);
            group.common.take_if(|common| *common == cut);
            group.extra.space_s = at_s;
        });
        done()
    }

    /// The replicas go back to their newest cut, which frees what they have received since.
    pub(super) fn discard_landing(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        group.landing = None;
        for (place, (key, cut)) in Vec::from_iter(partly_landed(group)).into_iter().enumerate() {
            self.restore_member(group, key, cut, place, at_s)?;
        }
        Ok(())
    }
}
