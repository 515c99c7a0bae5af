//! Which replica serves a request, and whether it may answer a read without a step.

use mdm_api::config::PgConfig;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, SdsId};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::client::{ClientError, ClientRequest};
use sds_replica::{Leases, Replica, Role};

use super::Groups;
use super::group::Group;
use crate::process::Process;

impl Groups {
    /// The device of this server that leads the group.
    #[inline(always)]
    pub(crate) fn leader(&self, process: &Process, request: &ClientRequest) -> Result<DeviceId, ClientError> {
        // A replica that serves has the map's configuration, and it is needed next anyway.
        if let Some(settled) = self.settled(request.pg).filter(|_| !self.avoids_fast_reads)
            && request.epoch <= settled.epoch
        {
            return Ok(settled.device);
        }
        if let Some((device, group)) = self.first_of(request.pg)
            && group.replica.role() == Role::Primary
            && group.replica.config().is_some_and(|config| request.epoch <= config.epoch)
        {
            return Ok(device);
        }
        let config = process.map().pg(request.pg).ok_or(ClientError::Retry)?;
        if request.epoch > config.epoch {
            return Err(ClientError::Retry); // F12: the map is behind the client's
        }
        let wrong = || {
            let newer = (config.epoch > request.epoch).then(|| Box::new(config.clone()));
            ClientError::WrongPrimary(newer)
        };
        let primary = config.primary.ok_or_else(wrong)?;
        let record = process.map().device(primary).ok_or(ClientError::Retry)?;
        if record.sds != process.sds() {
            return Err(wrong());
        }
        if Some(config.primary_incarnation) != process.incarnation() || self.get(request.pg, primary).is_none() {
            return Err(ClientError::Retry);
        }
        Ok(primary)
    }

    /// The replicas here that lead, or are about to.
    pub(crate) fn leading(&self) -> impl Iterator<Item = (PgId, DeviceId)> {
        let leads = |device, group: &Group| {
            group.last_sent.as_ref().is_some_and(|sent| sent.config.primary == Some(device))
                || group.replica.role().leads()
        };
        self.iter().filter(move |(_, device, group)| leads(*device, group)).map(|(pg, device, _)| (pg, device))
    }

    /// The groups whose primary the map says is in this process, and that are not active under that appointment.
    pub(crate) fn inactive<'a>(&'a self, process: &'a Process) -> impl Iterator<Item = PgId> {
        let me = process.incarnation();
        let is_active = |config: &PgConfig, primary: DeviceId| {
            self.get(config.pg, primary).is_some_and(|group| group.serving_term() == Some(config.term))
        };
        let appointed = process.own_configs().filter(move |config| Some(config.primary_incarnation) == me);
        appointed
            .filter(move |config| config.primary.is_some_and(|own| process.is_own(own) && !is_active(config, own)))
            .map(|config| config.pg)
    }

    /// True if the replica need not see this read.
    pub(crate) fn allows_fast_read(
        &self,
        now: Nanos,
        (pg, device): (PgId, DeviceId),
        layer: LayerKey,
        blocks: BlockRange,
    ) -> bool {
        // A replica with lost blocks must see its reads, to learn that an error has passed.
        let is_calm = |replica: &Replica| replica.lost_blocks() == 0 && !replica.is_changing(layer, blocks);
        let is_settled = self.settled(pg).is_some_and(|settled| settled.device == device);
        !self.avoids_fast_reads
            && self.is_current(now, pg, device)
            && (is_settled || self.replica(pg, device).is_some_and(is_calm))
    }

    /// True if the committed content of the replica's store is the group's at this moment (I13, I25).
    pub(crate) fn is_current(&self, now: Nanos, pg: PgId, device: DeviceId) -> bool {
        let Some(context) = &self.context else { return false };
        match self.settled(pg).filter(|settled| settled.device == device) {
            Some(settled) => settled.is_current(now, &context.leases),
            None => self.get(pg, device).is_some_and(|group| group.replica.is_current(now, context)),
        }
    }

    /// A fast read has begun. A primary that serves reads goes on asking for leases.
    pub(crate) fn note_fast_read(
        &mut self,
        pg: PgId,
        device: DeviceId,
        mut want_lease: impl FnMut(SdsId, &mut Leases),
    ) {
        self.stepped.push((pg, device));
        let Some(context) = &mut self.context else { return };
        let want = |server| want_lease(server, &mut context.leases);
        if let Some(settled) = self.settled.get(pg).filter(|settled| settled.device == device) {
            settled.servers().for_each(want);
        } else if let Some(group) = self.all.get_mut(pg, device).filter(|group| group.replica.role().leads()) {
            group.locations().iter().map(|location| location.server).for_each(want);
            group.has_reads = true;
            group.summarise(&mut self.settled);
        }
    }
}
