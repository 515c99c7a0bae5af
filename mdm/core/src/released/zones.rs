//! Samples of zones.

use mdm_api::command::{AdminCommand, CommandAnswer};
use mdm_api::control::HeartbeatExtra;
use mdm_api::feature::Feature;
use mdm_api::ids::{SdsId, ZoneId};
use mdm_api::model::{Mdm, Sdc, Sds, System};
use mdm_api::zone::{ZoneCommand, Zones};

use super::Golden;
use super::records::{self, text};
use crate::Command;

#[test]
fn zones_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("zones.txt");
    for own in [
        ZoneCommand::Set { zone: text("room-a"), hosts: vec!["host1".into()] },
        ZoneCommand::Leave { hosts: vec!["host1".into()] },
        ZoneCommand::Rename { zone: "room-a".into(), name: text("north") },
        ZoneCommand::Prefer { zone: Some("room-a".into()) },
        ZoneCommand::Maintain { zone: "room-a".into(), for_s: 60 },
        ZoneCommand::EndMaintenance { zone: "room-a".into() },
        ZoneCommand::Rehearse { zone: "room-a".into() },
    ] {
        let (name, command) = (own.name(), Command::Admin(AdminCommand::Zone(own)));
        assert_eq!(command.since(), Feature::Zones.log_rules());
        golden.check(name, &command);
    }
    golden.check("ZoneInMaintenance", &CommandAnswer::ZoneInMaintenance { servers: vec![SdsId(6)], until_s: 9 });
    let zone = Some(ZoneId(20));
    let zones = Zones { names: [(ZoneId(20), text("room-a"))].into(), preferred: zone };
    golden.check("System", &System { zones, ..records::system() });
    golden.check("Mdm", &Mdm { zone, ..records::mdm() });
    golden.check("Sds", &Sds { zone, ..records::sds() });
    golden.check("Sdc", &Sdc { zone, ..records::sdc() });
    let mut pool = records::pool();
    pool.extra.zone_copies_max = Some(2);
    golden.check("StoragePool", &pool);
    golden.check("HeartbeatExtra", &HeartbeatExtra { silent_peers: vec![SdsId(6)], ..Default::default() });
}
