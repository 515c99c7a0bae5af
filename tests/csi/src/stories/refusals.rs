//! Requests that cannot be fulfilled: each gets the code that the specification names, and says what to do.

use anyhow::ensure;
use cluster::shell;
use csi::proto::{
    AtPath, CapacityRange, ControllerModifyVolumeRequest, ControllerPublishVolumeRequest, CreateVolumeRequest, Empty,
    ListVolumesRequest, Mode, NodeExpandVolumeRequest, NodeStageVolumeRequest, Topology, TopologyRequirement,
};
use tonic::Code::{self, AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted, Unavailable};

use crate::calls::{
    ATTACH, CREATE, DELETE, DELETE_SNAPSHOT, DETACH, PUBLISH, SNAPSHOT, STAGE, STATS, UNPUBLISH, UNSTAGE, Volume,
    by_id, capability, claim, from_snapshot, map, mib,
};
use crate::site::Site;

pub fn wrong_requests_get_their_code_and_leave_nothing(site: &Site) -> anyhow::Result<()> {
    let (controller, node) = (&site.controller, &site.nodes[0].driver);
    for method in [CREATE, DELETE, ATTACH, DETACH, SNAPSHOT, DELETE_SNAPSHOT, "Controller/ControllerExpandVolume"] {
        controller.refuses(method, &Empty {}, InvalidArgument, "the request has no")?;
    }
    for method in [STAGE, UNSTAGE, PUBLISH, UNPUBLISH, STATS, "Node/NodeExpandVolume"] {
        node.refuses(method, &Empty {}, InvalidArgument, "the request has no")?;
    }
    node.refuses(CREATE, &Empty {}, Code::Unimplemented, "does not serve")?;
    let good = || claim("new", "ext4", 64);
    let with = |key, value| CreateVolumeRequest { parameters: map(&[(key, value)]), ..good() };
    let elsewhere = TopologyRequirement { requisite: vec![Topology { segments: map(&[("ashlar.csi/system", "0")]) }] };
    let exactly = Some(CapacityRange { required_bytes: 1000, limit_bytes: 1000 });
    let volume_capabilities = vec![capability("xfs", Mode::MultiNodeMultiWriter)];
    let volume = site.create(&claim("taken", "ext4", 64))?;
    for (request, code, words) in [
        (with("colour", "red"), InvalidArgument, "valid options"),
        (with("pool", "none"), InvalidArgument, "available pools: pool1"),
        (with("fstype", "xfs"), InvalidArgument, "both ext4 and xfs"),
        (with("policy", "hourly"), InvalidArgument, "no policy 'hourly'"),
        (with("mkfs-opts", "-O nonsense"), InvalidArgument, "mkfs.ext4"),
        (CreateVolumeRequest { volume_capabilities, ..good() }, InvalidArgument, "needs ext4"),
        (CreateVolumeRequest { capacity_range: exactly, ..good() }, Code::OutOfRange, "multiples of 1 MiB"),
        (
            CreateVolumeRequest { accessibility_requirements: Some(elsewhere), ..good() },
            ResourceExhausted,
            "another system",
        ),
        (CreateVolumeRequest { volume_content_source: from_snapshot("fake"), ..good() }, NotFound, "no snapshot"),
        (claim("new", "ext4", 1 << 20), ResourceExhausted, "add devices"),
        (claim("taken", "ext4", 128), AlreadyExists, "67108864 bytes"),
        (CreateVolumeRequest { name: "taken".to_owned(), ..with("iops", "9") }, AlreadyExists, "iops=0"),
    ] {
        controller.refuses(CREATE, &request, code, words)?;
    }
    let bad_token = ListVolumesRequest { max_entries: 0, starting_token: "invalid".to_owned() };
    controller.refuses("Controller/ListVolumes", &bad_token, Code::Aborted, "from the start")?;
    let modify = ControllerModifyVolumeRequest {
        volume_id: volume.id.clone(),
        mutable_parameters: map(&[("iops", "1"), ("uid", "1")]),
    };
    controller.refuses("Controller/ControllerModifyVolume", &modify, InvalidArgument, "cannot be changed")?;
    ensure!(site.json(&["volume", "show", "taken"])?["labels"]["csi.iops"].is_null(), "a refused change took effect");

    // What does not exist is not found, and is already gone.
    for id in ["fake-vol-id", "00000000000000ff"] {
        let pod = site.pod(0, &Volume { id: id.to_owned(), ..volume.clone() }, "pod");
        controller.refuses(ATTACH, &pod.attach(), NotFound, "no volume")?;
        node.refuses(STAGE, &pod.stage(), NotFound, "no volume")?;
        pod.stop()?;
        controller.ask(DELETE, &by_id(id)).and_then(|()| controller.ask(DELETE_SNAPSHOT, &by_id(id)))?;
    }
    let pod = site.pod(0, &volume, "pod").start()?;
    controller.refuses(
        ATTACH,
        &ControllerPublishVolumeRequest { node_id: "fake".to_owned(), ..pod.attach() },
        NotFound,
        "sdc join",
    )?;
    controller.refuses(
        ATTACH,
        &ControllerPublishVolumeRequest { readonly: true, ..pod.attach() },
        AlreadyExists,
        "read-write",
    )?;
    controller.refuses(DELETE, &by_id(&volume.id), FailedPrecondition, "is mapped")?;
    let volume_capability = Some(capability("block", Mode::SingleNodeWriter));
    node.refuses(
        STAGE,
        &NodeStageVolumeRequest { volume_capability, ..pod.stage() },
        AlreadyExists,
        "another capability",
    )?;
    node.refuses(STATS, &AtPath { path: "some/path".to_owned(), ..pod.at_target() }, NotFound, "not published")?;
    let expand = NodeExpandVolumeRequest {
        volume_id: volume.id.clone(),
        volume_path: pod.target.clone(),
        capacity_range: mib(128),
    };
    node.refuses("Node/NodeExpandVolume", &expand, Code::OutOfRange, "on the controller first")?;
    pod.stop().and_then(|()| site.delete(&volume))
}

pub fn a_busy_or_damaged_volume_says_what_to_do(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("damaged", "ext4", 64))?;
    let pod = site.pod(1, &volume, "pod").start()?;
    let file = pod.open()?;
    pod.node.driver.refuses(UNPUBLISH, &pod.at_target(), FailedPrecondition, "stop the processes")?;
    drop(file);
    pod.leave()?;
    let raw = site
        .pod(1, &Volume { capability: capability("block", Mode::SingleNodeWriter), ..volume.clone() }, "raw")
        .start()?;
    for request in ["clri <2>", "ssv state 2"] {
        shell::run(raw.node.machine.inside("debugfs").args(["-w", "-R", request, &raw.target]))?;
    }
    raw.leave()?;
    pod.node.driver.refuses(STAGE, &pod.stage(), FailedPrecondition, "e2fsck -f /dev/ashlar/damaged")?;
    ensure!(!pod.node.machine.mount_table()?.contains(&pod.node.own("state")), "it is mounted after a final refusal");
    site.controller.ask(DETACH, &pod.detach()).and_then(|()| site.delete(&volume))
}

pub fn calls_wait_for_the_managers_and_the_data_client(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("waits", "ext4", 64))?;
    let pod = site.pod(1, &volume, "pod");
    let (controller, node) = (&site.controller, &site.nodes[1].driver);
    let without_managers = |calls: &dyn Fn() -> anyhow::Result<()>| {
        let all = |verb| ["mdm1", "mdm2", "mdm3"].iter().try_for_each(|mdm| site.system.dev(&[verb, mdm]).map(drop));
        let result = all("pause").and_then(|()| calls());
        all("resume").and(result)
    };
    without_managers(&|| {
        controller.refuses(ATTACH, &pod.attach(), Unavailable, "MDMs are running")?;
        // It cannot know that nothing is mapped, so it must not say so.
        controller.refuses(DETACH, &pod.detach(), Unavailable, "MDMs are running")?;
        controller.ask("Identity/Probe", &Empty {})
    })?;
    // After the managers have seen the request to unpublish, which may arrive late.
    controller.ask(DETACH, &pod.detach())?;
    let pod = pod.start()?;
    let node_calls =
        || node.refuses(PUBLISH, &pod.publish(), Unavailable, "still being prepared").and_then(|()| pod.write(1));
    without_managers(&node_calls)?;

    pod.node.kill_client()?;
    node.refuses("Identity/Probe", &Empty {}, FailedPrecondition, "install the package ashlar-sdc")?;
    node.refuses("Node/NodeGetInfo", &Empty {}, Unavailable, "install the package ashlar-sdc")?;
    node.refuses(STAGE, &pod.stage(), Unavailable, "install the package ashlar-sdc")?;
    pod.node.start_client()?;
    node.ask(PUBLISH, &pod.publish())?;
    pod.demand(1).and_then(|()| pod.write(2))?;
    pod.stop().and_then(|()| site.delete(&volume))
}
