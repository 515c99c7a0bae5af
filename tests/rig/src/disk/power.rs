//! What is left of a disk's writes when its process ends or its power fails.

use std::collections::BTreeSet;

use bytes::Bytes;
use random::Random;
use sds_api::buf::AlignedBuf;
use sds_store::io::{DiskOp, DiskRequest};

use super::{Disk, ZEROS, split};

const SECTOR: usize = 512;

impl Disk {
    /// The process has ended: what the kernel was given it may carry out, or not.
    pub fn process_ended(&mut self) {
        for (request, _) in std::mem::take(&mut self.in_flight) {
            if let DiskOp::Write { offset, buffers, .. } = request.op
                && !self.condition.fails_writes
                && self.rng.one_in(2)
            {
                let parts = split(offset, &buffers);
                let keep = if self.rng.one_in(2) { parts.len() } else { self.rng.index(parts.len() + 1) };
                self.store(&parts[..keep], false);
            }
        }
        self.condition.hangs = false;
    }

    /// The power goes.
    pub fn power_lost(&mut self) {
        self.stranded.clear();
        let mut candidates = std::mem::take(&mut self.cached);
        for (request, _) in std::mem::take(&mut self.in_flight) {
            if let DiskOp::Write { offset, buffers, .. } = request.op {
                for (page, bytes) in split(offset, &buffers) {
                    candidates.entry(page).or_default().push((u64::MAX, bytes));
                }
            }
        }
        let chance = self.rng.below(5);
        let tears = std::mem::take(&mut self.condition.tears);
        for (page, versions) in candidates {
            let old = self.pages.get(&page).cloned().unwrap_or(Bytes::from_static(&ZEROS));
            let mut new = AlignedBuf::copy_of(&old);
            let mut from = BTreeSet::new();
            for (index, sector) in new.as_chunks_mut::<SECTOR>().0.iter_mut().enumerate() {
                // Each sector is as it was, or as any of the writes would have it.
                let survives = if tears { index == 0 } else { self.rng.below(4) < chance };
                let choice = if survives { self.rng.index(versions.len()) } else { usize::MAX };
                from.insert(choice);
                match versions.get(choice) {
                    Some((_, bytes)) => sector.copy_from_slice(&bytes[index * SECTOR..(index + 1) * SECTOR]),
                    None => self.damage.lost_sectors += 1,
                }
            }
            self.damage.torn += u64::from(from.len() > 1);
            self.set(page, new.freeze());
        }
        self.condition.hangs = false;
    }

    /// One of the disks that a power cut may leave now. This one goes on, so that a test can try many.
    ///
    /// It often keeps or loses whole pages, which [`Self::power_lost`] rarely does.
    pub fn crash(&self, random: &mut Random) -> Self {
        let mut left = Self { unreadable: self.unreadable.clone(), ..self.without_cache() };
        let cached =
            self.cached.iter().flat_map(|(page, versions)| versions.iter().map(|(_, bytes)| (*page, bytes.clone())));
        let stranded = self.stranded.iter().map(|(page, bytes)| (*page, bytes.clone()));
        let under_way = self.in_flight.iter().flat_map(|(request, _)| match &request.op {
            DiskOp::Write { offset, buffers, .. } => split(*offset, buffers),
            _ => Vec::new(),
        });
        let (lost_percent, whole_percent) =
            [(100, 0), (0, 100), (50, 50), (20, 40), (60, 30), (5, 90), (90, 5)][random.index(7)];
        for (page, bytes) in cached.chain(stranded).chain(under_way) {
            let Some(fate) = random.below(100).checked_sub(lost_percent) else { continue };
            let mut new = AlignedBuf::copy_of(&left.read_page(page));
            for (sector, written) in new.as_chunks_mut::<SECTOR>().0.iter_mut().zip(bytes.as_chunks().0) {
                if fate < whole_percent || random.chance(50) {
                    *sector = *written;
                }
            }
            left.set(page, new.freeze());
        }
        left
    }

    /// Only the first page of the oldest operation, which is a write, reaches the medium.
    pub fn tear_first_write(&mut self) {
        let (page, bytes) = self.take_first_write().swap_remove(0);
        self.set(page, bytes);
    }

    /// The process has been killed: that write ends in the cache, and nobody makes it durable.
    pub fn orphan_first_write(&mut self) {
        let parts = self.take_first_write();
        self.store(&parts, false);
    }

    /// That write fails. The cache returns its data, but no flush ever covers it.
    pub fn strand_first_write(&mut self) {
        let parts = self.take_first_write();
        self.stranded.extend(parts);
    }

    fn take_first_write(&mut self) -> Vec<(u64, Bytes)> {
        match self.in_flight.pop_front() {
            Some((DiskRequest { op: DiskOp::Write { offset, buffers, .. }, .. }, _)) => split(offset, &buffers),
            other => panic!("no write is under way: {other:?}"),
        }
    }
}
