//! A hollow disk on virtual time.

use std::collections::VecDeque;

use anyhow::Context;
use bytes::Bytes;
use mdm_api::epoch::Nanos;
use rig::Medium;
use rig::hollow::{Compact, Hollow};
use sds_store::io::{DiskDone, DiskOp, DiskRequest};
use sds_store::layout::{Geometry, PAGE};

/// From the end of an operation's turn to its answer.
const LATENCY_NS: u64 = 80_000;

/// Operations take turns. These are the times for which one keeps the others waiting.
#[derive(Clone, Copy)]
pub struct Speed {
    read_ns: u64,
    write_ns: u64,
    block_ns: u64,
}

impl Speed {
    pub const NVME: Self = Self { read_ns: 2000, write_ns: 5000, block_ns: 2000 };
    /// 2,000 operations a second: a load near its limit costs the benchmark little.
    pub const MODEST: Self = Self { read_ns: 500_000, write_ns: 500_000, block_ns: 20_000 };
    /// 500 writes a second.
    pub const SLOW_WRITES: Self = Self { write_ns: 2_000_000, ..Self::NVME };
}

#[derive(Clone)]
pub struct Disk {
    pub geometry: Geometry,
    pub speed: Speed,
    pub medium: Hollow<Compact>,
    free_at: Nanos,
    /// Operations under way, and when each ends. They have no effect before that.
    queue: VecDeque<(Nanos, DiskRequest)>,
}

/// The first byte of an operation, and how many blocks it moves.
fn span(op: &DiskOp) -> (u64, u64) {
    match op {
        DiskOp::Read { offset, length } => (*offset, u64::from(*length) / PAGE),
        DiskOp::Write { offset, buffers, .. } => (*offset, buffers.iter().map(Bytes::len).sum::<usize>() as u64 / PAGE),
        DiskOp::Flush | DiskOp::Discard { .. } => (0, 0),
    }
}

impl Disk {
    pub fn blank(size_bytes: u64, journal_bytes: u64) -> anyhow::Result<Self> {
        let geometry = Geometry::new(size_bytes, journal_bytes).context("the disk is too small")?;
        let mut medium = Hollow::new(Compact::default());
        medium.set_geometry(&geometry);
        Ok(Self { geometry, speed: Speed::NVME, medium, free_at: Nanos(0), queue: VecDeque::new() })
    }

    /// The pages of metadata that an operation reads or writes.
    pub fn pages(&self, op: &DiskOp) -> u64 {
        let (offset, blocks) = span(op);
        if offset >= self.geometry.root_offset && offset < self.geometry.data_offset { blocks } else { 0 }
    }

    pub fn submit(&mut self, now: Nanos, request: DiskRequest) {
        let own_ns = if matches!(request.op, DiskOp::Read { .. }) { self.speed.read_ns } else { self.speed.write_ns };
        self.free_at = Nanos(self.free_at.0.max(now.0) + own_ns + span(&request.op).1 * self.speed.block_ns);
        self.queue.push_back((Nanos(self.free_at.0 + LATENCY_NS), request));
    }

    pub fn deadline(&self) -> Nanos {
        self.queue.front().map_or(Nanos::NEVER, |(at, _)| *at)
    }

    /// The next operation that has ended by now.
    pub fn pop_done(&mut self, now: Nanos) -> Option<DiskDone> {
        if self.deadline().0 > now.0 {
            return None;
        }
        self.queue.pop_front().map(|(_, request)| self.medium.at_once(request))
    }

    /// The operations under way are lost.
    pub fn cut(&mut self) {
        self.queue.clear();
        self.free_at = Nanos(0);
    }
}
