//! ScaleIO settings that clients read and set, but that have a fixed value in Ashlar.
//!
//! Setting one is accepted if it asks for the fixed value, and refused otherwise.

use serde_json::{Map, Value};

use crate::fields::Fields;
use crate::kind::Kind::{
    self, Device, FaultSet, ProtectionDomain, ReplicationConsistencyGroup as Group, Sdc, Sds, Sdt, StoragePool, System,
    VTree, Volume,
};
use crate::refusal::Refusal;

/// A value that never changes.
enum Is {
    No,
    Yes,
    Nothing,
    NoItems,
    Number(u64),
    Text(&'static str),
}

impl Is {
    fn value(&self) -> Value {
        match self {
            Self::No => false.into(),
            Self::Yes => true.into(),
            Self::Nothing => Value::Null,
            Self::NoItems => Value::Array(Vec::new()),
            Self::Number(number) => (*number).into(),
            Self::Text(text) => (*text).into(),
        }
    }

    /// Whether a request asks for just this.
    fn is_asked(&self, fields: &Fields, name: &str) -> bool {
        match self {
            Self::No => !fields.flag(name),
            Self::Yes => fields.flag(name),
            Self::Nothing | Self::NoItems => fields.text(name).is_none(),
            Self::Number(number) => fields.number(name) == Ok(Some(*number)),
            Self::Text(text) => fields.text(name).is_some_and(|asked| asked.eq_ignore_ascii_case(text)),
        }
    }
}

/// An action that would change a value.
enum Set {
    /// To what this field of the request says.
    To(&'static str, &'static str),
    /// To what it is.
    Same(&'static str),
    /// To something else.
    Other(&'static str),
}

struct Fixed {
    kind: Kind,
    /// The field of the object.
    name: &'static str,
    is: Is,
    set: &'static [Set],
}

const fn fixed(kind: Kind, name: &'static str, is: Is) -> Fixed {
    Fixed { kind, name, is, set: &[] }
}

const fn settable(kind: Kind, name: &'static str, is: Is, set: &'static [Set]) -> Fixed {
    Fixed { kind, name, is, set }
}

const ALL: &[Fixed] = &[
    // The system.
    fixed(System, "systemVersionName", Is::Text("Ashlar Version: R3_6.0.0")),
    fixed(System, "maxCapacityInGb", Is::Text("Unlimited")),
    fixed(System, "capacityTimeLeftInDays", Is::Text("Unlimited")),
    fixed(System, "isInitialLicense", Is::No),
    fixed(System, "enterpriseFeaturesEnabled", Is::Yes),
    fixed(System, "defaultIsVolumeObfuscated", Is::No),
    fixed(System, "capacityAlertHighThresholdPercent", Is::Number(80)),
    fixed(System, "capacityAlertCriticalThresholdPercent", Is::Number(90)),
    // Whoever joins needs a token.
    settable(System, "restrictedSdcMode", Is::Text("Guid"), &[Set::To("setRestrictedSdcMode", "restrictedSdcMode")]),
    fixed(System, "restrictedSdcModeEnabled", Is::Yes),
    fixed(System, "perfProfile", Is::Text("HighPerformance")),
    settable(
        System,
        "mdmPerfProfile",
        Is::Text("HighPerformance"),
        &[Set::To("setMdmPerformanceParameters", "perfProfile")],
    ),
    fixed(System, "authenticationMethod", Is::Text("Native")),
    fixed(System, "mdmToSdsPolicy", Is::Text("Authentication")),
    fixed(System, "upgradeState", Is::Text("NoUpgrade")),
    fixed(System, "showGuid", Is::Yes),
    fixed(System, "cliPasswordAllowed", Is::Yes),
    fixed(System, "managementClientSecureCommunicationEnabled", Is::Yes),
    fixed(System, "remoteReadOnlyLimitState", Is::No),
    fixed(System, "addressSpaceUsage", Is::Text("Normal")),
    fixed(System, "swid", Is::Text("")),
    fixed(System, "daysInstalled", Is::Number(0)),
    // Protection domains.
    settable(
        ProtectionDomain,
        "protectionDomainState",
        Is::Text("Active"),
        &[Set::Same("activateProtectionDomain"), Set::Other("inactivateProtectionDomain")],
    ),
    settable(
        ProtectionDomain,
        "rebuildNetworkThrottlingInKbps",
        Is::Number(0),
        &[Set::To("setSdsNetworkLimits", "rebuildLimitInKbps")],
    ),
    settable(
        ProtectionDomain,
        "rebalanceNetworkThrottlingInKbps",
        Is::Number(0),
        &[Set::To("setSdsNetworkLimits", "rebalanceLimitInKbps")],
    ),
    settable(
        ProtectionDomain,
        "overallIoNetworkThrottlingInKbps",
        Is::Number(0),
        &[Set::To("setSdsNetworkLimits", "overallLimitInKbps")],
    ),
    settable(
        ProtectionDomain,
        "vtreeMigrationNetworkThrottlingInKbps",
        Is::Number(0),
        &[Set::To("setSdsNetworkLimits", "vtreeMigrationLimitInKbps")],
    ),
    fixed(ProtectionDomain, "protectedMaintenanceModeNetworkThrottlingInKbps", Is::Number(0)),
    fixed(ProtectionDomain, "rebuildNetworkThrottlingEnabled", Is::No),
    fixed(ProtectionDomain, "rebalanceNetworkThrottlingEnabled", Is::No),
    fixed(ProtectionDomain, "overallIoNetworkThrottlingEnabled", Is::No),
    fixed(ProtectionDomain, "vtreeMigrationNetworkThrottlingEnabled", Is::No),
    fixed(ProtectionDomain, "protectedMaintenanceModeNetworkThrottlingEnabled", Is::No),
    // Unless a client has set them: see `kept`.
    fixed(ProtectionDomain, "rfcacheEnabled", Is::No),
    fixed(ProtectionDomain, "rfcacheOpertionalMode", Is::Text("None")),
    fixed(ProtectionDomain, "rfcachePageSizeKb", Is::Number(0)),
    fixed(ProtectionDomain, "rfcacheMaxIoSizeKb", Is::Number(0)),
    fixed(ProtectionDomain, "fglDefaultNumConcurrentWrites", Is::Number(0)),
    fixed(ProtectionDomain, "fglMetadataCacheEnabled", Is::No),
    fixed(ProtectionDomain, "fglDefaultMetadataCacheSize", Is::Number(0)),
    fixed(ProtectionDomain, "genType", Is::Text("Mirroring")),
    // Storage pools.
    fixed(StoragePool, "dataLayout", Is::Text("MediumGranularity")),
    settable(
        StoragePool,
        "externalAccelerationType",
        Is::Text("None"),
        &[Set::To("setExternalAccelerationType", "externalAccelerationType")],
    ),
    // Blocks that were never written read as zeros.
    settable(StoragePool, "zeroPaddingEnabled", Is::Yes, &[Set::To("setZeroPaddingPolicy", "zeroPadEnabled")]),
    settable(StoragePool, "useRmcache", Is::No, &[Set::To("setUseRmcache", "useRmcache")]),
    settable(StoragePool, "useRfcache", Is::No, &[Set::Same("disableRfcache"), Set::Other("enableRfcache")]),
    // This cache does not exist here. The value is the default of Ansible's module.
    settable(
        StoragePool,
        "rmcacheWriteHandlingMode",
        Is::Text("Cached"),
        &[Set::To("setRmcacheWriteHandlingMode", "rmcacheWriteHandlingMode")],
    ),
    settable(StoragePool, "checksumEnabled", Is::Yes, &[Set::To("setChecksumEnabled", "checksumEnabled")]),
    settable(
        StoragePool,
        "persistentChecksumEnabled",
        Is::Yes,
        &[Set::Same("enablePersistentChecksum"), Set::Other("disablePersistentChecksum")],
    ),
    fixed(StoragePool, "persistentChecksumState", Is::Text("Protected")),
    fixed(StoragePool, "persistentChecksumBuilderLimitKb", Is::Number(0)),
    settable(
        StoragePool,
        "persistentChecksumValidateOnRead",
        Is::Yes,
        &[Set::To("modifyPersistentChecksum", "validateOnRead")],
    ),
    settable(
        StoragePool,
        "fragmentationEnabled",
        Is::Yes,
        &[Set::Same("enableFragmentation"), Set::Other("disableFragmentation")],
    ),
    settable(StoragePool, "sparePercentage", Is::Number(0), &[Set::To("setSparePercentage", "sparePercentage")]),
    settable(StoragePool, "rebalanceEnabled", Is::Yes, &[Set::To("setRebalanceEnabled", "rebalanceEnabled")]),
    settable(
        StoragePool,
        "rebalanceIoPriorityPolicy",
        Is::Text("favorAppIos"),
        &[Set::To("setRebalanceIoPriorityPolicy", "policy")],
    ),
    settable(
        StoragePool,
        "vtreeMigrationIoPriorityPolicy",
        Is::Text("favorAppIos"),
        &[Set::To("setVTreeMigrationIoPriorityPolicy", "policy")],
    ),
    settable(
        StoragePool,
        "protectedMaintenanceModeIoPriorityPolicy",
        Is::Text("favorAppIos"),
        &[Set::To("setProtectedMaintenanceModeIoPriorityPolicy", "policy")],
    ),
    fixed(StoragePool, "rebalanceIoPriorityNumOfConcurrentIosPerDevice", Is::Number(1)),
    fixed(StoragePool, "vtreeMigrationIoPriorityNumOfConcurrentIosPerDevice", Is::Number(1)),
    fixed(StoragePool, "protectedMaintenanceModeIoPriorityNumOfConcurrentIosPerDevice", Is::Number(1)),
    fixed(StoragePool, "rebuildIoPriorityBwLimitPerDeviceInKbps", Is::Number(0)),
    fixed(StoragePool, "rebalanceIoPriorityBwLimitPerDeviceInKbps", Is::Number(0)),
    fixed(StoragePool, "vtreeMigrationIoPriorityBwLimitPerDeviceInKbps", Is::Number(0)),
    fixed(StoragePool, "protectedMaintenanceModeIoPriorityBwLimitPerDeviceInKbps", Is::Number(0)),
    fixed(StoragePool, "rebuildIoPriorityAppIopsPerDeviceThreshold", Is::Nothing),
    fixed(StoragePool, "rebalanceIoPriorityAppIopsPerDeviceThreshold", Is::Nothing),
    fixed(StoragePool, "rebuildIoPriorityAppBwPerDeviceThresholdInKbps", Is::Nothing),
    fixed(StoragePool, "rebalanceIoPriorityAppBwPerDeviceThresholdInKbps", Is::Nothing),
    fixed(StoragePool, "rebuildIoPriorityQuietPeriodInMsec", Is::Nothing),
    fixed(StoragePool, "rebalanceIoPriorityQuietPeriodInMsec", Is::Nothing),
    settable(
        StoragePool,
        "numOfParallelRebuildRebalanceJobsPerDevice",
        Is::Number(2),
        &[Set::To("setRebuildRebalanceParallelism", "limit")],
    ),
    settable(
        StoragePool,
        "capacityAlertHighThreshold",
        Is::Number(80),
        &[Set::To("setCapacityAlertThresholds", "capacityAlertHighThresholdPercent")],
    ),
    settable(
        StoragePool,
        "capacityAlertCriticalThreshold",
        Is::Number(90),
        &[Set::To("setCapacityAlertThresholds", "capacityAlertCriticalThresholdPercent")],
    ),
    fixed(StoragePool, "backgroundScannerMode", Is::Text("DataComparison")),
    fixed(StoragePool, "backgroundScannerBWLimitKBps", Is::Number(0)),
    settable(
        StoragePool,
        "replicationCapacityMaxRatio",
        Is::Number(0),
        &[Set::To("setReplicationJournalCapacity", "replicationJournalCapacityMaxRatio")],
    ),
    fixed(StoragePool, "addressSpaceUsage", Is::Text("Normal")),
    fixed(StoragePool, "capacityUsageType", Is::Text("NetCapacity")),
    fixed(StoragePool, "fglAccpId", Is::Nothing),
    fixed(StoragePool, "fglNvdimmSizeInMb", Is::Number(0)),
    fixed(StoragePool, "fglPerfProfile", Is::Nothing),
    fixed(StoragePool, "fglOverProvisioningFactor", Is::Number(0)),
    fixed(StoragePool, "genType", Is::Text("Mirroring")),
    // Data servers.
    fixed(Sds, "drlMode", Is::Text("Volatile")),
    settable(Sds, "rmcacheEnabled", Is::No, &[Set::To("setSdsRmcacheEnabled", "rmcacheEnabled")]),
    fixed(Sds, "rmcacheSizeInKb", Is::Number(0)),
    fixed(Sds, "rmcacheFrozen", Is::No),
    settable(Sds, "rfcacheEnabled", Is::No, &[Set::Same("disableRfcache"), Set::Other("enableRfcache")]),
    fixed(Sds, "authenticationError", Is::Text("None")),
    settable(Sds, "perfProfile", Is::Text("HighPerformance"), &[Set::To("setSdsPerformanceParameters", "perfProfile")]),
    fixed(Sds, "onVmWare", Is::No),
    fixed(Sds, "numOfIoBuffers", Is::Nothing),
    fixed(Sds, "softwareVersionInfo", Is::Text(crate::RELEASE)),
    // Devices.
    fixed(Device, "externalAccelerationType", Is::Text("None")),
    fixed(Device, "ledSetting", Is::Text("Off")),
    fixed(Device, "rfcacheErrorDeviceDoesNotExist", Is::No),
    fixed(Device, "accelerationPoolId", Is::Nothing),
    // Data clients.
    // A target connects to data servers, so it needs no port for them.
    settable(Sdt, "storagePort", Is::Number(12200), &[Set::To("modifyStoragePort", "newStoragePort")]),
    fixed(Sdt, "softwareVersionInfo", Is::Text(crate::RELEASE)),
    fixed(Sdc, "sdcApproved", Is::Yes),
    fixed(Sdc, "sdcApprovedIps", Is::Nothing),
    fixed(Sdc, "osType", Is::Text("Linux")),
    fixed(Sdc, "hostType", Is::Text("SdcHost")),
    fixed(Sdc, "nqn", Is::Nothing),
    settable(Sdc, "perfProfile", Is::Text("HighPerformance"), &[Set::To("setSdcPerformanceParameters", "perfProfile")]),
    fixed(Sdc, "onVmWare", Is::No),
    fixed(Sdc, "versionInfo", Is::Text(crate::RELEASE)),
    fixed(Sdc, "softwareVersionInfo", Is::Text(crate::RELEASE)),
    fixed(Sdc, "installedSoftwareVersionInfo", Is::Text(crate::RELEASE)),
    // Fault sets and trees have nothing of the kind but this.
    fixed(FaultSet, "genType", Is::Text("Mirroring")),
    fixed(VTree, "dataLayout", Is::Text("MediumGranularity")),
    fixed(VTree, "compressionMethod", Is::Text("None")),
    fixed(VTree, "inDeletion", Is::No),
    // Replication groups. A test gives clones of the target's volumes.
    settable(
        Group,
        "targetVolumeAccessMode",
        Is::Text("NoAccess"),
        &[Set::To("modifyReplicationConsistencyGroupTargetVolumeAccessMode", "targetVolumeAccessMode")],
    ),
    settable(
        Group,
        "currConsistMode",
        Is::Text("Consistent"),
        &[
            Set::Same("setReplicationConsistencyGroupConsistent"),
            Set::Other("setReplicationConsistencyGroupInconsistent"),
        ],
    ),
    settable(
        Group,
        "localActivityState",
        Is::Text("Active"),
        &[Set::Same("activateReplicationConsistencyGroup"), Set::Other("terminateReplicationConsistencyGroup")],
    ),
    fixed(Group, "remoteActivityState", Is::Text("Active")),
    // Volumes.
    fixed(Volume, "volumeClass", Is::Text("defaultclass")),
    fixed(Volume, "mappingToAllSdcsEnabled", Is::No),
    fixed(Volume, "mappedScsiInitiatorInfo", Is::Nothing),
    fixed(Volume, "isObfuscated", Is::No),
    fixed(Volume, "useRmcache", Is::No),
    fixed(Volume, "dataLayout", Is::Text("MediumGranularity")),
    fixed(Volume, "accessModeLimit", Is::Text("ReadWrite")),
    settable(Volume, "compressionMethod", Is::Text("None"), &[Set::To("modifyCompressionMethod", "compressionMethod")]),
    settable(
        Volume,
        "volumeReplicationState",
        Is::Text("UnmarkedForReplication"),
        &[Set::Same("unmarkForReplication")],
    ),
    fixed(Volume, "managedBy", Is::Text("ScaleIO")),
    fixed(Volume, "notGenuineSnapshot", Is::No),
    fixed(Volume, "lockedAutoSnapshot", Is::No),
    fixed(Volume, "lockedAutoSnapshotMarkedForRemoval", Is::No),
    fixed(Volume, "timeStampIsAccurate", Is::No),
    fixed(Volume, "originalExpiryTime", Is::Number(0)),
    fixed(Volume, "secureSnapshotExpTime", Is::Number(0)),
    fixed(Volume, "replicationJournalVolume", Is::No),
    fixed(Volume, "replicationTimeStamp", Is::Number(0)),
    fixed(Volume, "pairIds", Is::Nothing),
    fixed(Volume, "retentionLevels", Is::NoItems),
    fixed(Volume, "genType", Is::Text("Mirroring")),
];

/// The fields of a kind of object that are the same for all of them.
pub(crate) fn fields(kind: Kind) -> Map<String, Value> {
    let own = ALL.iter().filter(|fixed| fixed.kind == kind);
    own.map(|fixed| (fixed.name.to_owned(), fixed.is.value())).collect()
}

/// An action that would set such a field; `None` if it sets none.
pub(crate) fn set(kind: Kind, action: &str, fields: &Fields) -> Option<Result<(), Refusal>> {
    let mut found = None;
    for fixed in ALL.iter().filter(|fixed| fixed.kind == kind) {
        for set in fixed.set {
            let agrees = match set {
                Set::To(name, field) if *name == action => {
                    fields.value(field).is_none() || fixed.is.is_asked(fields, field)
                }
                Set::Same(name) if *name == action => true,
                Set::Other(name) if *name == action => false,
                _ => continue,
            };
            if !agrees {
                let text = format!("{} is always {} here", fixed.name, fixed.is.value());
                return Some(Err(Refusal::unsupported(text)));
            }
            found = Some(Ok(()));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_accepted_where_it_asks_for_what_is_and_refused_in_words_otherwise() {
        let ask = |kind, action: &str, body: &str| set(kind, action, &Fields::read(body.as_bytes()).unwrap());
        assert_eq!(ask(StoragePool, "setUseRmcache", r#"{"useRmcache": "FALSE"}"#), Some(Ok(())));
        let refused = ask(StoragePool, "setUseRmcache", r#"{"useRmcache": "True"}"#).unwrap().unwrap_err();
        assert_eq!(refused.message, "useRmcache is always false here");
        let mode = r#"{"rmcacheWriteHandlingMode": "Cached"}"#;
        assert_eq!(ask(StoragePool, "setRmcacheWriteHandlingMode", mode), Some(Ok(())));
        let thresholds =
            r#"{"capacityAlertHighThresholdPercent": "80", "capacityAlertCriticalThresholdPercent": "95"}"#;
        assert!(ask(StoragePool, "setCapacityAlertThresholds", thresholds).unwrap().is_err());
        assert_eq!(ask(StoragePool, "enableRfcache", "").map(|set| set.is_err()), Some(true));
        assert_eq!(ask(Volume, "setVolumeSize", ""), None);
    }

    #[test]
    fn no_object_has_a_field_twice() {
        for kind in Kind::all() {
            assert_eq!(fields(kind).len(), ALL.iter().filter(|fixed| fixed.kind == kind).count(), "{kind:?}");
        }
    }
}
