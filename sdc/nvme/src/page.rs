//! Structures of fixed size whose fields are little-endian numbers and padded texts.

use bytes::Bytes;

/// A structure that is being filled in. What is not set is zero.
pub(crate) struct Page(Vec<u8>);

impl Page {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(vec![0; bytes])
    }

    pub(crate) fn bytes(mut self, at: usize, value: &[u8]) -> Self {
        self.0[at..at + value.len()].copy_from_slice(value);
        self
    }

    pub(crate) fn u8(self, at: usize, value: u8) -> Self {
        self.bytes(at, &[value])
    }

    pub(crate) fn u16(self, at: usize, value: u16) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(crate) fn u32(self, at: usize, value: u32) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(crate) fn u64(self, at: usize, value: u64) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    /// ASCII, padded with spaces.
    pub(crate) fn padded(self, at: usize, width: usize, text: &str) -> Self {
        self.bytes(at, format!("{text:width$.width$}").as_bytes())
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// The part of a structure that a host asks for. Beyond its end are zeros.
pub(crate) fn window(mut all: Vec<u8>, offset: usize, length: usize) -> Bytes {
    let mut part = all.split_off(offset.min(all.len()));
    part.resize(length, 0);
    part.into()
}

/// Reads fields. The caller has checked the length.
pub trait Fields {
    fn array<const N: usize>(&self, at: usize) -> [u8; N];

    fn u16_at(&self, at: usize) -> u16 {
        u16::from_le_bytes(self.array(at))
    }

    fn u32_at(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.array(at))
    }

    fn u64_at(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.array(at))
    }
}

impl Fields for [u8] {
    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        self[at..at + N].try_into().expect("the range has this length")
    }
}
