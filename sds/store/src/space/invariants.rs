//! Compares the books of the data area with what its owners hold.

use std::collections::BTreeMap;

use crate::census::Census;
use crate::placement::DataPlace;
use crate::space::DataArea;
use crate::space::alloc::EXTENT_UNITS;

impl DataArea {
    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn check_invariants(&self, census: &Census, has_sound_places: bool) {
        assert_eq!(self.units.reserved(), census.reserved_units, "I24: the promised units");
        self.reservations.check_invariants(&census.thick);
        if !has_sound_places {
            return;
        }
        let mut units = Vec::new();
        let mut shared = BTreeMap::<u32, u16>::new();
        for place in &census.places {
            match *place {
                DataPlace::Unit(unit) => units.push(unit),
                DataPlace::Loose(address) => {
                    let used = shared.entry(address.unit).or_default();
                    assert_eq!(*used >> address.index & 1, 0, "I19: {address:?} has two owners");
                    *used |= 1 << address.index;
                }
            }
        }
        self.shared.check_invariants(&shared);
        units.extend(shared.into_keys());
        let discarding =
            self.discarding.iter().flat_map(|extents| extents.start * EXTENT_UNITS..extents.end * EXTENT_UNITS);
        units.extend(discarding.map(|unit| unit as u32));
        self.units.check_invariants(units);
    }
}
