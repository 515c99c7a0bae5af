//! The users of a site: a writer, who uses the volumes whenever they are open, and an auditor, who reads every cut.

use std::collections::BTreeSet;

use mdm_api::command::{AdminCommand as Admin, CommandAnswer, NewSnapshot};
use mdm_api::ids::VolumeId;
use mdm_api::model::{AccessMode, Limits};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{Cut, MemberKey};
use mdm_api::task::TaskVolume;
use sdc_client::io::{IoOutput, IoRequest};

use super::admin::insist;
use super::env::Env;
use super::oracle::{Data, Image};
use super::{Site, Sites, USER, id_ref};
use crate::clock::{MS, SECOND};
use crate::history::BLOCK;
use crate::host::sdc::mailbox::Mapped;

/// Only so many blocks at the start of each chunk are used.
const BLOCKS: u64 = 4;
const CHUNKS_MAX: u64 = 5;

/// A mapped volume.
#[derive(Clone, Copy)]
pub(super) struct Device {
    key: MemberKey,
    pub(super) mapped: Mapped,
    chunks: u64,
}

pub(super) struct User {
    pub(super) env: Env,
    pub(super) site: Site,
}

impl User {
    /// Never returns unless a check fails.
    pub(super) async fn write(self) -> Result<(), String> {
        let (env, site) = (&self.env, self.site);
        // A snapshot of a volume, and what it holds.
        let mut saved = None;
        loop {
            let may_begin = |sites: &mut Sites| {
                sites.has_users && sites.groups[site].as_ref().is_some_and(|own| own.role.is_open())
            };
            env.until(|sites| may_begin(sites).then(|| sites.busy_users += 1)).await;
            if env.with(|sites| std::mem::take(&mut sites.has_lost_data[site])) {
                saved = None;
            }
            let (era, volumes) = env.with(|sites| sites.members(site));
            let devices = self.map(&volumes, AccessMode::ReadWrite).await;
            let devices = devices.filter(|_| env.with(|sites| sites.members(site)) == (era, volumes.clone()));
            let mut last = None;
            if let Some(devices) = devices
                && let Some(image) = self.read(&devices).await?
            {
                env.with(|sites| sites.oracle.check_site(site, &image, sites.worlds[site].core.now))?;
                last = self.change(&devices, image).await.map(|image| (devices, image));
            }
            self.unmap(&volumes).await;
            if let Some((devices, image)) = last {
                self.maintain(&devices, image, (era, &mut saved)).await;
            }
            env.with(|sites| sites.busy_users -= 1);
            env.linger(2 * SECOND).await;
        }
    }

    /// Zeroes the blocks whose stripes are lost, as the alert advises. A target gets them with the next cut.
    pub(super) async fn write_unreadable_blocks(&self) {
        let (env, site) = (&self.env, self.site);
        if !env.with(|sites| sites.worlds[site].core.plan.coding.is_on && sites.source() == site) {
            return;
        }
        let volumes = env.with(|sites| sites.members(site).1);
        for (_, id) in &volumes {
            insist(env, site, Admin::SetAccessLimit { volume: id_ref(id), access: AccessMode::ReadWrite }).await;
        }
        let (place, length) = (env.with(|sites| sites.user(site)), BLOCKS * BLOCK as u64);
        for device in self.map(&volumes, AccessMode::ReadWrite).await.unwrap_or_default() {
            for offset in (0..device.chunks).map(|chunk| chunk * CHUNK_BYTES) {
                while env.io(place, device.mapped, IoRequest::Read { offset, length }).await.is_err() {
                    let is_written = env.io(place, device.mapped, IoRequest::Zero { offset, length }).await.is_ok();
                    env.with(|sites| sites.marks.hit_if("a lost stripe was written again", is_written));
                    env.sleep(200 * MS).await;
                }
            }
        }
        self.unmap(&volumes).await;
    }

    /// `None` if a write has failed.
    async fn change(&self, devices: &[Device], mut image: Image) -> Option<Image> {
        let (env, site) = (&self.env, self.site);
        for _ in 0..env.below(60) {
            env.linger(150 * MS).await;
            let device = *devices
                .get(env.below(devices.len().max(1) as u64) as usize)
                .filter(|_| env.with(|sites| sites.has_users))?;
            let (chunk, first) = (env.below(device.chunks), env.below(BLOCKS));
            let (first, count) = (chunk * CHUNK_BYTES / BLOCK as u64 + first, 1 + env.below(BLOCKS - first));
            let (offset, blocks) = (first * BLOCK as u64, image.entry(device.key).or_default());
            let request = if env.below(6) == 0 {
                blocks.retain(|block, _| !(first..first + count).contains(block));
                IoRequest::Zero { offset, length: count * BLOCK as u64 }
            } else {
                let number = env.with(|sites| {
                    sites.writes += 1;
                    sites.writes
                });
                blocks.extend((first..first + count).map(|block| (block, number)));
                IoRequest::Write {
                    offset,
                    data: sds_api::buf::aligned(number.to_le_bytes().repeat(count as usize * BLOCK / 8).into()),
                }
            };
            env.with(|sites| sites.oracle.begin(site, Data::Known(image.clone()), sites.worlds[site].core.now));
            env.io(env.with(|sites| sites.user(site)), device.mapped, request).await.ok()?;
            env.with(|sites| sites.oracle.settle(site, Data::Known(image.clone()), sites.worlds[site].core.now));
        }
        Some(image)
    }

    /// Now and then the owner grows a volume, takes a snapshot of it, or goes back to that.
    async fn maintain(
        &self,
        devices: &[Device],
        mut image: Image,
        (era, saved): (u64, &mut Option<(Device, VolumeId, Image)>),
    ) {
        let (env, site) = (&self.env, self.site);
        let Some(device) = devices.get(env.below(devices.len().max(1) as u64) as usize).copied() else { return };
        let volume = id_ref(device.mapped.0.id);
        let is_same_era = || env.with(|sites| sites.members(site).0 == era);
        match (env.below(4), saved.take()) {
            (0, _) => {
                let size_bytes = CHUNKS_MAX.min(device.chunks + 1) * CHUNK_BYTES;
                drop(env.command(site, Admin::ResizeVolume { volume, size_bytes }).await);
            }
            (1, None) => {
                let snapshots =
                    vec![NewSnapshot { volume, name: format!("own{}", env.now()), labels: Default::default() }];
                let answer =
                    env.command(site, Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true }).await;
                if let (Ok(CommandAnswer::Snapshots { volumes, .. }), true) = (answer, is_same_era()) {
                    *saved = Some((device, volumes[0], image));
                }
            }
            (_, Some((device, snapshot, mut older))) if is_same_era() && image.contains_key(&device.key) => {
                image.extend(older.remove_entry(&device.key));
                env.with(|sites| sites.oracle.begin(site, Data::Known(image), sites.worlds[site].core.now));
                let answer = env
                    .command(site, Admin::RestoreVolume { volume: None, snapshot: id_ref(snapshot), keep: None })
                    .await;
                env.with(|sites| {
                    sites.marks.hit_if("a member was restored", answer.is_ok());
                    // The command has waited for a whole change of roles.
                    if sites.members(site).0 != era {
                        sites.oracle.begin(site, Data::Any, 0);
                    }
                });
            }
            _ => {}
        }
    }

    /// Never returns unless a check fails.
    pub(super) async fn audit(self) -> Result<(), String> {
        let (env, site, mut done) = (&self.env, self.site, BTreeSet::new());
        loop {
            let next = |sites: &mut Sites| {
                let mut cuts = sites.groups[site].as_ref().filter(|_| sites.has_users)?.cuts.iter();
                let cut =
                    cuts.rfind(|cut| !cut.is_doubtful && cut.lost.is_empty() && !done.contains(&cut.id)).cloned()?;
                sites.busy_users += 1;
                Some(cut)
            };
            let cut = env.until(next).await;
            if self.check_cut(&cut).await? {
                done.insert(cut.id);
            }
            env.with(|sites| sites.busy_users -= 1);
            env.linger(200 * MS).await;
        }
    }

    /// False if it could not be read.
    pub(super) async fn check_cut(&self, cut: &Cut) -> Result<bool, String> {
        let Some(image) = self.look(&Vec::from_iter(cut.snapshots.clone())).await? else { return Ok(false) };
        self.env.with(|sites| {
            // A rescue may have come meanwhile.
            if sites.groups[self.site].as_ref().and_then(|group| group.cut(cut.id)).is_some_and(|own| !own.is_doubtful)
            {
                let is_copy = sites.oracle.cuts.get(&cut.id).is_some_and(|moment| moment.site != self.site);
                sites.marks.hit_if("a landed cut was read", is_copy);
                sites.oracle.check_cut(cut.id, image)?;
            }
            Ok(true)
        })
    }

    /// What these volumes hold, unless they cannot be read now.
    pub(super) async fn look(&self, volumes: &[(MemberKey, VolumeId)]) -> Result<Option<Image>, String> {
        let image = match self.map(volumes, AccessMode::ReadOnly).await {
            Some(devices) => self.read(&devices).await?,
            None => None,
        };
        self.unmap(volumes).await;
        Ok(image)
    }

    pub(super) async fn map(&self, volumes: &[(MemberKey, VolumeId)], access: AccessMode) -> Option<Vec<Device>> {
        let mut devices = Vec::new();
        for &(key, id) in volumes {
            let map = Admin::MapVolume {
                volume: id_ref(id),
                sdc: USER.into(),
                access,
                limits: Limits::default(),
                allow_multiple: true,
            };
            let CommandAnswer::Mapping { sdc, .. } = self.env.command(self.site, map).await.ok()? else { return None };
            devices.push(self.env.with(|sites| {
                let state = sites.worlds[self.site].state()?;
                let mapped = state.mappings().get(&(id, sdc)).filter(|own| !own.revoked)?.mapped;
                let chunks = state.volumes().get(&id)?.size_bytes / CHUNK_BYTES;
                Some(Device { key, mapped: (TaskVolume { id, mapped }, state.revision()), chunks })
            })?);
        }
        Some(devices)
    }

    pub(super) async fn unmap(&self, volumes: &[(MemberKey, VolumeId)]) {
        for &(_, id) in volumes {
            let is_mapped =
                |sites: &mut Sites| {
                    let state = sites.worlds[self.site].state()?;
                    Some(state.mappings().values().any(|own| {
                        own.volume == id && !own.revoked && own.job.is_none() && !state.is_replicator(own.sdc)
                    }))
                };
            while self.env.until(is_mapped).await {
                if self
                    .env
                    .command(self.site, Admin::UnmapVolume { volume: id_ref(id), sdc: Some(USER.into()) })
                    .await
                    .is_err()
                {
                    self.env.sleep(200 * MS).await;
                }
            }
        }
    }

    async fn read(&self, devices: &[Device]) -> Result<Option<Image>, String> {
        let (place, mut image) = (self.env.with(|sites| sites.user(self.site)), Image::new());
        for device in devices {
            let blocks = image.entry(device.key).or_default();
            for offset in (0..device.chunks).map(|chunk| chunk * CHUNK_BYTES) {
                let read = IoRequest::Read { offset, length: BLOCKS * BLOCK as u64 };
                let Ok(IoOutput::Data(pieces)) = self.env.io(place, device.mapped, read).await else { return Ok(None) };
                for (block, bytes) in (offset / BLOCK as u64..).zip(pieces.concat().chunks(BLOCK)) {
                    let words = bytes.as_chunks::<8>().0;
                    if words.iter().any(|word| *word != words[0]) {
                        return Err(format!("I36: block {block} of {} holds what nobody wrote", device.mapped.0.id));
                    }
                    blocks.extend(Some((block, u64::from_le_bytes(words[0]))).filter(|(_, number)| *number > 0));
                }
            }
        }
        Ok(Some(image))
    }
}
