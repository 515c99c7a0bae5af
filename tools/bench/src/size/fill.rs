//! Puts layers on the disk of a stopped server, by driving its store directly. That costs far less than writes do.

use anyhow::{Context, bail, ensure};
use mdm_api::epoch::{Nanos, Seq, Version};
use mdm_api::model::Volume;
use mdm_core::State;
use rig::Medium;
use rig::hollow::Backing;
use sds_api::block::{BLOCK_BYTES, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::checksum::block_checksums;
use sds_api::store::{LayerContent, Request, Token};
use sds_store::action::Action;
use sds_store::event::Event;
use sds_store::open::OpenParameters;
use sds_store::store::Store;
use sds_store::superblock::{Copy, SuperBlock};

use super::client::group_of;
use super::disk::Disk;

/// Layers that share journal frames.
const TOGETHER: usize = 64;

/// One layer in each of the first chunks of a volume.
pub struct Family {
    /// As it was when it wrote to these layers.
    pub volume: Volume,
    pub chunks: u64,
    pub blocks: BlockMap,
}

pub fn fill(disk: &mut Disk, state: &State, families: &[Family]) -> anyhow::Result<()> {
    let mut parameters = OpenParameters { size_bytes: disk.geometry.size_bytes, ..OpenParameters::default() };
    parameters.options.scrub_period_ms = 0;
    let mut store = disk.medium.open(parameters)?.store;
    for Family { volume, chunks, blocks } in families {
        let data = AlignedBuf::zeroed(usize::from(blocks.count()) * BLOCK_BYTES).freeze();
        let checksums = block_checksums(&data);
        let install = |index| {
            let pg = group_of(volume, index);
            let content = LayerContent {
                version: Version { term: state.pg(pg)?.term, seq: Seq(1) },
                present: *blocks,
                zeroed: BlockMap::EMPTY,
                checksums: checksums.clone(),
                data: vec![data.clone()],
                is_packed: false,
            };
            let layer = LayerKey { chunk: ChunkId { vtree: volume.vtree, index }, snap_seq: volume.snap_seq };
            Some(Request::Install { pg, layer, content })
        };
        for first in (0..*chunks).step_by(TOGETHER) {
            let requests: Option<_> = (first..*chunks).take(TOGETHER).map(install).collect();
            complete(&mut store, disk, requests.context("a group is missing")?)?;
        }
    }
    complete(&mut store, disk, vec![Request::Checkpoint])
}

/// Gives a disk the content of another one. It keeps its identity.
pub fn mirror(from: &Disk, to: &mut Disk) -> anyhow::Result<()> {
    let [Ok(Copy::Good(mut block)), Ok(Copy::Good(own))] =
        [from, to].map(|disk: &Disk| disk.medium.backing.read(0, BLOCK_BYTES).map(|page| SuperBlock::decode(&page)))
    else {
        bail!("a super block is bad");
    };
    block.device = own.device;
    block.incarnation = own.incarnation;
    *to = from.clone();
    for offset in block.geometry.super_offsets {
        to.medium.backing.write(offset, &block.encode())?;
    }
    Ok(())
}

fn complete(store: &mut Store, disk: &mut Disk, requests: Vec<Request>) -> anyhow::Result<()> {
    let mut unanswered = requests.len();
    let mut actions = Vec::new();
    for (number, request) in (0..).zip(requests) {
        store.handle(Nanos(0), Event::Request { token: Token(number), request }, &mut actions);
    }
    store.step(Nanos(0), Event::Tick, &mut actions);
    while !actions.is_empty() || store.wants_slice() {
        for action in std::mem::take(&mut actions) {
            match action {
                Action::Disk(request) => {
                    store.handle(Nanos(0), Event::Disk(disk.medium.at_once(request)), &mut actions)
                }
                Action::Done { result, .. } => result.map(|_| unanswered -= 1).context("filling a store")?,
                // Without a state, the store keeps the few entries of the group.
                Action::WantState { .. } => {}
                other => bail!("while a store was filled: {other:?}"),
            }
        }
        store.step(Nanos(0), Event::Tick, &mut actions);
    }
    ensure!(unanswered == 0, "a store that was being filled has not answered");
    Ok(())
}
