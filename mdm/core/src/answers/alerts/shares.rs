//! Alerts about shares that are not served, or that a user cannot reach.

use mdm_api::command::Severity::Critical;
use mdm_api::control::PeerRole;
use mdm_api::remedy::Remedy;

use super::{Problem, alert};
use crate::answers::assessment::{Causes, Facts};
use crate::answers::shares::ADD_STANDBY;
use crate::observed::shares::{ShareFacts, Trouble};
use crate::replicated::names::named;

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
