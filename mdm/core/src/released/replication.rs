//! Samples of replication: commands, what replicators exchange, and a state with a peer and a group.

use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand};
use mdm_api::control::{JoinRole, Request, Response};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{GroupId, Guid, PeerId, SdcId, StoragePoolId, SystemId, VolumeId};
use mdm_api::invite::Invited;
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{Sdc, Volume};
use mdm_api::replication::{
    Briefing, Checkpoint, Contact, Content, Cut, CutId, Goal, Group, GroupChange, GroupState, Landing, Member,
    MemberInfo, MemberKey, Method, Offer, OfferedVolume, Part, Pause, Peer, PeerBriefing, Position, Progress,
    ReceivedVolume, RecoveryPoint, Replica, ReplicationCommand, ReplicatorCommand, ReplicatorReport, Role, SentVolume,
    SettingsChange, Summary, Transfer, TransferEvent, TransferId, TransferWork, VolumePlan,
};
use mdm_api::task::TaskVolume;

use super::records::text;
use super::{Golden, records, variant};
use crate::replicated::command::LeaderCommand;
use crate::replicated::replication::{ReplicationState, Step};
use crate::{Command, State};

const GROUP: GroupId = GroupId(21);
const PEER: PeerId = PeerId(22);
const KEY: MemberKey = MemberKey(23);
const VOLUME: VolumeId = VolumeId(24);
const CUT: CutId = CutId { era: 1, number: 25 };
const TRANSFER: TransferId = TransferId { group: GROUP, generation: 26 };

fn checkpoint() -> Checkpoint {
    Checkpoint {
        position: Position { volume: 1, is_checking: true, chunk: 2 },
        lost: [(KEY, 3)].into(),
        repaired_chunks: 4,
    }
}

fn plan() -> VolumePlan {
    let offered = OfferedVolume {
        key: KEY,
        size_bytes: 1 << 20,
        labels: [(text("a"), text("b"))].into(),
        project: Some(text("p")),
        extra: Default::default(),
    };
    VolumePlan { offered, method: Method::Differences(CUT), checked: 1..2, lost: vec![3] }
}

fn info() -> MemberInfo {
    MemberInfo { key: KEY, name: text("db"), size_bytes: 1 << 20, key_root: VolumeId(27) }
}

fn summary() -> Summary {
    Summary {
        id: GROUP,
        name: text("shop"),
        members: vec![info()],
        cuts: vec![(CUT, true)],
        offer: Some(Offer { id: CUT, taken_s: 5, is_verified: true, volumes: vec![plan().offered] }),
        recovery: Some(RecoveryPoint { cut: CUT, taken_s: 5, is_doubtful: true }),
        reply: Some((Revision(6), Some(text("why")))),
        ..Summary::default()
    }
}

fn peer() -> Peer {
    let (system, addresses, pool) = (Some(SystemId(28)), vec![text("b:11088")], StoragePoolId(29));
    Peer {
        id: PEER,
        name: text("b"),
        system,
        addresses,
        authority_pem: text("pem"),
        pool,
        removed: [GroupId(30)].into(),
    }
}

#[test]
fn replication_commands_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("replication_entries.txt");
    let settings = SettingsChange { period_s: Some(10), has_guard: Some(true), ..SettingsChange::default() };
    let changes = vec![
        GroupChange::Set(settings),
        GroupChange::Rename(text("n")),
        GroupChange::AddVolumes(vec!["v".into()]),
        GroupChange::RemoveVolume("v".into()),
        GroupChange::Pause { drops_cuts: true },
        GroupChange::Resume,
        GroupChange::Freeze,
        GroupChange::Unfreeze,
        GroupChange::Sync,
        GroupChange::Verify,
        GroupChange::Test { name: text("t"), cut: Some(1) },
        GroupChange::EndTest,
        GroupChange::Failover { cut: None, is_confirmed: true },
        GroupChange::GiveBack { is_confirmed: true, force: true },
        GroupChange::Switchover { force: true },
        GroupChange::CancelSwitchover,
        GroupChange::Follow { is_confirmed: true, force: false },
        GroupChange::Open,
        GroupChange::Remove,
    ];
    golden.check("GroupChanges", &changes);
    let steps = vec![
        Step::TakeCut,
        Step::ConfirmCut,
        Step::ForgetCut,
        Step::DropCut(CUT),
        Step::BeginTransfer,
        Step::EndTransfer,
        Step::Save,
        Step::ConfirmSaved,
        Step::AddMember(KEY),
        Step::ReleaseMember(KEY),
        Step::BeginLanding,
        Step::TakeLanded,
        Step::TakeOver,
        Step::DropRequest,
        Step::Dissolve,
    ];
    golden.check("Steps", &steps);
    golden.check(
        "Events",
        &vec![
            TransferEvent::Progress(checkpoint()),
            TransferEvent::Landed(checkpoint()),
            TransferEvent::Failed(text("why")),
        ],
    );
    let of_admins = [
        ReplicationCommand::AddPeer {
            name: text("b"),
            addresses: peer().addresses,
            authority_pem: text("pem"),
            storage_pool: Some("p".into()),
        },
        ReplicationCommand::SetPeer {
            peer: "b".into(),
            addresses: Vec::new(),
            authority_pem: Some(text("pem")),
            storage_pool: None,
        },
        ReplicationCommand::RemovePeer { peer: "b".into() },
        ReplicationCommand::AddGroup {
            name: text("shop"),
            peer: Some("b".into()),
            volumes: vec!["v".into()],
            settings,
        },
        ReplicationCommand::ChangeGroup { group: "shop".into(), change: GroupChange::Sync },
    ];
    let of_replicators = [
        ReplicatorCommand::Identify { peer: PEER, system: SystemId(28), authority_pem: text("pem") },
        ReplicatorCommand::Hear { peer: PEER, summary: Box::new(summary()), clock_ahead_s: -7 },
        ReplicatorCommand::Removed { peer: PEER, group: GROUP },
        ReplicatorCommand::Report { transfer: TRANSFER, event: TransferEvent::Interrupted },
    ];
    let of_leaders = [
        LeaderCommand::StepReplication { group: GROUP, step: Step::TakeCut, ahead_s: 1 },
        LeaderCommand::AssignReplicator { group: GROUP, generation: 26, runner: (SdcId(31), 32) },
        LeaderCommand::GiveUpCut { group: GROUP, cut: CUT },
        LeaderCommand::GuardGroups,
    ];
    let of_admins = of_admins.map(|command| (variant(&command), Command::Admin(AdminCommand::Replication(command))));
    let of_replicators = of_replicators
        .map(|command| (variant(&command), Command::Daemon(DaemonCommand::Replicator { sdc: SdcId(31), command })));
    let of_leaders = of_leaders.map(|command| (variant(&command), Command::Leader(command)));
    for (name, command) in of_admins.into_iter().chain(of_replicators).chain(of_leaders) {
        golden.check(&name, &command);
        assert_eq!(command.since(), crate::replicated::rules::REPLICATION);
    }
}

#[test]
fn replication_records_and_reports_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("replication.txt");
    let cut = Cut { id: CUT, snapshots: [(KEY, VolumeId(33))].into(), lost: checkpoint().lost, ..Cut::default() };
    let landing = Landing {
        cut: cut.clone(),
        base: Some(CUT),
        volumes: vec![plan()],
        checkpoint: checkpoint(),
        is_complete: true,
    };
    let group = Group {
        id: GROUP,
        peer: PEER,
        members: vec![Member { info: info(), volume: VOLUME, content: Content::Cut(CUT) }],
        cuts: vec![cut],
        landing: Some(landing),
        request: Some((Revision(6), 7)),
        runner: Some((SdcId(31), 32)),
        heard: Some(summary()),
        ..Group::default()
    };
    let (handing, taking) = (
        Role::HandingOver { era: 2, last: Some(CUT), is_cancelled: true },
        Role::TakingOver { cut: CUT, era: Some(2) },
    );
    golden.check("Roles", &vec![Role::Source, handing, Role::GivingBack, Role::OutOfDate, Role::Target, taking]);
    golden.check("Contents", &vec![Content::Unsaved, Content::Saving(VOLUME), Content::Empty, Content::Unknown]);
    golden.check(
        "Words",
        &([Method::Everything, Method::Digests], [Pause::Command, Pause::Loss, Pause::Rescue], GroupState::ALL),
    );
    golden.check("Parts", &[Part::Member, Part::Landing, Part::Test]);
    let answers = [Goal::Source, Goal::Target, Goal::Common(1), Goal::Removed]
        .map(|goal| CommandAnswer::Replication { group: GROUP, goal });
    golden.check("Answers", &answers);
    golden
        .check("Joining", &(Invited::Replicator, JoinRole::Replicator { guid: Guid([1; 16]), name: Some(text("r")) }));
    let replica = Some(Box::new(Replica {
        group: GROUP,
        part: Part::Cut,
        labels: plan().offered.labels,
        project: plan().offered.project,
    }));
    golden.check("Volume", &Volume { replica, content_root: Some(VolumeId(27)), ..records::volume() });
    golden.check("Sdc", &Sdc { is_replicator: true, ..records::sdc() });
    golden.check("MapKeys", &[MapKey::Peer(PEER), MapKey::Group(GROUP)]);
    golden.check("MapObjects", &[MapObject::Peer(Box::new(peer())), MapObject::Group(Box::new(group.clone()))]);
    let contacts = vec![(PEER, Contact { is_heard: true, problem: Some(text("why")), lacked: vec![GROUP] })];
    let report =
        ReplicatorReport { process: 32, contacts, progress: vec![(TRANSFER, Progress { percent: 1, bytes: 2 })] };
    golden.check("Report", &Request::Replicator(report));
    let mapped = TaskVolume { id: VOLUME, mapped: AttachGeneration(34) };
    let sent = vec![SentVolume { key: KEY, snapshot: mapped, size_bytes: 1 << 20, bases: vec![(CUT, VOLUME)] }];
    let received = vec![ReceivedVolume { volume: mapped, name: text("db"), size_bytes: 1 << 20, plan: plan() }];
    let work = [
        TransferWork::Send { volumes: sent, bandwidth_bytes_per_s: 35 },
        TransferWork::Receive { volumes: received, checkpoint: checkpoint() },
    ];
    let transfers = work.map(|work| Transfer { id: TRANSFER, peer: PEER, cut: CUT, work }).into();
    let peers = vec![PeerBriefing { peer: peer(), summaries: vec![summary()], heard: [(GROUP, Revision(6))].into() }];
    golden.check("Briefing", &Response::Briefing(Briefing { peers, transfers, ..Briefing::default() }));
    let replication = ReplicationState { peers: [(PEER, peer())].into(), groups: [(GROUP, group)].into() };
    golden.check("State", &State { replication, ..State::default() });
}
