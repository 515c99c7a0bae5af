//! Kinds of objects, by the names that they have in paths.

/// A kind of object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    System,
    ProtectionDomain,
    FaultSet,
    StoragePool,
    Sds,
    Device,
    Sdc,
    Volume,
    VTree,
    User,
    Alert,
    SnapshotPolicy,
    Sdt,
    /// An NVMe host. It is an [`Kind::Sdc`] too.
    Host,
    NvmeController,
    PeerMdm,
    ReplicationConsistencyGroup,
    /// A volume of a replication group, by the id that it has in this system.
    ReplicationPair,
    /// Something that other systems have: clients ask for it, and there is none.
    Absent(&'static str),
}

/// Kinds of which there are objects.
const PRESENT: [(Kind, &str); 18] = [
    (Kind::System, "System"),
    (Kind::ProtectionDomain, "ProtectionDomain"),
    (Kind::FaultSet, "FaultSet"),
    (Kind::StoragePool, "StoragePool"),
    (Kind::Sds, "Sds"),
    (Kind::Device, "Device"),
    (Kind::Sdc, "Sdc"),
    (Kind::Volume, "Volume"),
    (Kind::VTree, "VTree"),
    (Kind::User, "User"),
    (Kind::Alert, "Alert"),
    (Kind::SnapshotPolicy, "SnapshotPolicy"),
    (Kind::Sdt, "Sdt"),
    (Kind::Host, "Host"),
    (Kind::NvmeController, "NvmeController"),
    (Kind::PeerMdm, "PeerMdm"),
    (Kind::ReplicationConsistencyGroup, "ReplicationConsistencyGroup"),
    (Kind::ReplicationPair, "ReplicationPair"),
];

/// Older names.
const ALIASES: [(Kind, &str); 4] =
    [(Kind::ProtectionDomain, "Domain"), (Kind::StoragePool, "Pool"), (Kind::Sdc, "Client"), (Kind::Host, "NvmeHost")];

/// Kinds of which there are none.
const ABSENT: [&str; 3] = ["AccelerationPool", "RfcacheDevice", "Sdr"];

impl Kind {
    /// The kind of that name, in any letter case.
    pub fn of(name: &str) -> Option<Self> {
        let known = PRESENT.into_iter().chain(ALIASES).find(|(_, known)| known.eq_ignore_ascii_case(name));
        let absent = || ABSENT.into_iter().find(|absent| absent.eq_ignore_ascii_case(name)).map(Self::Absent);
        known.map(|(kind, _)| kind).or_else(absent)
    }

    /// Its name in paths.
    pub fn name(self) -> &'static str {
        match self {
            Self::Absent(name) => name,
            kind => PRESENT.iter().find(|(known, _)| *known == kind).map_or("", |(_, name)| name),
        }
    }

    /// Every kind of which there are objects.
    pub fn all() -> impl Iterator<Item = Self> {
        PRESENT.into_iter().map(|(kind, _)| kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_known_by_its_name_in_any_letter_case_and_by_older_names() {
        for kind in Kind::all() {
            assert_eq!(Kind::of(&kind.name().to_lowercase()), Some(kind));
        }
        assert_eq!(Kind::of("Pool"), Some(Kind::StoragePool));
        assert_eq!(Kind::of("Sdr"), Some(Kind::Absent("Sdr")));
        assert_eq!(Kind::of("Bucket"), None);
    }
}
