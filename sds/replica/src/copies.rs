//! Work of a learner in the order of its stream: copies, patches, removals, the end.

use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::DeviceId;
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::store::{LayerContent, Request, Token};
use sds_api::stripe::{CodedLayer, Stripe};

use crate::limits::{COPY_BATCH_LAYERS, COPY_WINDOW, SMALL_LAYER_BLOCKS};
use crate::replica::{Cx, Purpose, Replica};
use crate::resync::patch::{merge, recover};

/// What a learner does in the order of the stream. Only copies of different layers are done together.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    Install { layer: LayerKey, copy: LayerContent },
    InstallCoded { layer: LayerKey, copy: Box<CodedLayer> },
    Patch(Patch),
    Remove { layers: Vec<LayerKey> },
    Complete,
}

/// Some blocks of a layer, and what they go on.
#[derive(Clone, Debug)]
pub(crate) struct Patch {
    pub(crate) layer: LayerKey,
    /// None for a whole copy in which blocks are lost: of what it replaces only those are wanted.
    pub(crate) base: Option<Version>,
    pub(crate) blocks: BlockMap,
    pub(crate) copy: LayerContent,
    /// The rest of a whole copy of a coded layer: its stripe, and the checksums of its cold blocks.
    pub(crate) cold: Option<(Stripe, Vec<u32>)>,
}

impl Patch {
    /// True if it holds only what it speaks of, and that intact (I21).
    pub(crate) fn verify(&self) -> bool {
        self.copy.present.union(self.copy.zeroed).is_within(&self.blocks) && self.copy.verify()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StreamWork {
    /// The last entry that came before it: none beyond may be committed before the work is done.
    pub(crate) position: Seq,
    work: Work,
}

/// Work that the store has in hand.
#[derive(Clone, Debug)]
pub(crate) struct Running {
    tokens: Vec<Token>,
    stream: u64,
    /// See [`StreamWork::position`].
    pub(crate) position: Seq,
    /// Operations that are done. They count when all are.
    done: u64,
}

impl Running {
    fn new(token: Token, stream: u64, position: Seq) -> Self {
        Self { tokens: vec![token], stream, position, done: 0 }
    }
}

impl Replica {
    pub(crate) fn on_stream_work(&mut self, cx: &mut Cx<'_>, from: DeviceId, verified: bool, work: Work) {
        let position = self.log.last().seq;
        let is_small = matches!(&work, Work::Install { copy, .. } if copy.present.count() <= SMALL_LAYER_BLOCKS);
        let Some(stream) = &mut self.follower.stream else { return };
        if verified && stream.work.len() < (COPY_WINDOW * COPY_BATCH_LAYERS) as usize + 2 {
            stream.work.push_back(StreamWork { position, work });
            stream.is_batch_open = is_small;
            return;
        }
        let id = stream.id;
        self.follower.stream = None;
        self.ask_stream(cx, from, id);
    }

    pub(crate) fn run_stream_work(&mut self, cx: &mut Cx<'_>) {
        if self.follower.running.is_some() {
            return;
        }
        let Some(stream) = &self.follower.stream else { return };
        let Some(next) = stream.work.front() else { return };
        if stream.is_batch_open && (stream.work.len() as u64) < COPY_BATCH_LAYERS {
            return;
        }
        // A drop before the copy must not take the copy with it.
        if self.drop_is_open(next.position) {
            return;
        }
        let (id, position) = (stream.id, next.position);
        let pg = self.me.pg;
        let request = match next.work.clone() {
            Work::Patch(patch) => return self.read_base(cx, patch, (id, position)),
            // What the primary has lost is perhaps still here.
            Work::Install { layer, copy } if copy.lost().next().is_some() => {
                let patch = Patch { layer, base: None, blocks: BlockMap::ALL, copy, cold: None };
                return self.read_base(cx, patch, (id, position));
            }
            Work::Install { layer, copy } => self.install(layer, copy),
            Work::InstallCoded { layer, copy } if copy.plain.lost().next().is_some() => {
                let CodedLayer { plain, stripe, checksums, .. } = *copy;
                let patch =
                    Patch { layer, base: None, blocks: BlockMap::ALL, copy: plain, cold: Some((stripe, checksums)) };
                return self.read_base(cx, patch, (id, position));
            }
            Work::InstallCoded { layer, copy } => self.install_coded(layer, copy),
            Work::Remove { layers } => {
                layers.iter().for_each(|layer| self.bad.layer_replaced(*layer, None));
                Request::RemoveLayers { pg, layers }
            }
            Work::Complete => {
                let is_fresh = stream.began_empty && self.lost_blocks() == 0;
                self.fresh_copy = is_fresh.then_some((self.me.device, self.now));
                self.trust.all_copied();
                self.follower.unread.clear();
                self.state_request()
            }
        };
        let token = self.store(cx, Purpose::StreamWork, request);
        let mut running = Running::new(token, id, position);
        let mut layers = Vec::new();
        while let Some(StreamWork { work: Work::Install { layer, .. }, .. }) = self.pop_stream_work() {
            layers.push(layer);
            let Some((layer, copy)) = self.copy_beside(&layers) else { break };
            let request = self.install(layer, copy);
            running.tokens.push(self.store(cx, Purpose::StreamWork, request));
        }
        self.follower.running = Some(running);
    }

    fn pop_stream_work(&mut self) -> Option<StreamWork> {
        self.follower.stream.as_mut()?.work.pop_front()
    }

    /// The next work, if it is a copy that may be installed together with those of these layers.
    fn copy_beside(&self, layers: &[LayerKey]) -> Option<(LayerKey, LayerContent)> {
        let next = self.follower.stream.as_ref()?.work.front()?;
        let Work::Install { layer, copy } = &next.work else { return None };
        let is_plain = copy.lost().next().is_none() && !self.drop_is_open(next.position);
        let fits = (layers.len() as u64) < COPY_BATCH_LAYERS && !layers.contains(layer);
        (is_plain && fits).then(|| (*layer, copy.clone()))
    }

    fn install(&mut self, layer: LayerKey, copy: LayerContent) -> Request {
        self.bad.layer_replaced(layer, Some(&copy));
        Request::Install { pg: self.me.pg, layer, content: copy }
    }

    fn install_coded(&mut self, layer: LayerKey, copy: Box<CodedLayer>) -> Request {
        self.bad.layer_replaced(layer, Some(&copy.plain));
        Request::InstallCoded { pg: self.me.pg, layer, content: copy }
    }

    /// Reads what a patch goes on.
    fn read_base(&mut self, cx: &mut Cx<'_>, patch: Patch, (id, position): (u64, Seq)) {
        let layer = patch.layer;
        let request = if patch.base.is_some() { Request::Capture { layer } } else { Request::Salvage { layer } };
        let token = self.store(cx, Purpose::PatchBase(layer), request);
        self.follower.running = Some(Running::new(token, id, position));
        self.follower.patch = Some(Box::new(patch));
        self.pop_stream_work();
    }

    /// What a patch goes on is in hand: the whole is installed, as a copy would be (F29).
    pub(crate) fn patch_base_read(&mut self, cx: &mut Cx<'_>, token: Token, result: StoreResult) {
        let running = self.follower.running.as_ref().filter(|running| running.tokens == [token]);
        let Some(&Running { stream: id, position, .. }) = running else { return };
        let Some(Patch { layer, base, blocks, copy, cold }) = self.follower.patch.take().map(|patch| *patch) else {
            return;
        };
        let is_wanted = self.follower.stream.as_ref().is_some_and(|stream| stream.id == id);
        let old = match result {
            Ok(Answer::Captured(old)) => Some(old),
            // The primary sends a patch only once all cold blocks are overwritten.
            Ok(Answer::Coded(old)) if old.stripe.cold.is_within(&blocks) => Some(old.plain),
            _ => None,
        };
        let whole = match (base, old) {
            (None, Some(old)) => Some(recover(copy, &old)),
            (None, None) => Some(copy),
            (Some(version), Some(old)) if old.version == version && old.verify() => {
                Some(recover(merge(&old, blocks, &copy), &old))
            }
            _ => None,
        };
        if let Some(copy) = whole.filter(|_| is_wanted) {
            let request = match cold {
                Some((stripe, checksums)) => {
                    self.install_coded(layer, Box::new(CodedLayer::new(copy, stripe, checksums)))
                }
                None => self.install(layer, copy),
            };
            let token = self.store(cx, Purpose::StreamWork, request);
            self.follower.running = Some(Running::new(token, id, position));
            return;
        }
        self.follower.running = None;
        let primary = self.config.as_ref().and_then(|config| config.primary);
        if let (true, Some(primary)) = (is_wanted, primary) {
            self.follower.unread.insert(layer);
            self.follower.stream = None;
            self.ask_stream(cx, primary, id);
        }
    }

    /// Work of the stream has ended, carried out or withdrawn.
    pub(crate) fn stream_work_done(&mut self, token: Token, is_carried_out: bool) {
        let Some(running) = self.follower.running.as_mut().filter(|running| running.tokens.contains(&token)) else {
            return;
        };
        running.tokens.retain(|other| *other != token);
        running.done += u64::from(is_carried_out);
        if let Some(running) = self.follower.running.take_if(|running| running.tokens.is_empty())
            && let Some(stream) = self.follower.stream.as_mut().filter(|stream| stream.id == running.stream)
        {
            stream.operations += running.done;
        }
    }
}
