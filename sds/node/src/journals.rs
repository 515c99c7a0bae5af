//! Finds the journals that may be too small for their groups. Managers cannot tell the journal of a grown device from its size.

use mdm_api::ids::DeviceId;
use mdm_api::journal::{GROUP_BYTES, groups_max};
use sds_replica::limits::STATE_HEADER_BYTES_MAX;
use sds_store::limits::STATES_SHARE;

use crate::devices::Device;
use crate::node::Node;

/// A saved state needs this much for its first writer: 68 bytes, and an eighth that stays free.
const FIRST_WRITER_BYTES: usize = 77;
const _: () = assert!(GROUP_BYTES == STATES_SHARE * (STATE_HEADER_BYTES_MAX + FIRST_WRITER_BYTES) as u64);

impl Node {
    /// The bytes of those journals that could not hold all groups of their pool.
    pub(crate) fn small_journals(&self) -> Vec<(DeviceId, u64)> {
        let small = |(id, device): (&DeviceId, &Device)| {
            let pool = self.map.storage_pool(self.map.device(*id)?.pool)?;
            let bytes = device.open()?.store.space().journal_total;
            (groups_max(bytes) < u64::from(pool.pg_count)).then_some((*id, bytes))
        };
        self.devices.iter().filter_map(small).collect()
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::journal::estimated_bytes;
    use mdm_api::space::UNIT_BYTES;
    use sds_store::layout::{Geometry, default_journal_bytes};

    #[test]
    fn managers_never_underestimate_the_journal_of_a_new_device() {
        for size in (20..34).map(|shift| 150 << shift) {
            let journal = default_journal_bytes(size);
            let data = Geometry::new(size, journal).unwrap().au_count * UNIT_BYTES;
            assert!((journal..=journal + journal / 50).contains(&estimated_bytes(data)), "{size}");
        }
    }
}
