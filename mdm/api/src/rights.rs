//! Names of commands, and the roles that requests need: the one place that the server, the verbs and their help go by.

use crate::coding::CodingCommand;
use crate::command::{AdminCommand, DaemonCommand, Query};
use crate::control::Request;
use crate::invite::Invited;
use crate::model::UserRole::{self, Administrator, Configure, Monitor, Security, SuperUser};
use crate::nvme::TargetCommand;
use crate::share::ShareCommand;
use crate::trash::TrashCommand;

impl UserRole {
    /// Each role includes the ones before it, except that `Security` is about accounts only (and may look, as everybody may).
    pub fn includes(self, needed: Self) -> bool {
        match (self, needed) {
            (SuperUser, _) => true,
            (Security, needed) => matches!(needed, Security | Monitor),
            (_, Security) => false,
            (has, needed) => has >= needed,
        }
    }

    /// Whether it may add, take over and remove accounts of another role. `Security` reaches what `Configure` may: else
    /// it could make itself everything.
    pub fn manages(self, account: Self) -> bool {
        match self {
            SuperUser => true,
            Security => matches!(account, Monitor | Configure | Security),
            _ => false,
        }
    }
}

impl AdminCommand {
    /// Its name, as metrics and logs have it.
    pub fn name(&self) -> &'static str {
        self.described().0
    }

    /// The role that it needs. Everybody may change the own password, which only the server can know.
    pub fn role(&self) -> UserRole {
        self.described().1
    }

    fn described(&self) -> (&'static str, UserRole) {
        match self {
            Self::RenameSystem { .. } => ("rename_system", Administrator),
            // A new member receives the whole state, secrets included.
            Self::AddMdm { .. } => ("add_mdm", SuperUser),
            Self::RemoveMdm { .. } => ("remove_mdm", Administrator),
            Self::RenameMdm { .. } => ("rename_mdm", Administrator),
            Self::AddProtectionDomain { .. } => ("add_protection_domain", Administrator),
            Self::RenameProtectionDomain { .. } => ("rename_protection_domain", Administrator),
            Self::RemoveProtectionDomain { .. } => ("remove_protection_domain", Administrator),
            Self::AddFaultSet { .. } => ("add_fault_set", Administrator),
            Self::RenameFaultSet { .. } => ("rename_fault_set", Administrator),
            Self::RemoveFaultSet { .. } => ("remove_fault_set", Administrator),
            Self::AddStoragePool { .. } | Self::AddStoragePoolOfMedia { .. } => ("add_storage_pool", Administrator),
            Self::RenameStoragePool { .. } => ("rename_storage_pool", Administrator),
            Self::SetStoragePool { .. } | Self::ConfigureStoragePool { .. } => ("set_storage_pool", Administrator),
            Self::VerifyStoragePool { .. } => ("verify_storage_pool", Administrator),
            Self::EstimateCompression { .. } => ("estimate_compression", Administrator),
            Self::RemoveStoragePool { .. } => ("remove_storage_pool", Administrator),
            Self::AddSds { .. } | Self::AddSdsWithRoles { .. } => ("add_sds", Administrator),
            Self::ChangeSdsAddress { .. } => ("change_sds_address", Administrator),
            Self::SetFaultSet { .. } => ("set_fault_set", Administrator),
            Self::RenameSds { .. } => ("rename_sds", Administrator),
            Self::RemoveSds { .. } => ("remove_sds", Administrator),
            Self::AddDevice { .. } | Self::EraseAndAddDevice { .. } => ("add_device", Administrator),
            Self::RenameDevice { .. } => ("rename_device", Administrator),
            Self::RemoveDevice { .. } => ("remove_device", Administrator),
            Self::ReplaceDevice { .. } | Self::EraseAndReplaceDevice { .. } => ("replace_device", Administrator),
            Self::KeepDevice { .. } => ("keep_device", Administrator),
            Self::GrowDevice { .. } => ("grow_device", Administrator),
            Self::ClearDeviceError { .. } => ("clear_device_error", Administrator),
            Self::RecopyDevice { .. } => ("recopy_device", Administrator),
            Self::AcceptLoss { .. } => ("accept_loss", Administrator),
            Self::AddSdc { .. } => ("add_sdc", Administrator),
            Self::RenameSdc { .. } => ("rename_sdc", Configure),
            Self::RemoveSdc { .. } => ("remove_sdc", Administrator),
            Self::AddVolume { .. }
            | Self::AddThickVolume { .. }
            | Self::AddStripedVolume { .. }
            | Self::AddLocalVolume { .. } => ("add_volume", Configure),
            Self::SetThick { .. } => ("set_volume_provisioning", Configure),
            Self::LabelVolume { .. } => ("label_volume", Configure),
            Self::RenameVolume { .. } => ("rename_volume", Configure),
            Self::ResizeVolume { .. } => ("resize_volume", Configure),
            Self::RemoveVolume { .. } => ("remove_volume", Configure),
            Self::MapVolume { .. } => ("map_volume", Configure),
            Self::UnmapVolume { .. } => ("unmap_volume", Configure),
            Self::SetMappingLimits { .. } => ("set_mapping_limits", Configure),
            Self::AddUser { .. } | Self::AddProjectUser { .. } => ("add_user", Security),
            Self::SetUserProject { .. } => ("set_user_project", Security),
            Self::RemoveUser { .. } => ("remove_user", Security),
            Self::SetPassword { .. } => ("set_password", Security),
            Self::RemoveJoinToken { .. } => ("remove_join_token", Administrator),
            Self::ResetSds { .. } => ("reset_sds", Administrator),
            Self::ResetSdc { .. } => ("reset_sdc", Administrator),
            Self::RotateDomainKey { .. } => ("rotate_domain_key", Administrator),
            Self::RotateAuthority { .. } => ("rotate_authority", SuperUser),
            Self::DropFormerAuthority => ("drop_former_authority", SuperUser),
            Self::AddProtectionDomainWith { .. } => ("add_protection_domain", Administrator),
            Self::SetTransport { .. } => ("set_transport", Administrator),
            Self::MaintainSds { .. } => ("maintain_sds", Administrator),
            Self::EndMaintenance { .. } => ("end_maintenance", Administrator),
            Self::RehearseFailure { .. } => ("rehearse_failure", Administrator),
            Self::SetMappingAccess { .. } => ("set_mapping_access", Configure),
            Self::AddSnapshots { .. } => ("add_snapshots", Configure),
            Self::RestoreVolume { .. } => ("restore_volume", Configure),
            Self::SetAccessLimit { .. } => ("set_access_limit", Configure),
            Self::MuteAlert { .. } => ("mute_alert", Administrator),
            Self::UnmuteAlert { .. } => ("unmute_alert", Administrator),
            Self::KeepSettings { .. } => ("keep_settings", Administrator),
            Self::StartJob { .. } => ("start_job", Configure),
            Self::CancelJob { .. } => ("cancel_job", Configure),
            Self::AllowJobs { .. } => ("allow_jobs", Administrator),
            Self::AddPolicy { .. } => ("add_policy", Configure),
            Self::ChangePolicy { .. } => ("change_policy", Configure),
            Self::AddProject { .. } => ("add_project", Administrator),
            Self::SetProjectQuota { .. } => ("set_project_quota", Administrator),
            Self::RemoveProject { .. } => ("remove_project", Administrator),
            Self::SetVolumeProject { .. } => ("set_volume_project", Administrator),
            Self::Nvme(command) => (command.name(), Administrator),
            Self::Trash(TrashCommand::Put { .. }) => ("trash_volume", Configure),
            Self::Trash(TrashCommand::Restore { .. }) => ("restore_from_trash", Configure),
            Self::Trash(TrashCommand::Empty { .. }) => ("empty_trash", Configure),
            Self::Trash(TrashCommand::KeepFor { .. }) => ("set_trash", Administrator),
            Self::Share(ShareCommand::AddUser { .. }) => ("add_share_user", Configure),
            Self::Share(ShareCommand::HandOver { .. }) => ("hand_over_share", Configure),
            Self::Zone(command) => (command.name(), Administrator),
            Self::Recovery(command) => (command.name(), Administrator),
            Self::Coding(CodingCommand::Set { .. }) => ("set_erasure_coding", Administrator),
            Self::Coding(CodingCommand::SetVolume { .. }) => ("set_volume_coding", Configure),
            Self::Coding(CodingCommand::Estimate { .. }) => ("estimate_erasure_coding", Administrator),
            Self::Replication(command) => (command.name(), Administrator),
        }
    }
}

impl DaemonCommand {
    /// Its name, as metrics and logs have it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::RegisterSds { .. } => "register_sds",
            Self::PresentDevice { .. } => "present_device",
            Self::DeviceReady { .. } => "device_ready",
            Self::DeviceRefused { .. } => "device_refused",
            Self::DeviceGrown { .. } => "device_grown",
            Self::DeviceFailed { .. } => "device_failed",
            Self::ChangePg(_) | Self::ChangePgs(_) => "change_pg",
            Self::RegisterSdc { .. } => "register_sdc",
            Self::OpenMapping { .. } => "open_mapping",
            Self::MoveVolumes { .. } => "move_volumes",
            Self::ReportTask { .. } => "report_task",
            Self::Replicator { .. } => "report_replication",
            Self::Target { command: TargetCommand::Register, .. } => "register_sdt",
            Self::Target { command: TargetCommand::Open(_), .. } => "open_for_hosts",
            Self::Target { command: TargetCommand::Reserve { .. }, .. } => "reserve",
            Self::Target { command: TargetCommand::Sync, .. } => "sync_sdt",
        }
    }
}

impl Request {
    /// The role that a person needs to ask this; `None` for what only daemons ask, and for logging in.
    pub fn role(&self) -> Option<UserRole> {
        match self {
            Self::Admin { command, .. } => Some(command.role()),
            Self::Query(Query::System | Query::SystemSince(_) | Query::Cluster | Query::Events(_)) => Some(Monitor),
            Self::Query(
                Query::May(_)
                | Query::Places(_)
                | Query::WhySlow(_)
                | Query::Job(_)
                | Query::Scope
                | Query::Protection
                | Query::Backups
                | Query::Trial(_)
                | Query::RoleChange(..),
            ) => Some(Monitor),
            Self::Query(Query::Shares(_) | Query::BackupStore(..)) => None,
            Self::Query(Query::FileSystems(_) | Query::Catalogue(_)) => Some(Configure),
            Self::Query(Query::Users | Query::Audit(_)) => Some(Security),
            Self::Logout | Self::BeginTask => Some(Monitor),
            Self::Query(Query::JoinTokens) | Self::JoinToken => Some(Administrator),
            Self::NewJoinToken(order) if matches!(order.invited, Invited::Mdm | Invited::DockerHost(_)) => {
                Some(SuperUser)
            }
            Self::NewJoinToken(_) | Self::TestReceivers => Some(Administrator),
            _ => None,
        }
    }

    /// True if an account of that role may ask this.
    pub fn is_for(&self, has: UserRole) -> bool {
        // Administrators may list the users and read the audit log.
        let may_see = matches!(self, Self::Query(Query::Users | Query::Audit(_))) && has.includes(Administrator);
        may_see || self.role().is_some_and(|needed| has.includes(needed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ObjectRef;
    use crate::invite::TokenOrder;
    use crate::verbs::{Call, VERBS, Values};

    #[test]
    fn a_role_includes_the_ones_before_it_but_security_is_apart() {
        for needed in [Monitor, Configure, Administrator, Security, SuperUser] {
            assert!(SuperUser.includes(needed));
            assert!(needed.includes(Monitor));
        }
        assert!(Administrator.includes(Configure));
        assert!(!Configure.includes(Administrator));
        assert!(!Administrator.includes(Security));
        assert!(!Security.includes(Configure));
        assert!(!Administrator.includes(SuperUser));
    }

    #[test]
    fn a_verb_needs_the_role_that_its_help_says() {
        for verb in VERBS {
            let mut values = Values::default();
            for argument in verb.compatible_arguments() {
                values.set(argument.name, argument.kind.sample().to_owned());
            }
            let (request_id, password_hash) = (1, String::new());
            let request = match (verb.make)(&values).unwrap() {
                Call::Change(command) => Request::Admin { request_id, command },
                Call::Account(change) => Request::Admin { request_id, command: change.command(password_hash) },
                Call::AddHostWithSecret(add) => Request::Admin { request_id, command: AdminCommand::Nvme(add) },
                Call::SetHostSecrets { host, force, .. } => {
                    let command =
                        crate::nvme::NvmeCommand::SetHostSecrets { host, of_host: None, of_targets: None, force };
                    Request::Admin { request_id, command: AdminCommand::Nvme(command) }
                }
                Call::List | Call::Show(ObjectRef(_)) if verb.noun == "user" => Request::Query(Query::Users),
                Call::List if verb.noun == "join-token" => Request::Query(Query::JoinTokens),
                Call::List | Call::Show(_) | Call::Status | Call::PrintAuthority => Request::Query(Query::System),
                Call::WithAuthority { command, .. } => {
                    Request::Admin { request_id, command: AdminCommand::Replication(command) }
                }
                Call::Audit(filter) => Request::Query(Query::Audit(filter)),
                Call::Events { filter, .. } => Request::Query(Query::Events(filter)),
                Call::TestReceivers => Request::TestReceivers,
                Call::JoinToken(order) => Request::NewJoinToken(order),
                Call::May(question) => Request::Query(Query::May(question)),
                Call::Places(of) => Request::Query(Query::Places(of)),
                Call::WhySlow(volume) => Request::Query(Query::WhySlow(volume)),
                Call::MayStopHost(_) => Request::Query(Query::System),
                Call::MaintainHost(sds, _) => {
                    Request::Admin { request_id, command: AdminCommand::EndMaintenance { sds } }
                }
            };
            assert_eq!(request.role(), Some(verb.role), "{} {}", verb.noun, verb.verb);
            assert!(request.is_for(verb.role), "{} {}", verb.noun, verb.verb);
        }
        assert!(Request::Query(Query::Users).is_for(Administrator), "as it always was");
    }

    /// What an account reaches by all that it may give away: other accounts, and tokens.
    fn reached(role: UserRole) -> Vec<UserRole> {
        let all = [Monitor, Configure, Administrator, Security, SuperUser];
        let mut reached = vec![role];
        let mut next = 0;
        while let Some(has) = reached.get(next).copied() {
            next += 1;
            let token = Request::NewJoinToken(TokenOrder { invited: Invited::Mdm, ..TokenOrder::default() });
            // A metadata manager has the authority's key.
            let by_token = token.is_for(has).then_some(SuperUser);
            let by_account = all.into_iter().filter(|account| has.manages(*account));
            for role in by_token.into_iter().chain(by_account) {
                if !reached.contains(&role) {
                    reached.push(role);
                }
            }
        }
        all.into_iter().filter(|role| reached.iter().any(|has| has.includes(*role))).collect()
    }

    #[test]
    fn no_role_makes_itself_more_than_the_manual_says() {
        assert_eq!(reached(Monitor), [Monitor]);
        assert_eq!(reached(Configure), [Monitor, Configure]);
        assert_eq!(reached(Administrator), [Monitor, Configure, Administrator]);
        assert_eq!(
            reached(Security),
            [Monitor, Configure, Security],
            "docs/reference/scli.md says that it may make volumes"
        );
        assert_eq!(reached(SuperUser), [Monitor, Configure, Administrator, Security, SuperUser]);
    }
}
