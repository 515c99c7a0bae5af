//! Samples of kept copies, and of the decisions after a disaster.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::config::PgChangeKind;
use mdm_api::epoch::{Revision, Term};
use mdm_api::ids::{DeviceId, PgId, SdcId, VtreeId};
use mdm_api::recollection::RescueNotes;
use mdm_api::recovery::{Leftovers, RecoveryCommand};

use super::{Golden, state};
use crate::Command;
use crate::replicated::rules;

#[test]
fn kept_copies_and_recovery_commands_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("recovery.txt");
    for command in [
        RecoveryCommand::DropKeptCopies { device: "disk1".into() },
        RecoveryCommand::ResumePool { storage_pool: "pool".into() },
        RecoveryCommand::FreeOrphan { tree: "0000000000000007".into() },
        RecoveryCommand::AcknowledgeRescue,
    ] {
        golden.check(command.name(), &Admin::Recovery(command.clone()));
        assert_eq!(Command::Admin(Admin::Recovery(command)).since(), rules::KEPT_COPIES);
    }
    golden.check("PgChangeKinds", &vec![PgChangeKind::Release(DeviceId(1)), PgChangeKind::KeepNewer(DeviceId(2))]);

    let mut leftovers = Leftovers::default();
    leftovers.damaged_groups.push(PgId::default());
    leftovers.orphans.insert(VtreeId(7), 1 << 20);
    golden.check("Leftovers", &leftovers);

    let mut notes = RescueNotes::default();
    notes.unknown_ids.push(5..9);
    notes.freed_trees.insert(VtreeId(7));
    notes.secrets = Some([(SdcId(3), Revision(4))].into());
    golden.check("RescueNotes", &notes);

    let mut state = state::full();
    state.log_rules = rules::KEPT_COPIES;
    state.rescue_losses.push("These are lost: jobs".to_owned());
    let pg = *state.pgs().keys().next().unwrap();
    state.pgs.edit(pg, |record| {
        record.config.keep(DeviceId(99), true);
        record.config.extra.loss_accepted = Term(3);
    });
    golden.check("State", &state);
    assert_eq!(state.to_bytes()[0], 8);
}
