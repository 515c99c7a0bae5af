//! Alerts about shares that are not served, that a user cannot reach, or in which something does not work.

use std::collections::BTreeMap;

use mdm_api::command::Alert;
use mdm_api::command::Severity::{Critical, Warning};
use mdm_api::control::PeerRole;
use mdm_api::remedy::Remedy;
use mdm_api::text::printable;

use super::{Problem, alert};
use crate::answers::assessment::{Causes, Facts};
use crate::answers::shares::ADD_STANDBY;
use crate::observed::shares::{ShareFacts, Trouble};
use crate::replicated::names::{client_name, named};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Problem> {
    facts.shares().filter_map(|share| not_served(facts, share).or_else(|| unreachable(facts, share))).collect()
}

fn not_served(facts: &Facts<'_>, share: ShareFacts<'_>) -> Option<Problem> {
    let trouble = share.outage()?;
    let object = format!("volume {}", share.volume.name);
    let message = format!("The share's users wait: {}", share.describe(trouble));
    let log = facts.view.observed.launcher.log("sdc");
    let remedy = match trouble {
        Trouble::Silent(owner) => {
            let comeback = Causes::comeback(facts.state, owner.0, PeerRole::Sdc(owner));
            let problem = Problem::new(facts, Critical, "share_not_served", object, message, vec![comeback]);
            return Some(problem.note(&format!("Or {ADD_STANDBY}")));
        }
        Trouble::NoCandidate => format!("fix that on one of these hosts, or {ADD_STANDBY}"),
        Trouble::Failed(owner, _) => {
            format!("fix that; {} keeps trying, and its log has more ({log})", share.host(owner))
        }
        Trouble::Starting(owner) => {
            format!("resolve the other alerts, and check the log of {} ({log})", share.host(owner))
        }
        Trouble::ChangingOwner | Trouble::CutOff(_) => "resolve the other alerts".to_owned(),
    };
    Some(alert(Critical, "share_not_served", object, message, remedy).into())
}

fn unreachable(facts: &Facts<'_>, share: ShareFacts<'_>) -> Option<Problem> {
    let users = share.cut_off_users();
    let owner = share.share.owner?;
    let link = Remedy::FixLink { from: PeerRole::Sdc(*users.first()?), to: PeerRole::Sdc(owner) };
    let hosts = named(users.iter().map(|user| share.host(*user)));
    let message = format!("{hosts} cannot reach the share's owner, {} at {}", share.host(owner), share.address()?);
    Some(Problem::new(
        facts,
        Critical,
        "share_unreachable",
        format!("volume {}", share.volume.name),
        message,
        vec![link],
    ))
}

/// The share is served again, but a host that has tried it could not. It would fail in a failover, too.
pub(super) fn failed_standbys(facts: &Facts<'_>) -> Vec<Alert> {
    let alerts = facts.shares().filter(|share| share.trouble().is_none()).filter_map(|share| {
        let (sdc, reason) = share.standbys().into_iter().find_map(|sdc| Some((sdc, share.failure(sdc)?)))?;
        let message = format!("{} could not serve the share: {}", share.host(sdc), printable(reason));
        let remedy = format!("fix that, and test it with `scli share hand-over {} --sdc {sdc}`", share.volume.name);
        Some(alert(Warning, "share_standby_failed", format!("volume {}", share.volume.name), message, remedy))
    });
    alerts.collect()
}

/// One alert for each host whose NFS server has a known fault.
pub(super) fn limited_owners(facts: &Facts<'_>) -> Vec<Alert> {
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    for share in facts.shares() {
        let Some(owner) = share.share.owner else { continue };
        if let Some(limitation) = share.limitation(owner) {
            by_owner.entry((share.host(owner), limitation)).or_default().push(&share.volume.name);
        }
    }
    let alerts = by_owner.into_iter().map(|((host, limitation), shares)| {
        let message = format!("{}. This host serves the shares {}", printable(limitation), named(shares));
        let remedy = "if that affects their programs, move each to a host with another version: \
            `scli share hand-over VOLUME --sdc HOST`. Otherwise mute this alert";
        alert(Warning, "share_server_limited", host, message, remedy)
    });
    alerts.collect()
}

pub(super) fn lost_locks(facts: &Facts<'_>) -> Vec<Alert> {
    let (state, view) = (facts.state, facts.view);
    let alerts = view.observed.shares.lost_locks(view.now).filter_map(|(volume, sdc)| {
        let volume = &state.volumes().get(&volume).filter(|volume| !volume.is_removed())?.name;
        let host = client_name(state.sdcs().get(&sdc)?);
        let message = format!(
            "SDC {host} has lost any locks that it held on the share, as happens when it is away for 30 s. Another host may \
             have taken them"
        );
        let remedy = format!("restart the containers on {host} that lock files there; they get I/O errors on those files");
        Some(alert(Warning, "share_locks_lost", format!("volume {volume} on SDC {host}"), message, remedy))
    });
    alerts.collect()
}
