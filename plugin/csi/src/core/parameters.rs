//! Parameters of storage classes, volume attribute classes and snapshot classes. They have the names of the Docker plugin's options
//! and of the flags of `scli`, in any letter case.

use mdm_api::limits::LABEL_VALUE_BYTES_MAX;
use mdm_api::model::{CSI_CLAIM_LABEL, LOCK_LABEL, SERIES_LABEL};
use mdm_api::verbs::parse_span;
use plugin_volumes::core::options::{self, Given};
use tonic::Status;

use super::status::of_option;
use crate::proto::Map;

/// Kubernetes adds parameters of its own under this prefix.
const KUBERNETES: &str = "csi.storage.k8s.io/";
/// What can be changed on an existing volume.
pub const MUTABLE: [&str; 2] = ["iops", "bandwidth"];
/// Options of the Docker plugin for which CSI has fields.
const NOT_HERE: &[(&str, &str)] = &[
    ("size", "the claim gives the size"),
    ("max-size", "the claim gives the size, and a larger request in the claim enlarges the volume"),
    ("from-volume", "name the volume as the claim's data source"),
    ("from-snapshot", "name the snapshot as the claim's data source"),
    ("read-only", "use the access mode ReadOnlyMany"),
    ("access", "use the access mode ReadWriteMany"),
    ("shared", "use a raw block volume with the access mode ReadWriteMany"),
];

fn own(parameters: &Map) -> Result<Map, Status> {
    let mut all = Map::new();
    for (key, value) in parameters.iter().filter(|(key, _)| !key.starts_with(KUBERNETES)) {
        if all.insert(key.trim().to_ascii_lowercase(), value.clone()).is_some() {
            return Err(Status::invalid_argument(format!(
                "parameter {key:?} is given twice, in different letter case"
            )));
        }
    }
    Ok(all)
}

/// The options of a volume. Mutable parameters override the others.
pub fn of_volume(parameters: &Map, mutable: &Map) -> Result<Given, Status> {
    let (mut all, mutable) = (own(parameters)?, own(mutable)?);
    if let Some(key) = mutable.keys().find(|key| !MUTABLE.contains(&key.as_str())) {
        return Err(Status::invalid_argument(format!(
            "parameter {key:?} cannot be changed: only iops and bandwidth can"
        )));
    }
    all.extend(mutable);
    options::parse_except(&all, NOT_HERE).map_err(of_option)
}

/// The label that names the Kubernetes object, if the sidecar told it. `kind` is `pvc`, `volumesnapshot` or `volumegroupsnapshot`.
pub fn claim(parameters: &Map, kind: &str) -> Option<(String, String)> {
    let part = |key: &str| parameters.get(&format!("{KUBERNETES}{kind}/{key}"));
    let mut claim = format!("{}/{}", part("namespace")?, part("name")?);
    claim.truncate(claim.floor_char_boundary(LABEL_VALUE_BYTES_MAX));
    Some((CSI_CLAIM_LABEL.to_owned(), claim))
}

/// The pod for which a volume is published, as `NAMESPACE/NAME`, if the orchestrator has named one.
pub fn pod(context: &Map) -> Option<String> {
    let part = |key: &str| context.get(&format!("{KUBERNETES}pod.{key}"));
    Some(format!("{}/{}", part("namespace")?, part("name")?))
}

/// The labels of a snapshot.
pub fn of_snapshot(parameters: &Map, kind: &str) -> Result<Map, Status> {
    let mut labels: Map = claim(parameters, kind).into_iter().collect();
    for (key, value) in own(parameters)? {
        match key.as_str() {
            "series" => labels.insert(SERIES_LABEL.to_owned(), value),
            "locked-for" => {
                let span =
                    parse_span(&value).map_err(|error| Status::invalid_argument(format!("locked-for: {error}")))?;
                labels.insert(LOCK_LABEL.to_owned(), format!("+{span}"))
            }
            "keep" => {
                return Err(Status::invalid_argument(
                    "parameter 'keep' is not supported: the orchestrator would not learn of the removed snapshots",
                ));
            }
            _ => {
                return Err(Status::invalid_argument(format!(
                    "there is no parameter {key:?}; valid: locked-for, series"
                )));
            }
        };
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Map {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn parameters_are_dockers_options_in_any_letter_case() {
        let class = map(&[("fsType", "xfs"), ("iops", "5"), ("csi.storage.k8s.io/pv/name", "pvc-1")]);
        let given = of_volume(&class, &map(&[("IOPS", "7")])).unwrap();
        assert_eq!((given.get("fstype"), given.get("iops")), (Some("xfs"), Some("7")));
    }

    #[test]
    fn a_wrong_parameter_is_refused_with_what_to_do_instead() {
        let refused = |class, mutable| of_volume(&map(class), &map(mutable)).unwrap_err().message().to_owned();
        let unknown = refused(&[("poool", "x")], &[]);
        assert!(unknown.contains("pool (") && !unknown.contains("from-volume"), "{unknown}");
        assert!(refused(&[("size", "1")], &[]).contains("the claim"));
        assert!(refused(&[], &[("pool", "x")]).contains("cannot be changed"));
        assert!(refused(&[("iops", "1"), ("IOPS", "2")], &[]).contains("twice"));
    }

    #[test]
    fn snapshots_take_the_flags_of_scli_and_name_their_object() {
        let kubernetes =
            [("csi.storage.k8s.io/volumesnapshot/name", "n"), ("csi.storage.k8s.io/volumesnapshot/namespace", "s")];
        let labels = of_snapshot(&map(&[&kubernetes[..], &[("locked-for", "1h")]].concat()), "volumesnapshot").unwrap();
        assert_eq!(labels, map(&[("csi.claim", "s/n"), ("snapshot.locked-until", "+3600")]));
        assert!(of_snapshot(&map(&[("keep", "3")]), "volumesnapshot").is_err());
    }
}
