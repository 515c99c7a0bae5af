//! Commands of the leader itself.

use mdm_api::command::CommandResult;

use super::{Context, done};
use crate::replicated::command::LeaderCommand;
use crate::replicated::state::State;

impl State {
    pub(super) fn leader_command(&mut self, command: &LeaderCommand, context: &mut Context<'_>) -> CommandResult {
        match command {
            LeaderCommand::SdsDown { sds, incarnation } => self.sds_down(*sds, *incarnation),
            LeaderCommand::SdsUp { sds, incarnation } => self.sds_up(*sds, *incarnation),
            LeaderCommand::UpdatePgs(updates) => self.update_pgs(updates),
            LeaderCommand::UpdateRows(updates) => self.update_rows(updates),
            LeaderCommand::JournalsAdvanced(positions) => self.journals_advanced(positions),
            LeaderCommand::HostIpsLearned { host, ips } => self.host_ips_learned(*host, ips),
            LeaderCommand::AccountInUse(user) => self.account_in_use(*user),
            LeaderCommand::BackupsFound { store, revision, volumes } => self.backups_found(store, *revision, volumes),
            LeaderCommand::PgsActive(groups) => self.pgs_active(groups),
            LeaderCommand::FencesDone(fences) => self.fences_done(fences),
            LeaderCommand::VolumesDropped(volumes) => self.volumes_dropped(volumes),
            LeaderCommand::BranchesEmptied { vtree, branches } => self.branches_emptied(*vtree, branches),
            LeaderCommand::DevicesDrained(devices) => self.devices_drained(devices, context.at_s),
            LeaderCommand::EraseDevices(devices) => self.order_erasures(devices),
            LeaderCommand::DevicesErased(devices) => self.devices_erased(devices, context.at_s),
            LeaderCommand::SetMdmVoter { mdm, voter } => self.set_mdm_voter(*mdm, *voter, context),
            LeaderCommand::SetMdmAddresses { mdm, address, peer_address } => {
                self.set_mdm_addresses(*mdm, address, peer_address)
            }
            LeaderCommand::RaiseLogRules { rules } => {
                self.raise_log_rules(*rules, context.at_s);
                done()
            }
            LeaderCommand::UpgradeDevices => {
                self.edit_rescue_notes(|notes| notes.upgrades_devices = true);
                done()
            }
            LeaderCommand::GiveCertificate { daemon, is_renewal } => {
                self.give_certificate(*daemon, *is_renewal, context)
            }
            LeaderCommand::CertificateHeld { daemon, serial } => self.certificate_held(*daemon, *serial),
            LeaderCommand::RotateDomainKey { key } => self.replace_key(*key, context),
            LeaderCommand::DropDomainKeys(keys) => self.drop_keys(keys),
            LeaderCommand::AuthorityRotated => self.authority_rotated(),
            LeaderCommand::MaintenanceOver(servers) => self.maintenance_over(servers),
            LeaderCommand::SetJoinToken { hash } => {
                if let Some(record) = &mut self.system {
                    record.join_token_hash = *hash;
                }
                done()
            }
            LeaderCommand::EndSession { session, until_s } => self.end_session(*session, *until_s, context),
            LeaderCommand::KeepTaskSession { session, kept, is_new } => {
                self.keep_task_session(*session, kept, *is_new, context)
            }
            LeaderCommand::AddJoinToken(made) => self.add_join_token(made, context.at_s),
            LeaderCommand::Join { token, role } => self.join(token, role, context),
            LeaderCommand::NoteAlerts { begun, over } => self.note_alerts(begun, over, context.at_s),
            LeaderCommand::EntriesSent { to, through } => self.entries_sent(*to, *through),
            LeaderCommand::SnapshotsComplete { taken } => self.snapshots_complete(*taken, context.at_s),
            LeaderCommand::SnapshotsAbandoned { taken } => self.snapshots_abandoned(*taken),
            LeaderCommand::DevicesReplaced(devices) => self.devices_replaced(devices),
            LeaderCommand::CopiesComplete(pool) => self.copies_complete(*pool),
            LeaderCommand::PausesOver(pauses) => self.pauses_over(pauses),
            LeaderCommand::CompareCopies(pools) => {
                pools.iter().for_each(|pool| self.compare(*pool, context.at_s));
                done()
            }
            LeaderCommand::AddGroups { pool, first, members } => self.add_groups(*pool, *first, members),
            LeaderCommand::CopiesCompared { pool, comparison } => self.compared(*pool, comparison, context.at_s),
            LeaderCommand::DevicesStalled { stalled, well } => self.devices_stalled(stalled, well),
            LeaderCommand::MarkSlowDevices(changes) => self.mark_slow_devices(changes),
            LeaderCommand::StepJob { job, version, action } => self.step_job(*job, *version, action, context.at_s),
            LeaderCommand::CleanUpAfterJobs { mappings, volumes } => {
                self.clean_up_after_jobs(mappings, volumes, context.at_s)
            }
            LeaderCommand::StepReplication { group, step, ahead_s } => {
                self.step_replication(*group, *step, *ahead_s, context.at_s)
            }
            LeaderCommand::AssignReplicator { group, generation, runner } => {
                self.assign_replicator(*group, *generation, *runner)
            }
            LeaderCommand::GiveUpCut { group, cut } => self.give_up_cut(*group, *cut, context.at_s),
            LeaderCommand::StepShare { volume, version, step } => {
                self.step_share(*volume, *version, *step, context.at_s)
            }
            LeaderCommand::GrowVolume { volume, from_bytes, to_bytes } => {
                self.grow_volume(*volume, *from_bytes, *to_bytes, context.at_s)
            }
            LeaderCommand::PurgeTrash { volumes, reason } => self.purge_trash(volumes, *reason, context.at_s),
            LeaderCommand::SetGroupSpace { group, space } => self.set_group_space(*group, *space, context.at_s),
            LeaderCommand::ReleaseCut { group, cut } => self.release_cut(*group, *cut, context.at_s),
            LeaderCommand::GuardGroups => self.guard_groups(),
            LeaderCommand::StepPolicy { policy, version, action } => {
                self.step_policy(*policy, *version, action, context.at_s)
            }
        }
    }
}
