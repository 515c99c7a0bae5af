//! The objects that the operator creates: the pods of tasks, and guards with their budgets.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use super::cluster::{ADMIN_SECRET, FINALIZER, KIND_LABEL, NODE_ANNOTATION, SETTINGS, guard_name};
use super::observe::Observed;
use crate::core::role::STATE_DIRECTORY;
use crate::core::task::Task;
use crate::node::ADMIN_DIRECTORY;

const GUARD_LABEL: &str = "ashlar.csi/guard";

/// `kubectl drain` refuses to evict a pod that has no controller.
fn metadata(observed: &Observed, name: &str, kind: &str) -> Value {
    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": SETTINGS, "uid": observed.owner_uid, "controller": true });
    json!({ "name": name, "labels": { KIND_LABEL: kind }, "ownerReferences": [owner] })
}

/// A pod that runs on its node whatever the taints, and needs neither the pod network nor the API.
fn spec(observed: &Observed, node: &str, arguments: &[&str]) -> Value {
    let settings = &observed.facts.settings;
    json!({
        "nodeName": node,
        "hostNetwork": true,
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "tolerations": [{ "operator": "Exists" }],
        "imagePullSecrets": settings.image_pull_secrets,
        "terminationGracePeriodSeconds": 5,
        "containers": [{ "name": "main", "image": settings.image, "imagePullPolicy": "IfNotPresent", "args": arguments }],
    })
}

pub(super) fn task(observed: &Observed, name: &str, node: &str, task: &Task) -> serde_json::Result<Pod> {
    // Kubelet expands `$(NAME)` in arguments.
    let mut spec = spec(observed, node, &["task", &serde_json::to_string(task)?.replace('$', "$$")]);
    let host =
        |name, path: &str, kind| (json!({ "name": name, "hostPath": { "path": path, "type": kind } }), path.to_owned());
    let on_node = observed.facts.settings.state_directory.as_deref().unwrap_or(STATE_DIRECTORY);
    let mut volumes = vec![(host("state", on_node, "DirectoryOrCreate").0, STATE_DIRECTORY.to_owned())];
    match task {
        Task::Survey { .. } | Task::Erase { .. } => {
            volumes.extend([
                host("dev", "/dev", "Directory"),
                host("udev", "/run/udev", ""),
                host("modules", "/lib/modules", ""),
            ]);
        }
        Task::CreateSystem | Task::SetPassword => {
            volumes.push((
                json!({ "name": "admin", "secret": { "secretName": ADMIN_SECRET } }),
                ADMIN_DIRECTORY.to_owned(),
            ));
        }
        Task::CreateFile { .. } | Task::Forget { .. } => {}
    }
    let field = |name, path| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let container = &mut spec["containers"][0];
    container["env"] = json!([field("NODE_NAME", "spec.nodeName"), field("NODE_IP", "status.hostIP")]);
    container["securityContext"] = json!({ "privileged": true });
    container["terminationMessagePolicy"] = "FallbackToLogsOnError".into();
    container["terminationMessagePath"] = crate::node::REPORT.into();
    container["volumeMounts"] =
        volumes.iter().map(|(volume, path)| json!({ "name": volume["name"], "mountPath": path })).collect();
    spec["volumes"] = volumes.into_iter().map(|(volume, _)| volume).collect();
    (spec["hostPID"], spec["restartPolicy"]) = (true.into(), "Never".into());
    serde_json::from_value(json!({ "metadata": metadata(observed, name, "task"), "spec": spec }))
}

pub(super) fn guard(observed: &Observed, node: &str) -> serde_json::Result<Pod> {
    let (name, mut spec) = (guard_name(node), spec(observed, node, &["guard"]));
    let mut metadata = metadata(observed, &name, "guard");
    metadata["labels"][GUARD_LABEL] = name.into();
    metadata["finalizers"] = json!([FINALIZER]);
    metadata["annotations"] = json!({ "cluster-autoscaler.kubernetes.io/safe-to-evict": "false" });
    spec["priorityClassName"] = "system-cluster-critical".into();
    spec["containers"][0]["securityContext"] =
        json!({ "runAsUser": 65532, "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec }))
}

pub(super) fn budget(observed: &Observed, node: &str) -> serde_json::Result<PodDisruptionBudget> {
    let name = guard_name(node);
    let mut metadata = metadata(observed, &name, "guard");
    metadata["annotations"] = json!({ NODE_ANNOTATION: node });
    let spec = json!({ "minAvailable": 1, "selector": { "matchLabels": { GUARD_LABEL: name } } });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec }))
}
