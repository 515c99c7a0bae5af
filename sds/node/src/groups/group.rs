//! One replica with what it was sent last, and the configuration that the map gives its group.

use std::collections::BTreeMap;

use mdm_api::config::PgConfig;
use mdm_api::copy_state::CopyState;
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation};
use mdm_api::model::{self, DeviceState};
use sds_replica::{MemberLocation, Replica, Role, Urgency};

use super::deadlines::Timer;
use super::settled::SettledTable;
use crate::process::Process;

/// What a replica needs to know of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupConfig {
    pub(super) config: PgConfig,
    pub(super) min_isr: u8,
    pub(super) urgency: Urgency,
    pub(super) locations: Vec<MemberLocation>,
}

impl GroupConfig {
    /// The group's configuration, its pool's policy, and where its members are.
    pub(crate) fn of(process: &Process, pg: PgId) -> Option<Self> {
        let config = process.map().pg(pg)?.clone();
        let pool = process.map().storage_pool(pg.pool);
        let (copies, min_isr) = pool.map_or((0, 1), |pool| (usize::from(pool.copies), pool.min_isr));
        let stays =
            |device: &&DeviceId| process.map().device(**device).is_some_and(|own| own.state == DeviceState::Normal);
        // A copy that moves within a fault unit is in sync on two devices, and counts once. Replicas count devices.
        let doubled = config.isr.len() - process.spread(&config.isr).max(1);
        let min_isr = min_isr.saturating_add(u8::try_from(doubled).unwrap_or(u8::MAX));
        let urgency = match config.isr.len() - doubled {
            1 => Urgency::LastCopy,
            spread if spread.min(config.isr.iter().filter(stays).count()) < copies => Urgency::MissingCopy,
            _ => Urgency::Balance,
        };
        let is_hard_disk = pool.is_some_and(|pool| !pool.media.is_ssd());
        let location = |device: &DeviceId| {
            let model::Device { sds: server, stalled: is_stalled, .. } = *process.map().device(*device)?;
            let record = process.map().sds(server)?;
            let (incarnation, is_down) = (record.incarnation?, !record.connected);
            Some(MemberLocation { device: *device, server, incarnation, is_down, is_stalled, is_hard_disk })
        };
        let is_present = |at: &MemberLocation| {
            let is_open =
                |own: &model::Device| own.opened_by == Some(at.incarnation) && own.state != DeviceState::Failed;
            !at.is_down && process.map().device(at.device).is_some_and(is_open)
        };
        let former = config.extra.kept.iter().filter_map(|kept| location(&kept.device)).filter(is_present);
        let locations = config.isr.iter().chain(&config.learners).filter_map(location).chain(former).collect();
        Some(Self { config, min_isr, urgency, locations })
    }

    pub(crate) fn config(&self) -> &PgConfig {
        &self.config
    }
}

/// A replica, and what it was sent last.
pub(crate) struct Group {
    pub(super) replica: Replica,
    pub(super) timer: Timer,
    /// It is in `Groups::reported`.
    pub(super) is_reported: bool,
    /// The table of settled primaries may have its summary.
    pub(super) is_summarised: bool,
    /// A read has missed its summary since its last general step. Only then do writes renew the summary.
    pub(super) has_reads: bool,
    /// When a client last asked it for a read as a secondary.
    pub(super) read_at: Nanos,
    /// Set only by `Groups::set_config`.
    pub(super) last_sent: Option<GroupConfig>,
    /// Members to which it knows of a connection, and to which process.
    pub(super) connected: BTreeMap<DeviceId, ProcessIncarnation>,
}

impl Group {
    pub(super) fn new(replica: Replica) -> Self {
        Self {
            replica,
            timer: Timer::UNSET,
            is_reported: false,
            is_summarised: false,
            has_reads: false,
            read_at: Nanos(0),
            last_sent: None,
            connected: BTreeMap::new(),
        }
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The configuration that it was sent last.
    pub(crate) fn config(&self) -> Option<&PgConfig> {
        self.last_sent.as_ref().map(|sent| &sent.config)
    }

    pub(super) fn summarise(&mut self, table: &mut SettledTable) {
        if let Some(settled) = self.replica.settled() {
            table.insert(settled);
            self.is_summarised = true;
        }
    }

    /// Drops its summary, which a change would outdate.
    pub(super) fn for_change(&mut self, pg: PgId, table: &mut SettledTable) -> &mut Self {
        if std::mem::take(&mut self.is_summarised) {
            table.remove(pg);
        }
        self
    }

    /// Where its members are, itself included.
    pub(crate) fn locations(&self) -> &[MemberLocation] {
        self.last_sent.as_ref().map_or(&[], |sent| &sent.locations)
    }

    /// True if the metadata managers want to hear of it: a member of an ISR that nobody leads, or a primary with learners.
    pub(super) fn is_to_be_reported(&self, device: DeviceId) -> bool {
        let leads = |config: &PgConfig| config.primary == Some(device) && !config.learners.is_empty();
        self.is_unled(device) || self.last_sent.as_ref().is_some_and(|sent| leads(&sent.config))
    }

    /// True if nobody leads it as far as is known here, and it may have to: a member of the ISR, or a learner, should the ISR be
    /// given up.
    pub(crate) fn is_unled(&self, device: DeviceId) -> bool {
        let Some(config) = self.last_sent.as_ref().map(|sent| &sent.config) else { return false };
        let is_learner = config.primary.is_none() && self.replica.role() == Role::Learner;
        is_learner || (config.primary.is_none() || self.replica.is_at_rest()) && config.isr.contains(&device)
    }

    /// The term in which it serves as primary, if it does.
    pub(crate) fn serving_term(&self) -> Option<Term> {
        let term = self.last_sent.as_ref().map(|sent| sent.config.term);
        term.filter(|_| self.replica.role() == Role::Primary)
    }

    /// What it holds, for the metadata managers.
    pub(crate) fn copy_state(&self) -> CopyState {
        let status = self.replica.status();
        match status.role {
            Role::Learner if !status.complete => CopyState::Begun,
            Role::Learner if status.suspect => CopyState::Suspect,
            _ => CopyState::Whole(status.last),
        }
    }
}
