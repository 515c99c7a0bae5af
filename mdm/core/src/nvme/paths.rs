//! The paths of NVMe hosts, as targets report them to the leader, and the commands that depend on them.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::AdminCommand;
use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, SdtId};
use mdm_api::nvme::{HostPath, NvmeCommand, NvmeView, Target, TargetChange, TargetReport, TargetState, TargetView};

use crate::alerts::named;
use crate::alerts::remedies::client_name;
use crate::{Observed, State};

/// A target reports every second. It counts as disconnected after this silence.
const SILENCE_MS: u64 = 5000;

#[derive(Clone, Debug)]
struct Heard {
    at: Nanos,
    /// Since when it has reported without a gap.
    since: Nanos,
    report: TargetReport,
    /// When each host last had a path there.
    hosts: BTreeMap<SdcId, Nanos>,
}

/// The last report of each target.
#[derive(Clone, Debug, Default)]
pub struct Targets(BTreeMap<SdtId, Heard>);

impl Targets {
    /// Takes a report. Of its hosts' I/O, it has only the volumes that the target cannot serve.
    pub fn note(&mut self, state: &State, sdt: SdtId, mut report: TargetReport, now: Nanos) {
        self.0.retain(|id, heard| state.targets().contains_key(id) && now.ms_since(heard.at) < SILENCE_MS);
        let (since, mut hosts) = self.0.remove(&sdt).map_or((now, BTreeMap::new()), |last| (last.since, last.hosts));
        for paths in [&mut report.paths, &mut report.twins] {
            paths.retain(|path| path.target == sdt && state.is_nvme_host(path.host));
        }
        hosts.retain(|host, _| state.is_nvme_host(*host));
        hosts.extend(report.paths.iter().map(|path| (path.host, now)));
        self.0.insert(sdt, Heard { at: now, since, report, hosts });
    }
}

/// The targets and paths of this moment.
#[derive(Clone, Copy)]
pub(crate) struct Paths<'a> {
    state: &'a State,
    observed: &'a Observed,
    now: Nanos,
}

impl<'a> Paths<'a> {
    pub(crate) fn of(state: &'a State, observed: &'a Observed, now: Nanos) -> Self {
        Self { state, observed, now }
    }

    /// False while a new leader may not have heard all targets yet.
    pub(crate) fn is_known(self) -> bool {
        self.now.ms_since(self.observed.leader_since()) >= SILENCE_MS
    }

    fn heard(self, sdt: SdtId) -> Option<&'a Heard> {
        self.observed.targets.0.get(&sdt).filter(|heard| self.now.ms_since(heard.at) < SILENCE_MS)
    }

    pub(crate) fn report(self, sdt: SdtId) -> Option<&'a TargetReport> {
        self.heard(sdt).map(|heard| &heard.report)
    }

    pub(crate) fn state_of(self, target: &Target) -> TargetState {
        match self.report(target.id).filter(|report| !report.is_stopping) {
            _ if !target.has_joined => TargetState::NotJoined,
            None => TargetState::Disconnected,
            Some(_) if target.is_in_maintenance => TargetState::Maintenance,
            Some(report) if report.listen_problem.is_some() => TargetState::NotListening,
            Some(_) => TargetState::Normal,
        }
    }

    /// The targets that serve the hosts that are connected to them.
    pub(crate) fn serving(self) -> impl Iterator<Item = &'a Target> {
        let serves =
            move |target: &&Target| matches!(self.state_of(target), TargetState::Normal | TargetState::NotListening);
        self.state.targets().values().filter(serves)
    }

    pub(crate) fn all(self) -> impl Iterator<Item = &'a HostPath> {
        self.state.targets().keys().filter_map(move |sdt| self.report(*sdt)).flat_map(|report| &report.paths)
    }

    /// The targets that each host can use now.
    pub(crate) fn usable(self) -> BTreeMap<SdcId, BTreeSet<SdtId>> {
        let mut usable: BTreeMap<SdcId, BTreeSet<SdtId>> = BTreeMap::new();
        for path in self.serving().filter_map(|target| self.report(target.id)).flat_map(|report| &report.paths) {
            usable.entry(path.host).or_default().insert(path.target);
        }
        usable
    }

    /// The same without the targets that report a volume of the host which they cannot serve.
    fn working(self) -> BTreeMap<SdcId, BTreeSet<SdtId>> {
        let mut working = self.usable();
        for (host, targets) in &mut working {
            targets
                .retain(|sdt| self.report(*sdt).is_some_and(|report| report.hosts.iter().all(|own| own.host != *host)));
        }
        working.retain(|_, targets| !targets.is_empty());
        working
    }

    /// For how long a running target has had no path of a host, in milliseconds.
    pub(crate) fn missing_ms(self, sdt: SdtId, host: SdcId) -> u64 {
        self.heard(sdt).map_or(0, |heard| heard.at.ms_since(heard.hosts.get(&host).copied().unwrap_or(heard.since)))
    }

    /// The hosts with volumes that would have no path without these targets. A new leader goes by the holders.
    pub(crate) fn cut_off_without(self, leaving: &BTreeSet<SdtId>) -> BTreeSet<SdcId> {
        let (connected, mut usable) = (self.usable(), self.working());
        for (_, host, holder) in self.state.held_mappings().filter(|_| !self.is_known()) {
            usable.entry(host).or_default().insert(holder);
        }
        // A host without a working path may still use some of its volumes.
        let is_cut_off =
            |host: &SdcId| usable.get(host).or(connected.get(host)).is_some_and(|targets| targets.is_subset(leaving));
        let mapped = self.state.mappings().values().filter(|mapping| !mapping.revoked && !leaving.is_empty());
        mapped.map(|mapping| mapping.sdc).filter(is_cut_off).collect()
    }

    /// Refuses to take the last path of a host.
    pub(crate) fn check_stop(self, leaving: &BTreeSet<SdtId>) -> Result<(), CommandError> {
        let hosts = self.cut_off_without(leaving);
        if hosts.is_empty() {
            return Ok(());
        }
        let names = named(hosts.iter().filter_map(|host| self.state.sdcs().get(host)).map(client_name));
        Err(CommandError::new(
            ErrorCode::WrongState,
            format!("The NVMe hosts {names} would have no path to their volumes"),
            "first connect them to another working target with `nvme connect-all`; see `scli nvme-host list` and `scli alert list`",
        ))
    }

    pub(crate) fn view(self) -> NvmeView {
        let nvme = &self.state.nvme;
        let target = |target: &Target| TargetView {
            state: self.state_of(target),
            version: self.observed.versions.of(PeerRole::Sdt(target.id)).map(str::to_owned),
            target: target.clone(),
        };
        NvmeView {
            targets: nvme.targets.values().map(target).collect(),
            paths: self.all().cloned().collect(),
            namespaces: nvme.namespaces.values().cloned().collect(),
            secrets: nvme.secrets.values().map(|secrets| (secrets.host, secrets.of_targets.is_some())).collect(),
        }
    }
}

/// Refuses or completes an administrator's command by what only the leader knows.
pub fn admit(
    state: &State,
    observed: &Observed,
    now: Nanos,
    command: AdminCommand,
) -> Result<AdminCommand, CommandError> {
    let AdminCommand::Nvme(nvme) = &command else { return Ok(command) };
    let paths = Paths::of(state, observed, now);
    match nvme {
        NvmeCommand::AddTarget { .. } | NvmeCommand::AddHost { .. } => check_servers(state, observed)?,
        NvmeCommand::ChangeTarget {
            sdt,
            change: TargetChange::StartMaintenance { force: false } | TargetChange::Remove { force: false },
        } => paths.check_stop(&state.find_target(sdt).map(|target| target.id).into_iter().collect())?,
        NvmeCommand::Balance { .. } => {
            let paths = paths.working().into_iter().map(|(host, targets)| (host, Vec::from_iter(targets))).collect();
            return Ok(AdminCommand::Nvme(NvmeCommand::Balance { paths }));
        }
        NvmeCommand::SetHostSecrets { host, force: false, .. }
            if state.find_nvme_host(host).is_ok_and(|host| paths.all().any(|path| path.host == host.id)) =>
        {
            return Err(CommandError::new(
                ErrorCode::WrongState,
                "The host is connected. If it reconnects without the new secret, Linux removes its devices",
                "disconnect it first. Or give it the new secret in /sys/class/nvme/*/dhchap_secret, and use --force",
            ));
        }
        _ => {}
    }
    Ok(command)
}

/// Earlier data servers can read neither the new objects of the map nor the tickets of targets.
fn check_servers(state: &State, observed: &Observed) -> Result<(), CommandError> {
    let is_old = |sds| matches!(observed.versions.of(PeerRole::Sds(sds)), Some("0.1.0" | "0.2.0"));
    let old = named(state.sds().values().filter(|sds| is_old(sds.id)).map(|sds| &sds.name));
    if old.is_empty() {
        return Ok(());
    }
    let message = format!("These data servers run a release without NVMe: {old}");
    Err(CommandError::new(ErrorCode::WrongState, message, "upgrade them, then try again"))
}
