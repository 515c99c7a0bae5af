//! Capacity ranges. Sizes in CSI are those of the block device, and an encrypted volume is larger than its device.

use mdm_api::limits::{VOLUME_BYTES_MAX, VOLUME_GRANULE_BYTES};
use mdm_api::model::{KEY_LABEL, Volume};
use mdm_api::text::size;
use sdc_client::cipher::HEADER_BYTES;
use tonic::Status;

use crate::proto::CapacityRange;

/// What a volume's device lacks of its size: the header of an encrypted volume.
pub fn overhead(volume: &Volume) -> u64 {
    if volume.labels.contains_key(KEY_LABEL) { HEADER_BYTES } else { 0 }
}

/// The size of a volume's device.
pub fn usable(volume: &Volume) -> u64 {
    volume.size_bytes.saturating_sub(overhead(volume))
}

/// The sizes that a caller accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// 0: not given.
    pub required: u64,
    limit: u64,
}

impl Range {
    /// Checks a range; none allows every size.
    pub fn of(range: Option<&CapacityRange>) -> Result<Self, Status> {
        let CapacityRange { required_bytes, limit_bytes } = range.cloned().unwrap_or_default();
        let (Ok(required), Ok(limit)) = (u64::try_from(required_bytes), u64::try_from(limit_bytes)) else {
            return Err(Status::invalid_argument("a size must not be negative"));
        };
        if limit != 0 && limit < required {
            return Err(Status::invalid_argument(format!(
                "the size limit {limit} is below the required size {required}"
            )));
        }
        Ok(Self { required, limit: if limit == 0 { VOLUME_BYTES_MAX } else { limit.min(VOLUME_BYTES_MAX) } })
    }

    /// True if the caller accepts this size.
    pub fn contains(self, bytes: u64) -> bool {
        (self.required..=self.limit).contains(&bytes)
    }

    /// The size to give a volume that needs at least `least` bytes. `default` counts if no size is required.
    pub fn choose(self, default: u64, least: u64) -> Result<u64, Status> {
        let largest = self.limit - self.limit % VOLUME_GRANULE_BYTES;
        let wanted = if self.required == 0 { default.min(largest) } else { self.required };
        let bytes = wanted.max(least).max(1).next_multiple_of(VOLUME_GRANULE_BYTES);
        if bytes > self.limit {
            let (needed, limit) = (size(bytes), size(self.limit));
            return Err(Status::out_of_range(format!(
                "the volume would have {needed}, and the limit is {limit}; sizes are multiples of 1 MiB"
            )));
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const MIB: i64 = 1 << 20;

    fn chosen(required_bytes: i64, limit_bytes: i64, least: u64) -> Result<u64, Code> {
        let range = Range::of(Some(&CapacityRange { required_bytes, limit_bytes }));
        range
            .and_then(|range| range.choose(64 << 20, least << 20))
            .map(|bytes| bytes >> 20)
            .map_err(|error| error.code())
    }

    #[test]
    fn the_size_is_the_smallest_that_the_caller_and_the_content_allow() {
        assert_eq!(chosen(0, 0, 0), Ok(64));
        assert_eq!(chosen(0, 10 * MIB + 1, 0), Ok(10));
        assert_eq!(chosen(1_000_000_000, 0, 0), Ok(954));
        assert_eq!(chosen(MIB, 0, 300), Ok(300));
    }

    #[test]
    fn impossible_ranges_are_refused() {
        assert_eq!(chosen(-1, 0, 0), Err(Code::InvalidArgument));
        assert_eq!(chosen(2 * MIB, MIB, 0), Err(Code::InvalidArgument));
        for (required, limit, least) in [(MIB + 1, MIB + 1, 0), (0, 5, 0), (MIB, MIB, 2), (i64::MAX, 0, 0)] {
            assert_eq!(chosen(required, limit, least), Err(Code::OutOfRange), "{required}");
        }
    }
}
