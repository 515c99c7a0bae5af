//! Trouble with the disks of a site: a pool that fills up, and a block without any good copy.

use bytes::Bytes;
use mdm_api::command::{AdminCommand as Admin, CommandAnswer};
use mdm_api::model::AccessMode;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{GroupChange as Change, MemberKey};
use sdc_client::io::IoRequest;

use super::admin::{change, insist, stop_users, sync, wait};
use super::env::Env;
use super::oracle::Data;
use super::tenants::back_up_all;
use super::users::User;
use super::{Site, Sites, id_ref};
use crate::clock::SECOND;
use crate::history::BLOCK;
use crate::host::Host;

/// The disks of a site whose pool is filled.
pub(super) const SMALL_DEVICE: u64 = 76 << 20;
/// More than such a pool takes.
const FILLER_CHUNKS: u64 = 96;

/// Writes to another volume until the faults are over, and then removes it.
pub(super) async fn fill_pool(env: &Env) -> Result<(), String> {
    let is_small = |site: &Site| env.with(|sites| sites.worlds[*site].core.plan.device_bytes == SMALL_DEVICE);
    let Some(site) = (0..2).find(is_small) else { return Ok(()) };
    let size_bytes = FILLER_CHUNKS * CHUNK_BYTES;
    let add =
        Admin::AddVolume { name: "filler".to_owned(), storage_pool: None, size_bytes, labels: Default::default() };
    let Ok(CommandAnswer::Volume { id, .. }) = env.command(site, add).await else { return Ok(()) };
    let user = User { env: env.clone(), site };
    let volumes = [(MemberKey(0), id)];
    let words = env.with(|sites| Vec::from_iter((0..CHUNK_BYTES / 8).map(|_| sites.rng.word().to_le_bytes())));
    let data = sds_api::buf::aligned(words.into_flattened().into());
    let calm = || env.until(|sites| (!sites.has_faults).then_some(()));
    env.sleep(10 * SECOND).await;
    if let Some(devices) = user.map(&volumes, AccessMode::ReadWrite).await {
        let fill = async {
            for offset in (0..size_bytes).step_by(CHUNK_BYTES as usize) {
                let write = IoRequest::Write { offset, data: data.clone() };
                drop(env.io(env.with(|sites| sites.user(site)), devices[0].mapped, write).await);
            }
        };
        futures_util::future::select(Box::pin(fill), Box::pin(calm())).await;
    }
    calm().await;
    let remove = async {
        while env.until(|sites| Some(sites.worlds[site].state()?.volumes().contains_key(&id))).await {
            user.unmap(&volumes).await;
            drop(env.command(site, Admin::RemoveVolume { volume: id_ref(id), only_snapshot: false }).await);
            env.sleep(SECOND).await;
        }
    };
    wait(env, "the volume that fills the pool is not removed", remove).await
}

/// All copies of a new block go bad at the source. The target must say so, and keep a cut without that gap.
pub(super) async fn lose_block(env: &Env) -> Result<(), String> {
    stop_users(env).await?;
    let site = env.with(|sites| sites.source());
    let user = User { env: env.clone(), site };
    let volumes = [env.with(|sites| sites.members(site).1[0])];
    sync(env, site).await?;
    change(env, site, Change::Pause { drops_cuts: false }).await.map_err(|error| error.to_string())?;
    let allow = Admin::SetAccessLimit { volume: id_ref(volumes[0].1), access: AccessMode::ReadWrite };
    wait(env, "the volume stays read-only", insist(env, site, allow)).await?;
    let devices = user.map(&volumes, AccessMode::ReadWrite).await.ok_or("the volume cannot be mapped")?;
    let write = async |byte: u8| {
        let data = sds_api::buf::aligned(Bytes::from(vec![byte; BLOCK]));
        let written =
            env.io(env.with(|sites| sites.user(site)), devices[0].mapped, IoRequest::Write { offset: 0, data });
        wait(env, "a write hangs", written).await?.map_err(|error| error.to_string())
    };
    env.with(|sites| sites.oracle.begin(site, Data::Any, sites.worlds[site].core.now));
    write(0xee).await?;
    env.sleep(3 * SECOND).await;
    env.with(|sites| rot(sites, site, &[0xee; BLOCK]));
    change(env, site, Change::Resume).await.map_err(|error| error.to_string())?;
    sync(env, site).await?;
    back_up_all(env, site).await;
    env.with(|sites| {
        let cuts = sites.groups[1 - site].as_ref().map_or(&[][..], |group| &group.cuts);
        sites.marks.hit_if("a cut lacked a block", cuts.iter().any(|cut| !cut.lost.is_empty()));
        cuts.iter().find(|cut| cut.lost.is_empty()).map(drop).ok_or("I47: the target has no cut without lost blocks")
    })?;
    write(0xdd).await?;
    user.unmap(&volumes).await;
    env.with(|sites| sites.has_users = true);
    Ok(())
}

fn rot(sites: &mut Sites, site: Site, content: &[u8]) {
    let world = &mut sites.worlds[site];
    world.core.watch.may_lose_blocks = true;
    for (node, slot) in Vec::from_iter(world.core.directory.devices.values().copied()) {
        world.note_damage(node, slot);
        if let Host::Sds(host) = &mut world.hosts[node] {
            host.slots[slot].disk.rot_last_copy(content);
        }
    }
}
