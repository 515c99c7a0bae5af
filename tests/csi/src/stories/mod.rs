//! What is tried, and what must come of it. Each story begins without volumes and must leave nothing behind.

mod failures;
mod handovers;
mod kubelet;
mod outside;
mod refusals;
pub mod shares;
mod sources;
mod usual;

use crate::site::Site;

macro_rules! stories {
    ($($module:ident::$name:ident,)*) => {
        /// All of them, in order, with their names.
        pub const ALL: &[(&str, fn(&Site) -> anyhow::Result<()>)] = &[$((stringify!($name), $module::$name)),*];
    };
}

stories! {
    usual::repeated_and_simultaneous_calls_take_effect_once,
    usual::volumes_grow_and_change_their_limits_while_in_use,
    usual::access_modes_decide_who_else_may_use_a_volume,
    usual::lists_come_in_pages_and_show_nodes_and_claims,
    usual::many_volumes_move_and_leave_nothing,
    sources::a_snapshot_is_restored_into_a_larger_volume,
    sources::a_read_only_claim_from_a_snapshot_has_all_synced_files,
    sources::a_group_snapshot_is_one_moment,
    sources::existing_volumes_and_restored_backups_can_be_used,
    refusals::wrong_requests_get_their_code_and_leave_nothing,
    refusals::a_busy_or_damaged_volume_says_what_to_do,
    refusals::calls_wait_for_the_managers_and_the_data_client,
    failures::a_driver_that_is_killed_at_any_step_loses_and_leaves_nothing,
    failures::no_write_of_a_cut_off_node_arrives_after_the_move,
    failures::a_volume_returns_to_a_node_that_missed_its_move,
    failures::a_refused_unstage_loses_no_write,
    failures::a_raw_target_never_leads_to_another_volume,
    failures::a_shutdown_keeps_the_cached_writes_of_a_pod_that_still_runs,
    failures::the_state_directory_may_have_a_second_path,
    failures::a_node_that_restarts_stages_its_volumes_again,
    kubelet::a_container_with_the_hosts_files_does_not_keep_a_volume_on_its_node,
    kubelet::a_new_pod_starts_after_its_node_lost_the_mapping_but_not_after_unstaging,
    kubelet::a_file_system_that_shut_down_is_reported_and_mounted_again,
    kubelet::a_claim_can_be_corrected_and_changed_while_it_is_in_use,
    kubelet::a_snapshot_is_restored_by_its_class_although_the_volume_left_that_pool,
    kubelet::a_driver_with_a_wrong_password_is_not_ready,
    shares::a_share_serves_only_its_users_and_outlasts_its_owner,
    shares::an_idle_share_writes_nothing_and_keeps_its_locks,
    shares::a_share_finishes_a_slow_format_after_its_user_has_given_up,
    handovers::no_rename_fails_in_a_planned_handover_or_a_restart_of_the_owner,
    handovers::a_full_share_keeps_the_locks_of_a_new_user_and_lost_locks_are_an_alert,
    handovers::the_reason_why_ganesha_does_not_start_is_in_the_alert,
    outside::csi_sanity_passes_where_it_is_installed,
}
