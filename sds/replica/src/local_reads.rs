//! Reads at a secondary, for clients on its own host or in its zone. It answers at once or not at all: whatever it would have to wait for or
//! repair, it leaves to the primary.

use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{StoreError, StoreResult, blocks_of};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::client::ClientError;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Request;

use crate::action::Action;
use crate::event::ClientRef;
use crate::limits::REQUESTS_MAX;
use crate::primary::cut;
use crate::replica::{Cx, Purpose, Replica};

const ASK_THE_PRIMARY: ClientError = ClientError::WrongPrimary(None);

/// A read that the store has in hand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalRead {
    client: ClientRef,
    offset: u32,
    length: u32,
}

impl Replica {
    /// Takes a client's read in under read grants, if the committed blocks are the current ones (I25).
    pub(crate) fn read_locally(
        &mut self,
        cx: &mut Cx<'_>,
        client: ClientRef,
        layer: LayerKey,
        (offset, length): (u32, u32),
    ) -> Result<(), ClientError> {
        let blocks = BlockRange::touching(offset, length).ok_or(ClientError::OutOfRange)?;
        if self.is_changing(layer, blocks) || self.tokens.len() >= REQUESTS_MAX {
            return Err(ASK_THE_PRIMARY);
        }
        self.store(cx, Purpose::LocalRead(LocalRead { client, offset, length }), Request::Read { layer, blocks });
        Ok(())
    }

    /// True if an entry that is not known to be committed may change these blocks, in any layer. A client may have seen it already.
    pub fn is_changing(&self, read: LayerKey, range: BlockRange) -> bool {
        let changes = |entry: &Entry| match &entry.body {
            EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } => {
                layer.chunk == read.chunk && blocks.overlaps(range)
            }
            EntryBody::Elsewhere { layer } => layer.chunk == read.chunk,
            EntryBody::Drop { layers } => layers.vtree() == read.chunk.vtree,
            EntryBody::EpochStart { .. } | EntryBody::Encode { .. } => false,
            EntryBody::Merge { target, .. } => target.chunk == read.chunk,
        };
        self.log.range(self.log.committed(), self.log.last().seq).any(changes)
            && !mutants::is_on(Mutant::ReadUnderUncommitted)
    }

    /// The store has read.
    pub(crate) fn local_read_done(&mut self, cx: &mut Cx<'_>, read: LocalRead, result: StoreResult) {
        let result = match blocks_of(result) {
            Ok(content) if self.holds_read_grants(self.now) => {
                Ok(cut(&content, read.offset as usize % BLOCK_BYTES, read.length as usize))
            }
            Err(StoreError::BadBlocks { layer, blocks }) => {
                blocks.iter().for_each(|block| self.on_bad_block(layer, block));
                Err(ASK_THE_PRIMARY)
            }
            _ => Err(ASK_THE_PRIMARY),
        };
        cx.out.push(Action::Reply { client: read.client, result });
    }

    /// The configuration is new. Reads that wait for a stalled device must not keep their places in the client's connection.
    pub(crate) fn end_local_reads(&mut self, cx: &mut Cx<'_>) {
        self.forget_read_grants();
        self.tokens.retain(|_, purpose| {
            let Purpose::LocalRead(read) = purpose else { return true };
            cx.out.push(Action::Reply { client: read.client, result: Err(ASK_THE_PRIMARY) });
            false
        });
    }
}
