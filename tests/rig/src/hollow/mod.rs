//! A disk of terabytes, for benchmarks. It keeps super blocks, journal and metadata, and all its data is zeros. It never fails.

mod compact;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use sds_api::block::CHUNK_BYTES;
use sds_api::buf::AlignedBuf;
use sds_store::io::{DiskDone, DiskError, DiskOp, DiskRequest};
use sds_store::layout::Geometry;

pub use self::compact::Compact;
use crate::Medium;

/// Where a hollow disk keeps what is not data.
pub trait Backing {
    fn read(&self, offset: u64, length: usize) -> Result<Bytes, DiskError>;
    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;
}

/// Another process can open it, and its content does not count as memory.
impl Backing for File {
    fn read(&self, offset: u64, length: usize) -> Result<Bytes, DiskError> {
        // From the pool, as in a data server.
        let mut buffer = AlignedBuf::to_fill(length);
        self.read_exact_at(&mut buffer, offset).map(|()| buffer.freeze()).map_err(|_| DiskError::Io)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.write_all_at(bytes, offset).map_err(|_| DiskError::Io)
    }
}

/// See the module.
#[derive(Clone)]
pub struct Hollow<B> {
    pub backing: B,
    data: Range<u64>,
    zeros: Bytes,
}

impl<B: Backing> Hollow<B> {
    /// It keeps everything until it learns its geometry.
    pub fn new(backing: B) -> Self {
        Self { backing, data: 0..0, zeros: AlignedBuf::zeroed(4 * CHUNK_BYTES).freeze() }
    }

    /// Says where its data area is.
    pub fn set_geometry(&mut self, geometry: &Geometry) {
        self.data = geometry.data_offset..geometry.super_offsets[3];
    }
}

impl<B: Backing> Medium for Hollow<B> {
    fn at_once(&mut self, request: DiskRequest) -> DiskDone {
        let result = match request.op {
            DiskOp::Read { offset, length } if self.data.contains(&offset) => Ok(self.zeros.slice(..length as usize)),
            DiskOp::Read { offset, length } => self.backing.read(offset, length as usize),
            DiskOp::Write { mut offset, buffers, .. } if !self.data.contains(&offset) => {
                let written = buffers.iter().try_for_each(|bytes| {
                    offset += bytes.len() as u64;
                    self.backing.write(offset - bytes.len() as u64, bytes)
                });
                written.map(|()| Bytes::new())
            }
            DiskOp::Write { .. } | DiskOp::Flush | DiskOp::Discard { .. } => Ok(Bytes::new()),
        };
        DiskDone { id: request.id, result }
    }
}
