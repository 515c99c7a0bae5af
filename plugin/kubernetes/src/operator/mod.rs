//! The loop around the decisions: gather the facts, decide, carry out one step.
//!
//! | module | owns |
//! |---|---|
//! | `cluster` | the Kubernetes API, and the names of our objects |
//! | `observe` | facts from its objects |
//! | `act` | actions |
//! | `pods` | the pods of tasks and guards |
//! | `workloads` | the pods that use our volumes |
//! | `events` | notices as Events |
//! | `election` | the Lease |

mod act;
mod cluster;
mod election;
mod events;
mod observe;
mod pods;
mod workloads;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::bail;
use cluster::Cluster;
use election::Election;
use events::Events;
use observe::Observed;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::core::facts::Facts;
use crate::core::plan::{Action, Notice, Plan, Step};
use crate::core::{self, uninstall};
use crate::managers::Managers;

/// Between two passes that have nothing to do.
const PAUSE: Duration = Duration::from_secs(2);
/// The longest time before a failed step is tried again.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The port of `/ready`.
const PORT: u16 = 9614;

/// Which pod this is.
#[derive(Clone, Debug, clap::Args)]
pub struct Identity {
    /// The name of this pod.
    #[arg(long, env = "POD_NAME")]
    pub pod: String,
}

struct Operator {
    cluster: Cluster,
    managers: Managers,
    events: Events,
    /// The steps that have failed, by their description.
    failed: BTreeMap<String, Failure>,
}

struct Failure {
    retry_at: Instant,
    pause: Duration,
    /// The first failure has none. It is often a race that the next pass sees.
    notice: Option<Notice>,
}

/// Decides for as long as this replica holds the Lease, until told to end.
pub async fn run(identity: Identity) -> anyhow::Result<()> {
    let (mut operator, mut election) = (Operator::new(&identity)?, Election::new(identity.pod));
    let (installed, is_installed) = watch::channel(false);
    let has_ipv6 = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    let address =
        if has_ipv6 { SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)) } else { (Ipv4Addr::UNSPECIFIED, PORT).into() };
    tokio::spawn(daemon::metrics::serve_with_readiness(address, || Ok(Vec::new()), move || *is_installed.borrow()));
    let end = daemon::signal::end()?;
    let work = async {
        loop {
            match operator.pass(&mut election, &installed).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::warn!("{error:#}"),
            }
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = end => {}
        () = work => {}
    }
    election.resign(&operator.cluster).await
}

/// The hook of `helm uninstall`.
pub async fn uninstall(identity: Identity) -> anyhow::Result<()> {
    let mut operator = Operator::new(&identity)?;
    // The operator may have been in the middle of a step.
    let mut quiet_passes = 0;
    while quiet_passes < 2 {
        let mut observed = operator.observe().await?;
        let plan = match uninstall::decide(&observed.facts) {
            Ok(plan) => plan,
            Err(message) => {
                let notice = Notice { node: None, reason: "UninstallRefused", message: message.clone() };
                operator.events.send(&operator.cluster, &[notice]).await;
                bail!(message);
            }
        };
        quiet_passes = if plan.steps.is_empty() && !plan.is_waiting { quiet_passes + 1 } else { 0 };
        if !operator.follow(plan, &mut observed).await {
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

impl Operator {
    fn new(identity: &Identity) -> anyhow::Result<Self> {
        let (cluster, events) = (Cluster::connect()?, Events::new(identity.pod.clone()));
        Ok(Self { cluster, managers: Managers::default(), events, failed: BTreeMap::new() })
    }

    /// True if it has changed something.
    async fn pass(&mut self, election: &mut Election, installed: &watch::Sender<bool>) -> anyhow::Result<bool> {
        if !election.renew(&self.cluster).await? {
            installed.send_replace(self.cluster.state().await?.0.is_installed);
            return Ok(false);
        }
        let mut observed = self.observe().await?;
        installed.send_replace(observed.facts.state.is_installed);
        self.cluster.allow_privileged_pods().await?;
        let plan = self.decide(&mut observed.facts).await;
        Ok(election.is_safe() && self.follow(plan, &mut observed).await)
    }

    async fn decide(&self, facts: &mut Facts) -> Plan {
        loop {
            let plan = core::decide(facts);
            if plan.questions.is_empty() {
                return plan;
            }
            for question in plan.questions {
                let advice = self.managers.ask(question.clone()).await;
                facts.answers.push((question, advice));
            }
        }
    }

    /// Sends the notices, and carries out the first step that has not failed lately. True if there was one.
    async fn follow(&mut self, mut plan: Plan, observed: &mut Observed) -> bool {
        self.failed.retain(|_, failure| failure.retry_at.elapsed() < RETRY_MAX);
        let steps = Vec::from_iter(plan.steps.into_iter().map(|step| (describe(&step), step)));
        plan.notices.extend(steps.iter().filter_map(|(text, _)| self.failed.get(text)?.notice.clone()));
        self.events.send(&self.cluster, &plan.notices).await;
        let is_due = |text: &str| self.failed.get(text).is_none_or(|failure| failure.retry_at <= Instant::now());
        let Some((text, step)) = steps.into_iter().find(|(text, _)| is_due(text)) else { return false };
        tracing::info!("step: {text}");
        let last_pause = self.failed.remove(&text).map(|failure| failure.pause);
        for action in step {
            let policy = action.policy().map(str::to_owned);
            if let Err(error) = self.act(action, observed).await {
                tracing::warn!("step failed: {text}: {error:#}");
                let pause = last_pause.map_or(PAUSE / 2, |pause| RETRY_MAX.min(2 * pause));
                let is_refused = matches!(error.downcast_ref(), Some(mdm_client::ClientError::Refused(_)));
                let notice = last_pause.map(|_| match policy.filter(|_| is_refused) {
                    Some(name) => Notice::invalid_policy(&name, &error),
                    None => Notice { node: None, reason: "StepFailed", message: format!("{text}: {error:#}") },
                });
                self.failed.insert(text, Failure { retry_at: Instant::now() + pause, pause, notice });
                break;
            }
        }
        true
    }
}

/// A step for the log. No action holds a secret.
fn describe(step: &Step) -> String {
    let one = |action: &Action| match action {
        Action::Save(_) => "Save".to_owned(),
        Action::Publish(published) => format!("Publish {}", published.managers),
        Action::Command(command) => format!("{command:?}"),
        other => format!("{other:?}"),
    };
    step.iter().map(one).collect::<Vec<_>>().join(", then ")
}
