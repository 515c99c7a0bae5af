//! The plan of the building: every crate, its folder, whether it is pure, and which of our crates it may use.
//!
//! Always true: arrows point one way. A crate uses only crates above it in the table; nobody uses a daemon, a tool or
//! a test crate; `sds-replica` and `sds-store` do not know each other.

/// How much of the outside world a crate may know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Decides. No clock, no randomness, no runtime, no threads, no I/O, no unordered maps, but behind these features.
    Pure(&'static [&'static str]),
    /// Carries out.
    Shell,
    /// A tool or a test: may use every crate that is not one itself, and those that are named.
    Outside,
}

/// A crate's place.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    /// Name of the package.
    pub name: &'static str,
    pub folder: &'static str,
    /// How much of the world it knows.
    pub kind: Kind,
    /// Our crates that it may use.
    pub uses: &'static [&'static str],
}

const fn place(name: &'static str, folder: &'static str, kind: Kind, uses: &'static [&'static str]) -> Place {
    Place { name, folder, kind, uses }
}

/// Every crate of the system. A crate that is not here has no place in the tree.
pub const PLACES: &[Place] = &[
    // Vocabulary.
    place("mdm-api", "mdm/api", Kind::Pure(&[]), &[]),
    place("sdc-api", "sdc/api", Kind::Pure(&["client"]), &["mdm-api"]),
    place("sds-api", "sds/api", Kind::Pure(&[]), &["mdm-api"]),
    // Sockets, name resolution, clocks and locks of a host.
    place("mdm-net", "mdm/net", Kind::Shell, &["mdm-api"]),
    // Connections to the metadata manager: certificates, TLS, finding the leader, following the map.
    place("mdm-client", "mdm/client", Kind::Shell, &["mdm-api", "mdm-net"]),
    // For tests and measurements: a count of allocations, and numbers from a seed.
    place("allocations", "tests/allocations", Kind::Shell, &[]),
    place("random", "tests/random", Kind::Pure(&[]), &[]),
    // For tests: skips, and limits on the wall clock.
    place("harness", "tests/harness", Kind::Shell, &[]),
    // The budget of CI.
    place("suites", "tests/suites", Kind::Shell, &[]),
    // No code: it gives all builds the same features of libraries.
    place("features", "tests/features", Kind::Shell, &[]),
    // Decisions.
    place("mdm-core", "mdm/core", Kind::Pure(&[]), &["mdm-api"]),
    place("mdm-raft", "mdm/raft", Kind::Pure(&[]), &["mdm-api"]),
    place("sds-replica", "sds/replica", Kind::Pure(&[]), &["mdm-api", "sds-api"]),
    place("sds-store", "sds/store", Kind::Pure(&[]), &["mdm-api", "sds-api"]),
    place("sdc-client", "sdc/client", Kind::Pure(&["runtime"]), &["mdm-api", "mdm-net", "mdm-client", "sds-api"]),
    place("sdc-nvme", "sdc/nvme", Kind::Pure(&[]), &["mdm-api", "sdc-client"]),
    place("replicator-core", "sdc/replicator/core", Kind::Pure(&[]), &["mdm-api", "sds-api", "sdc-api", "sdc-client"]),
    place("pve-core", "plugin/pve/core", Kind::Pure(&[]), &["mdm-api"]),
    // Compositions: what a daemon and the simulator both run.
    place("mdm-gateway", "mdm/gateway", Kind::Pure(&[]), &["mdm-api", "mdm-core"]),
    place("mdm-node", "mdm/node", Kind::Pure(&[]), &["mdm-api", "mdm-core", "mdm-raft"]),
    place("sds-stripes", "sds/stripes", Kind::Pure(&[]), &["mdm-api", "sds-api", "sds-replica", "sds-store"]),
    place("sds-node", "sds/node", Kind::Pure(&[]), &["mdm-api", "sds-api", "sds-replica", "sds-store", "sds-stripes"]),
    // Borders to the kernel and to the network.
    place("sds-disk", "sds/disk", Kind::Shell, &["mdm-api", "sds-api", "sds-store"]),
    place("sdc-nbd", "sdc/nbd", Kind::Shell, &["mdm-api", "mdm-net", "sds-api", "sdc-api"]),
    place("sdc-filesystem", "sdc/filesystem", Kind::Shell, &["mdm-api", "sdc-api"]),
    place("docker-engine", "plugin/engine", Kind::Shell, &[]),
    // What the processes have in common beside their work.
    place("daemon", "mdm/daemon", Kind::Shell, &["mdm-api", "mdm-net", "mdm-client"]),
    // Open volumes, for every front end.
    place(
        "sdc-volume",
        "sdc/volume",
        Kind::Shell,
        &["mdm-api", "mdm-client", "sds-api", "sdc-api", "sdc-client", "daemon"],
    ),
    // Objects of the system as people see them: in tables and on pages.
    place("mdm-view", "mdm/view", Kind::Pure(&[]), &["mdm-api"]),
    place("mdm-console", "mdm/console", Kind::Pure(&[]), &["mdm-api", "mdm-view"]),
    place(
        "backup",
        "sdc/backup",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sds-api", "sdc-nbd", "sdc-volume", "daemon"],
    ),
    // Volumes on a host, for containers.
    place(
        "plugin-volumes",
        "plugin/volumes",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sdc-api", "sdc-filesystem", "daemon"],
    ),
    // Daemons and front ends: wiring.
    place(
        "mdm",
        "mdm",
        Kind::Shell,
        &[
            "mdm-api",
            "mdm-net",
            "mdm-client",
            "mdm-core",
            "mdm-raft",
            "mdm-node",
            "mdm-gateway",
            "mdm-view",
            "mdm-console",
            "daemon",
        ],
    ),
    place(
        "sds",
        "sds",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sds-api", "sds-replica", "sds-store", "sds-disk", "sds-node", "daemon"],
    ),
    place(
        "sdc",
        "sdc",
        Kind::Shell,
        &[
            "mdm-api",
            "mdm-net",
            "mdm-client",
            "sds-api",
            "sdc-api",
            "sdc-client",
            "sdc-filesystem",
            "sdc-nbd",
            "sdc-volume",
            "backup",
            "daemon",
        ],
    ),
    place(
        "sdt",
        "sdc/sdt",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sdc-client", "sdc-nvme", "sdc-volume", "daemon"],
    ),
    place(
        "plugin",
        "plugin",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sdc-api", "daemon", "docker-engine", "plugin-volumes"],
    ),
    place(
        "csi",
        "plugin/csi",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sdc-api", "sdc-client", "daemon", "plugin-volumes"],
    ),
    place(
        "pve",
        "plugin/pve",
        Kind::Shell,
        &["mdm-api", "mdm-client", "sdc-api", "daemon", "plugin-volumes", "pve-core"],
    ),
    place("kubernetes", "plugin/kubernetes", Kind::Shell, &["mdm-api", "mdm-net", "mdm-client", "mdm-view", "daemon"]),
    place(
        "scli",
        "tools/scli",
        Kind::Shell,
        &[
            "mdm-api",
            "mdm-net",
            "mdm-client",
            "mdm-view",
            "sdc-api",
            "sdc-nbd",
            "sdc-nvme",
            "sdc-volume",
            "daemon",
            "backup",
            "docker-engine",
            "plugin-volumes",
        ],
    ),
    place(
        "replicator",
        "sdc/replicator",
        Kind::Shell,
        &["mdm-api", "mdm-net", "mdm-client", "sdc-api", "sdc-client", "sdc-volume", "replicator-core", "daemon"],
    ),
    // They see everything and are seen by nobody.
    place("rig", "tests/rig", Kind::Outside, &[]),
    place("rig-mdm", "tests/rig/mdm", Kind::Outside, &[]),
    place("rig-sds", "tests/rig/sds", Kind::Outside, &[]),
    place("dev", "tools/dev", Kind::Outside, &[]),
    place("installer", "tools/installer", Kind::Outside, &[]),
    place("inspect", "tools/inspect", Kind::Outside, &[]),
    place("nvme-host", "tests/nvme", Kind::Outside, &[]),
    place("bench", "tools/bench", Kind::Outside, &["nvme-host", "rig", "rig-mdm", "rig-sds"]),
    place("sim", "tests/sim", Kind::Outside, &["rig"]),
    place("cluster", "tests/cluster", Kind::Outside, &["sim", "bench", "nvme-host"]),
    place("docker", "tests/docker", Kind::Outside, &["cluster"]),
    place("csi-stories", "tests/csi", Kind::Outside, &["cluster", "csi"]),
    place("guest", "tests/guest", Kind::Outside, &["cluster"]),
    place("tidy", "tests/tidy", Kind::Outside, &[]),
    place("fuzz", "tests/fuzz", Kind::Outside, &["nvme-host", "rig"]),
    place("model", "tests/model", Kind::Outside, &[]),
];

/// The top folders, the lowest first. No crate uses one of a higher level. Tools and tests use each other.
pub const LEVELS: &[&[&str]] = &[&["mdm"], &["sds"], &["sdc"], &["plugin"], &["tools", "tests"]];

/// Front ends and daemons, which no other crate of the product may use as a library, and others only if it is said above.
const TOPS: &[&str] = &["mdm", "sds", "sdc", "sdt", "plugin", "csi", "kubernetes", "pve", "scli", "replicator"];

/// Third-party crates whose types stop at these crates of ours.
pub const BORDERS: &[(&str, &[&str])] = &[
    ("stateright", &["model"]),
    ("kube", &["kubernetes"]),
    ("k8s-openapi", &["kubernetes"]),
    ("raft", &["mdm-raft"]),
    ("raft-proto", &["mdm-raft"]),
    ("protobuf", &["mdm-raft"]),
    ("slog", &["mdm-raft"]),
    ("tokio-uring", &["sds-disk", "inspect"]),
    ("io-uring", &["sds-disk"]),
];

/// Packages that bring a runtime, the operating system, randomness or threads with them.
pub const RUNTIMES: &[&str] = &[
    "async-io",
    "async-std",
    "crossbeam",
    "fastrand",
    "futures-executor",
    "getrandom",
    "http-body-util",
    "hyper",
    "hyper-util",
    "io-uring",
    "libc",
    "mio",
    "nix",
    "polling",
    "rand",
    "rand_core",
    "rayon",
    "rustix",
    "rustls",
    "smol",
    "socket2",
    "tempfile",
    "tokio",
    "tokio-rustls",
    "tokio-uring",
    "tracing-subscriber",
    "uuid",
];

/// The place of a crate.
pub fn place_of(name: &str) -> Option<&'static Place> {
    PLACES.iter().find(|place| place.name == name)
}

/// Whether `used` is in a higher top folder than `user`. `features` has no code, so it counts for none.
pub fn runs_upwards(user: &Place, used: &Place) -> bool {
    let level = |place: &Place| {
        let top = place.folder.split('/').next().unwrap_or_default();
        LEVELS.iter().position(|folders| folders.contains(&top))
    };
    used.name != "features" && level(used) > level(user)
}

/// Whether `user` may depend on `used`, both being ours.
pub fn may_use(user: &Place, used: &str) -> bool {
    match (user.kind, place_of(used)) {
        (Kind::Outside, Some(place)) if place.kind != Kind::Outside && !TOPS.contains(&place.name) => true,
        _ if used == "features" => TOPS.contains(&user.name),
        _ => user.uses.contains(&used),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrows_point_to_what_stands_above() {
        for (index, place) in PLACES.iter().enumerate() {
            for used in place.uses {
                let above = PLACES[..index].iter().find(|other| other.name == *used);
                let above =
                    above.unwrap_or_else(|| panic!("{} uses {used}, which does not stand above it", place.name));
                let outside = above.kind == Kind::Outside && place.kind != Kind::Outside;
                let is_top = TOPS.contains(used) && place.kind != Kind::Outside;
                assert!(!outside && !is_top, "{} uses {used}", place.name);
                // Behind a feature of the table a pure crate may: `purity` sees to the rest.
                let is_pure_throughout = place.kind == Kind::Pure(&[]);
                assert!(!is_pure_throughout || matches!(above.kind, Kind::Pure(_)), "{} uses {used}", place.name);
            }
        }
    }

    #[test]
    fn no_arrow_runs_upwards_between_the_top_folders() {
        let place = |name| place_of(name).expect("a crate of the plan");
        for user in PLACES {
            assert!(LEVELS.concat().iter().any(|top| user.folder.split('/').next() == Some(top)), "{user:?}");
            for used in user.uses {
                assert!(!runs_upwards(user, place(used)), "{} uses {used}", user.name);
            }
        }
        for (lower, higher) in [("mdm", "sds-api"), ("sds", "sdc-api"), ("sdc", "plugin-volumes"), ("csi", "dev")] {
            assert!(runs_upwards(place(lower), place(higher)) && !runs_upwards(place(higher), place(lower)));
        }
    }

    #[test]
    fn replica_and_store_do_not_know_each_other() {
        let place = |name| place_of(name).expect("a crate of the plan");
        assert!(!may_use(place("sds-replica"), "sds-store") && !may_use(place("sds-store"), "sds-replica"));
        assert!(may_use(place("sim"), "sds-node") && !may_use(place("sim"), "sds") && !may_use(place("sim"), "dev"));
    }

    #[test]
    fn no_name_or_folder_is_given_twice() {
        for (index, place) in PLACES.iter().enumerate() {
            let later = &PLACES[index + 1..];
            assert!(later.iter().all(|other| other.name != place.name && other.folder != place.folder), "{place:?}");
        }
    }
}
