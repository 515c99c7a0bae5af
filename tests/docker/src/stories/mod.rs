//! What is tried, and what must come of it.
//!
//! Each story begins with nothing mapped and must leave nothing behind: no mount, no device, no record, no mapping.

mod backups;
mod checklist;
mod crash;
mod database;
mod debian13;
mod engine;
mod hostile;
mod hosts;
mod images;
mod import;
mod installed;
mod killed_at_random;
mod last_release;
mod managed;
mod many;
mod podman;
mod rollback;
mod swarm;
mod tls;
mod two_sites;
mod usage;
mod usage_cost;
mod walk;

use std::time::Duration;

use crate::site::{Plan, Site};

/// Which runs tell a story.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// Every run.
    Short,
    /// A suite of CI's pool.
    Pool,
    Long,
}

pub struct Story {
    /// Its name, a promise.
    pub name: &'static str,
    pub group: Group,
    pub tell: fn(&mut Site) -> anyhow::Result<()>,
}

const fn short(name: &'static str, tell: fn(&mut Site) -> anyhow::Result<()>) -> Story {
    Story { name, group: Group::Short, tell }
}

const fn pool(name: &'static str, tell: fn(&mut Site) -> anyhow::Result<()>) -> Story {
    Story { name, group: Group::Pool, tell }
}

const fn long(name: &'static str, tell: fn(&mut Site) -> anyhow::Result<()>) -> Story {
    Story { name, group: Group::Long, tell }
}

/// All of them, in order.
pub const ALL: &[Story] = &[
    short("data_outlives_its_container", walk::data_outlives_its_container),
    short("options_are_checked_and_kept", walk::options_are_checked_and_kept),
    short("a_volume_begins_as_another_one", walk::a_volume_begins_with_the_content_of_another_one),
    short("every_mount_is_counted_by_its_id", walk::every_mount_is_counted_by_its_id),
    short("anonymous_volumes_come_and_go", walk::anonymous_volumes_come_and_go),
    short("what_is_not_there_is_said_to_be_missing", walk::what_is_not_there_is_said_to_be_missing),
    short("every_use_makes_the_calls_that_it_must", checklist::every_use_makes_the_calls_that_it_must),
    short("questions_are_asked_once", checklist::questions_are_asked_once),
    short("a_name_belongs_to_one_driver", checklist::a_name_belongs_to_one_driver),
    short(
        "the_owner_of_a_volume_outlasts_the_copy_from_the_image",
        checklist::the_owner_of_a_volume_outlasts_the_copy_from_the_image,
    ),
    short("a_killed_plugin_loses_no_count", crash::a_killed_plugin_loses_no_count),
    short("a_killed_engine_leaves_no_mount_for_ever", crash::a_killed_engine_leaves_no_mount_for_ever),
    short("an_engine_is_ended_in_good_order", crash::an_engine_is_ended_in_good_order),
    short("a_killed_data_client_is_a_pause", crash::a_killed_data_client_is_a_pause),
    short("containers_start_when_managers_are_back", crash::containers_start_when_managers_are_back),
    short("what_cannot_be_asked_is_not_forgotten", crash::what_cannot_be_asked_is_not_forgotten),
    short("containers_outlive_their_engine", engine::containers_that_outlive_their_engine_share_their_volumes),
    short("a_volume_that_was_resized_serves", walk::a_volume_that_was_resized_serves),
    short("a_volume_is_on_one_host_at_a_time", hosts::a_volume_is_on_one_host_at_a_time),
    short("a_host_that_is_cut_off_loses_the_volume", hosts::a_host_that_is_cut_off_loses_the_volume_and_cleans_up),
    short("a_service_of_compose_goes_back", rollback::a_service_of_compose_returns_with_its_image_and_data),
    short("a_service_of_swarm_goes_back", rollback::a_service_of_swarm_returns_with_its_image_and_data),
    short("hostile_requests_make_nothing", hostile::hostile_requests_get_an_error_and_make_nothing),
    short("podman_starts_no_container_without_its_volume", podman::podman_starts_no_container_without_its_volume),
    short("a_full_volume_is_an_alert", usage::a_full_volume_is_an_alert_that_names_its_container),
    pool("no_host_removes_anothers_volume", usage::no_host_removes_the_volume_of_anothers_container),
    pool("podman_prunes_only_its_own_volumes", podman::podman_prunes_no_volume_of_another_host),
    pool("last_writes_outlast_the_data_client", crash::the_last_writes_of_a_container_outlast_a_restart_of_its_client),
    pool("anonymous_volumes_are_pruned", usage::only_anonymous_volumes_without_a_container_on_any_host_are_pruned),
    pool("a_volume_grows_by_itself", usage::a_volume_grows_by_itself_up_to_its_maximum_size),
    pool(
        "an_application_is_put_back",
        backups::a_policy_saves_what_a_container_has_written_and_one_command_puts_it_back,
    ),
    short("import_keeps_all_that_a_volume_holds", import::a_local_volume_moves_in_with_all_that_it_holds),
    pool("import_writes_only_changes_at_last", import::the_last_pass_writes_only_what_has_changed),
    pool("import_is_repeated_after_a_kill", import::a_killed_import_is_repeated_and_no_container_gets_an_empty_volume),
    pool("import_lets_nothing_start_half_way", import::no_container_starts_in_the_middle_of_a_switch),
    pool("import_waits_for_every_writer", import::an_import_waits_for_containers_that_reach_its_source_by_any_path),
    pool("import_keeps_acls_in_xfs", import::acls_move_into_xfs_and_can_change_between_the_passes),
    pool("import_takes_any_driver", import::volumes_of_other_drivers_move_in_and_are_deleted_only_on_request),
    pool("podman_is_checked_and_its_data_moves_in", podman::podman_is_checked_and_its_data_moves_in),
    long("import_takes_a_quiet_directory", import::a_directory_moves_in_only_when_it_has_stopped_changing),
    long(
        "import_refuses_what_does_not_fit",
        import::an_import_that_does_not_fit_its_pool_or_its_volume_switches_nothing,
    ),
    long("import_outlasts_a_full_pool", import::an_import_says_that_its_pool_has_filled_up_and_continues_with_space),
    long("import_keeps_the_rows_of_a_database", import::a_database_moves_in_with_all_its_rows),
    long("import_of_a_gibibyte_ends_with_a_tenth", import::the_last_pass_of_a_gibibyte_writes_at_most_a_tenth),
    long("the_quadlet_example_keeps_its_rows", debian13::the_quadlet_example_keeps_its_rows),
    long(
        "a_newer_engine_imports_and_rolls_back",
        debian13::compose_takes_an_imported_volume_and_a_saved_image_outlives_its_tag,
    ),
    long("containers_start_when_the_plugin_is_back", crash::containers_start_when_the_plugin_is_back),
    long("a_warm_volume_is_mounted_soon", many::a_warm_volume_is_mounted_within_300_ms),
    long("nothing_is_left_by_killed_operations", many::nothing_is_left_by_operations_that_were_killed),
    long("an_engine_speaks_tls", tls::an_engine_speaks_tls_with_both_certificates),
    long("the_managed_plugin_serves_too", managed::the_managed_plugin_serves_the_same_volumes),
    long("a_service_is_moved_off_a_lost_node", swarm::a_service_whose_node_is_cut_off_runs_elsewhere),
    long("a_service_waits_for_its_plugin", swarm::a_service_waits_for_its_plugin),
    long("a_database_loses_no_transaction", database::a_database_loses_no_transaction),
    long("snapshots_of_a_database_open", database::every_snapshot_of_a_database_opens),
    long("backups_of_a_database_start", backups::a_database_on_two_volumes_starts_from_every_scheduled_backup),
    long("a_database_survives_its_site", two_sites::a_database_survives_its_site),
    long("a_busy_database_keeps_its_objective", two_sites::a_busy_database_keeps_its_objective),
    long("ten_thousand_volumes_are_listed", many::ten_thousand_volumes_are_listed),
    long(
        "operations_that_are_killed_at_random_leave_nothing",
        killed_at_random::operations_that_are_killed_at_random_leave_nothing,
    ),
    long("a_silent_host_blocks_no_removal", usage::a_host_that_has_long_been_silent_blocks_no_removal),
    long(
        "the_cost_of_volumes_in_use_is_linear",
        usage_cost::ten_times_the_volumes_in_use_cost_at_most_twelve_times_as_much,
    ),
    long(
        "the_last_release_has_a_plugin",
        last_release::an_old_plugin_serves_a_volume_with_a_maximum_size_and_reports_through_its_upgrade,
    ),
    long("the_last_release_has_the_managers", last_release::a_new_plugin_serves_and_imports_under_old_managers),
    long("counts_are_recovered", checklist::counts_are_recovered),
    long("drivers_that_are_down_or_late", engine::drivers_that_are_down_or_late_hold_up_only_their_own),
    long("an_engine_that_starts_again", engine::an_engine_that_starts_again_makes_nothing_anew),
    long("containers_live_through_their_engine", engine::containers_live_through_their_engine),
    long("users_of_containers_may_be_mapped", engine::users_of_containers_may_be_mapped),
    long("a_system_runs_from_its_images", images::a_system_runs_from_its_images),
    long("the_managed_plugin_is_installed", installed::the_managed_plugin_is_installed_set_and_upgraded),
];

/// Shorter spans than the defaults, so that stories are short.
const PLUGIN: &str = "preempt_grace_s = 5\nrelease_unused_s = 6\nhold_s = 2\n";

/// The time-out of mounts where speed counts, and where a story waits for a mount to fail.
const SHORT_MOUNT_TIMEOUT: Duration = Duration::from_secs(15);

/// The site that these stories need.
pub fn plan(stories: &[&Story]) -> Plan {
    let is_strict = harness::checks_speed() || stories.iter().any(|story| story.group == Group::Long);
    let mount_timeout = if is_strict { SHORT_MOUNT_TIMEOUT } else { harness::DEADLINE_MIN };
    Plan { mdm: 3, sds: 3, hosts: 3, first_host: 1, replicators: 0, plugin_config: PLUGIN.to_owned(), mount_timeout }
}
