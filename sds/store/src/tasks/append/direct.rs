//! Direct writes: the data of large writes goes straight to fresh units, and only then a small record that links them
//! is journaled.
//!
//! The units are where the data stays: applying the entry makes them the layer's, and nothing is copied. Until the record is
//! durable nothing refers to them; a crash leaves them free.

use bytes::Bytes;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;
use sds_api::block::{AU_BLOCKS, AU_BYTES, CHUNK_AUS};
use sds_api::entry::{Entry, EntryBody};

use crate::action::Action;
use crate::entries::{link_bytes_max, record_bytes_max};
use crate::io::{DiskOp, IoClass};
use crate::journal::Journal;
use crate::journal::record::NO_AU;
use crate::layer::units_of;
use crate::log::frames::Item;
use crate::log::group::DirectUnits;
use crate::mutants::StoreMutant;
use crate::state::State;
use crate::state::operations::Operation;

/// True if the entry's data is worth its own way: long, and whole units, so that nothing else is in them.
pub(super) fn is_large(state: &State, entry: &Entry) -> bool {
    match &entry.body {
        EntryBody::Write { blocks, .. } => {
            blocks.count() >= state.options.large_blocks_min
                && blocks.first().is_multiple_of(AU_BLOCKS)
                && blocks.count().is_multiple_of(AU_BLOCKS)
        }
        _ => false,
    }
}

/// Bytes that an entry takes in the journal at most.
pub(super) fn journal_cost(entry: &Entry, is_direct: bool) -> u64 {
    if is_direct {
        Journal::<Item>::cost(link_bytes_max(entry), 0)
    } else {
        Journal::<Item>::cost(record_bytes_max(entry), entry.payload_bytes())
    }
}

/// Sends the data of a large write to fresh units. They were counted on admission.
pub(super) fn write_direct(state: &mut State, entry: &Entry, id: u64, out: &mut Vec<Action>) -> (DirectUnits, usize) {
    let EntryBody::Write { blocks, data, .. } = &entry.body else { unreachable!("only writes are large") };
    let owned = units_of(*blocks);
    let mut aus = [NO_AU; CHUNK_AUS];
    let units = state.space.allocate_run(owned.count_ones()).expect("the units were counted on admission");
    for (au, unit) in (0..CHUNK_AUS).filter(|au| owned & 1 << au != 0).zip(units) {
        aus[au] = unit;
    }
    let first = usize::from(blocks.first() / AU_BLOCKS);
    let mut runs: Vec<(u64, Bytes)> = Vec::new();
    let mut start = 0;
    for index in 0..data.len() / AU_BYTES {
        let goes_on = aus.get(first + index + 1).is_some_and(|next| *next == aus[first + index].wrapping_add(1));
        if !goes_on || index + 1 == data.len() / AU_BYTES {
            let offset = state.super_block.geometry.au_block(aus[first + start], 0);
            runs.push((offset, data.slice(start * AU_BYTES..(index + 1) * AU_BYTES)));
            start = index + 1;
        }
    }
    let writes = runs.len();
    for (offset, data) in runs {
        state.counters.direct_bytes += data.len() as u64;
        let durable = !state.options.has(StoreMutant::EarlyLink) && !mutants::is_on(Mutant::LinkBeforeStaged);
        let op = DiskOp::Write { offset, buffers: vec![data], durable };
        state.operations.submit(Operation::DirectWrite(entry.pg, id), IoClass::Foreground, op, out);
    }
    (DirectUnits { aus, owned }, writes)
}
