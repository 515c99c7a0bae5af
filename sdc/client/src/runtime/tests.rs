//! Promises of the client over real sockets.

mod server;
mod spread;
mod transport;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use allocations::Counting;
use bytes::Bytes;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{AttachGeneration, Epoch, Revision, SnapSeq, Term};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, KeyId, PgId, ProcessIncarnation, ProtectionDomainId, SdsId, StoragePoolId, VolumeId,
    VtreeId,
};
use mdm_api::map::{ClusterMap, MapDelta, MapObject};
use mdm_api::model::{AccessMode, Device, DeviceState, Limits, Mapping, ProtectionDomain, Sds, StoragePool, Transport};
use mdm_api::ticket::{Credential, Ticket};
use tokio::sync::watch;

use crate::io::IoError;
use crate::limits::OPERATIONS_MAX;
use crate::runtime::{Answer, Client, Cluster, Opening, Volume};
use crate::session::Policy;
use server::{Disk, PG_COUNT, SDC, SYSTEM, Server, key};

#[global_allocator]
static COUNTING: Counting = Counting;

const SIZE: u64 = 8 << 20;
const VOLUME: VolumeId = VolumeId(7);

struct TestCluster {
    map: watch::Sender<Arc<ClusterMap>>,
    /// Of what is renewed.
    generation: AtomicU64,
}

impl Cluster for TestCluster {
    fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    fn open(&self, volume: VolumeId) -> Answer<Opening> {
        let credential = self.credential(volume, AttachGeneration(1));
        Box::pin(async move { Ok(Opening { generation: AttachGeneration(1), credential, opener: 9 }) })
    }

    fn renew(&self, volume: VolumeId, opener: u64) -> Answer<Credential> {
        assert_eq!(opener, 9, "asked for by whom it was opened");
        let generation = self.generation.load(Ordering::Relaxed);
        let credential = self.credential(volume, AttachGeneration(generation));
        let stale = || CommandError::new(ErrorCode::Stale, "it was opened anew", "");
        Box::pin(async move { if generation == 0 { Err(stale()) } else { Ok(credential) } })
    }
}

impl TestCluster {
    fn credential(&self, volume: VolumeId, generation: AttachGeneration) -> Credential {
        let ticket = Ticket {
            key: KeyId(4),
            system: SYSTEM,
            volume,
            pool: StoragePoolId(5),
            sdc: SDC,
            access: AccessMode::ReadWrite,
            generation,
            revision: Revision(1),
            expires_s: 2000,
            not_before_s: 1000,
        };
        ticket.issue(&key())
    }

    fn change(&self, changed: Vec<MapObject>) {
        self.map.send_modify(|map| {
            let (from, mut new) = (map.revision(), ClusterMap::clone(map));
            new.apply(&MapDelta { from, to: from.next(), changed, removed: Vec::new() }).unwrap();
            *map = Arc::new(new);
        });
    }
}

fn volume_object(size_bytes: u64) -> MapObject {
    MapObject::Volume(volume_record(size_bytes))
}

fn volume_record(size_bytes: u64) -> Volume_ {
    Volume_ {
        id: VOLUME,
        name: "v".to_owned(),
        pool: StoragePoolId(5),
        vtree: VtreeId(8),
        size_bytes,
        snap_seq: SnapSeq(0),
        ancestors: Vec::new(),
        origin: None,
        cut: None,
        created_s: 0,
        removing: false,
        is_limited: false,
        last_snapshot: 0,
        job: None,
        project: None,
        labels: Default::default(),
        content_root: None,
        replica: None,
        is_thick: false,
        first_group: None,
        extra: Default::default(),
    }
}

type Volume_ = mdm_api::model::Volume;

fn mapping_object(revoked: bool) -> MapObject {
    mapping_of(VOLUME, revoked)
}

fn mapping_of(volume: VolumeId, revoked: bool) -> MapObject {
    MapObject::Mapping(Mapping {
        volume,
        sdc: SDC,
        access: AccessMode::ReadWrite,
        is_limited: false,
        limits: Limits::default(),
        mapped: AttachGeneration(1),
        generation: AttachGeneration(1),
        opened_by: 1,
        job: None,
        fence_revision: Revision(1),
        fenced: true,
        revoked,
    })
}

fn first_map(address: SocketAddr) -> Vec<MapObject> {
    let mut objects = vec![
        volume_object(SIZE),
        mapping_object(false),
        MapObject::Sds(Sds {
            id: SdsId(1),
            name: "s".to_owned(),
            protection_domain: ProtectionDomainId(1),
            fault_set: None,
            addresses: vec!["127.0.0.1:1".to_owned(), address.to_string()],
            incarnation: Some(ProcessIncarnation(1)),
            connected: true,
            maintenance: None,
            rehearsal_s: None,
            address_roles: Default::default(),
            zone: None,
        }),
        MapObject::Device(Device {
            id: DeviceId(1),
            name: "d".to_owned(),
            sds: SdsId(1),
            pool: StoragePoolId(5),
            path: "/d".to_owned(),
            incarnation: DeviceIncarnation(1),
            open_count: 1,
            opened_by: None,
            size_bytes: 1 << 30,
            state: DeviceState::Normal,
            suspect: false,
            error: None,
            stalled: false,
            slow: Default::default(),
            erase_by: None,
            wwn: String::new(),
            grow_to: None,
            erasure: None,
        }),
    ];
    objects.extend(pool_objects(StoragePoolId(5)));
    objects
}

fn pool_objects(pool: StoragePoolId) -> Vec<MapObject> {
    let mut objects = vec![MapObject::StoragePool(StoragePool {
        id: pool,
        name: format!("p{pool}"),
        protection_domain: ProtectionDomainId(1),
        copies: 2,
        min_isr: 1,
        pg_count: PG_COUNT,
        placement_version: 1,
        speed: Default::default(),
        paused_until_s: None,
        comparing: None,
        media: Default::default(),
        discard_off: false,
        compression: Default::default(),
        undecided: None,
        layout: Default::default(),
        local: None,
        extra: Default::default(),
    })];
    objects.extend((0..PG_COUNT).map(|index| {
        MapObject::Pg(PgConfig {
            pg: PgId { pool, index },
            epoch: Epoch(1),
            term: Term(1),
            primary: Some(DeviceId(1)),
            primary_incarnation: ProcessIncarnation(1),
            isr: vec![DeviceId(1)],
            learners: Vec::new(),
            previous_certified_dead: false,
            transfer_target: None,
            rest_given_up: false,
            extra: Default::default(),
        })
    }));
    objects
}

struct Set {
    disk: Arc<Mutex<Disk>>,
    server: Option<Server>,
    cluster: Arc<TestCluster>,
    client: Client,
}

impl Set {
    async fn up() -> Self {
        let disk = Arc::new(Mutex::new(Disk { content: vec![0; SIZE as usize], ..Default::default() }));
        let server = Server::start(Arc::clone(&disk), None).await;
        let cluster = Arc::new(TestCluster { map: watch::Sender::new(Arc::default()), generation: AtomicU64::new(1) });
        cluster.change(first_map(server.address));
        let client = Client::start(cluster.clone(), SYSTEM, SDC);
        Self { disk, server: Some(server), cluster, client }
    }

    /// The map says how data is protected on its way from now on.
    fn protect(&self, transport: Transport) {
        let domain = ProtectionDomain {
            id: ProtectionDomainId(1),
            name: "d".to_owned(),
            transport,
            settings: Default::default(),
        };
        self.cluster.change(vec![MapObject::ProtectionDomain(domain)]);
    }

    async fn open(&self, policy: Policy) -> Volume {
        self.client.open(VOLUME, policy).await.unwrap()
    }

    async fn restart_server(&mut self) {
        let address = self.server.take().unwrap().kill().await;
        self.server = Some(Server::start(Arc::clone(&self.disk), Some(address)).await);
    }
}

fn pattern(seed: u8, length: usize) -> Bytes {
    (0..length).map(|index| seed.wrapping_add((index % 251) as u8)).collect()
}

async fn read(volume: &Volume, offset: u64, length: u64) -> Vec<u8> {
    volume.read(offset, length).await.unwrap().concat()
}

#[tokio::test]
async fn what_is_written_is_read_at_any_alignment() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    assert_eq!(volume.size_bytes(), SIZE);
    for (offset, length) in [(0, 4096), (5, 1), (4095, 2), ((1 << 20) - 100, 3 << 20), (SIZE - 1, 1)] {
        let data = pattern(offset as u8, length);
        volume.write(offset, data.clone()).await.unwrap();
        assert_eq!(read(&volume, offset, length as u64).await, data, "{offset}+{length}");
    }
    volume.zero(100, 2 << 20).await.unwrap();
    assert_eq!(read(&volume, 100, 2 << 20).await, vec![0; 2 << 20]);
    assert_eq!(volume.status(0, 3 * 4096).await.unwrap(), [true, false, false]);
    volume.flush().await.unwrap();
    let beyond = volume.read(SIZE, 1).await;
    assert_eq!(beyond, Err(IoError::OutOfRange { offset: SIZE, length: 1, size: SIZE }));
    let stats = volume.stats().await.unwrap();
    assert_eq!((stats.writes, stats.zeros, stats.statuses, stats.errors), (5, 1, 1, 1));
}

#[tokio::test]
async fn a_killed_server_is_a_pause_and_every_write_takes_effect_once() {
    let mut set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..16_u64 {
        let volume = volume.clone();
        writers.spawn(async move {
            for round in 0..50 {
                let data = pattern(round as u8, 8192);
                volume.write(writer * 100_000 + 3, data.clone()).await.unwrap();
                assert_eq!(read(&volume, writer * 100_000 + 3, 8192).await, data);
            }
        });
    }
    for _ in 0..5 {
        let before = set.disk.lock().unwrap().applied;
        while set.disk.lock().unwrap().applied < before + 60 {
            tokio::task::yield_now().await;
        }
        set.restart_server().await;
    }
    while let Some(result) = writers.join_next().await {
        result.unwrap();
    }
    // Writes that cross a chunk boundary count for each part.
    let parts: u64 = (0..16_u64).map(|w| ((w * 100_000 + 3 + 8191) >> 20) - ((w * 100_000 + 3) >> 20) + 1).sum();
    assert_eq!(set.disk.lock().unwrap().applied, parts * 50);
    assert!(volume.stats().await.unwrap().connections_lost >= 5);
}

#[tokio::test]
async fn a_fenced_mapping_ends_the_volume_and_says_so() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    volume.write(0, pattern(1, 4096)).await.unwrap();
    set.disk.lock().unwrap().fenced = true;
    assert_eq!(volume.write(0, pattern(2, 4096)).await, Err(IoError::Revoked));
    let mut state = volume.watch();
    let state = state.wait_for(|state| state.failed.is_some()).await.unwrap();
    assert_eq!(state.failed, Some(IoError::Revoked));
}

#[tokio::test]
async fn a_revoked_mapping_in_the_map_fails_what_is_under_way() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    set.disk.lock().unwrap().deaf = true;
    let write = volume.write(0, pattern(1, 4096));
    let revoke = async { set.cluster.change(vec![mapping_object(true)]) };
    let (result, ()) = tokio::join!(write, revoke);
    assert_eq!(result, Err(IoError::Revoked));
}

#[tokio::test]
async fn a_server_without_the_key_is_not_believed() {
    let set = Set::up().await;
    set.disk.lock().unwrap().impostor = true;
    let volume = set.open(Policy { give_up_ms: Some(300), ..Policy::default() }).await;
    assert_eq!(volume.write(0, pattern(1, 4096)).await, Err(IoError::TimedOut));
    assert_eq!(set.disk.lock().unwrap().applied, 0);
    set.disk.lock().unwrap().impostor = false;
    while volume.write(0, pattern(1, 4096)).await == Err(IoError::TimedOut) {}
    assert_eq!(read(&volume, 0, 4096).await, pattern(1, 4096));
}

#[tokio::test]
async fn a_refused_ticket_is_renewed_and_tried_again() {
    let set = Set::up().await;
    set.disk.lock().unwrap().refuse_tickets = 3;
    let volume = set.open(Policy::default()).await;
    volume.write(0, pattern(1, 4096)).await.unwrap();
}

#[tokio::test]
async fn a_volume_whose_opening_the_managers_do_not_know_ends_and_does_not_hang() {
    let set = Set::up().await;
    set.disk.lock().unwrap().refuse_tickets = u32::MAX;
    set.cluster.generation.store(0, Ordering::Relaxed);
    let volume = set.open(Policy::default()).await;
    assert_eq!(volume.write(0, pattern(1, 4096)).await, Err(IoError::Revoked));
}

// I17: what it has in doubt would be new there.
#[tokio::test]
async fn a_session_does_not_go_on_under_a_later_generation_of_its_mapping() {
    let set = Set::up().await;
    set.disk.lock().unwrap().refuse_tickets = 2;
    set.cluster.generation.store(2, Ordering::Relaxed);
    let volume = set.open(Policy { give_up_ms: Some(300), ..Policy::default() }).await;
    let _ = volume.write(0, pattern(1, 4096)).await;
    assert!(set.disk.lock().unwrap().generations.iter().all(|generation| *generation == AttachGeneration(1)));
}

#[tokio::test]
async fn dropped_ios_give_their_room_back() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    volume.flush().await.unwrap();
    set.disk.lock().unwrap().deaf = true;
    for _ in 0..3 {
        let mut reads = tokio::task::JoinSet::new();
        for _ in 0..OPERATIONS_MAX + 50 {
            let volume = volume.clone();
            reads.spawn(async move { volume.read(0, 4096).await });
        }
        while volume.stats().await.unwrap().requests == 0 {}
        reads.abort_all();
        while reads.join_next().await.is_some() {}
    }
    set.disk.lock().unwrap().deaf = false;
    let mut reads = tokio::task::JoinSet::new();
    for _ in 0..OPERATIONS_MAX {
        let volume = volume.clone();
        reads.spawn(async move { volume.read(0, 4096).await });
    }
    while let Some(result) = reads.join_next().await {
        result.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_pause_that_a_request_does_not_allow_is_given_up_and_other_requests_go_on() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    let within = Duration::from_millis(50);
    assert!(volume.pause(within).await.unwrap().is_some());
    set.disk.lock().unwrap().deaf = true;
    let stuck = tokio::spawn({
        let volume = volume.clone();
        async move { volume.write(0, pattern(1, 4096)).await }
    });
    while volume.stats().await.unwrap().requests == 0 {}
    let late = async {
        let read = volume.read(4096, 4096);
        tokio::select! {
            _ = read => panic!("nobody answers"),
            () = async { while volume.stats().await.unwrap().requests == 1 {} } => {}
        }
    };
    let (pause, ()) = tokio::join!(volume.pause(within), late);
    assert!(pause.unwrap().is_none() && volume.note_changes(within).await.unwrap().is_none());
    stuck.abort();
}

#[tokio::test]
async fn more_than_fits_waits_for_its_turn() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    let mut writes = tokio::task::JoinSet::new();
    for index in 0..2000_u64 {
        let volume = volume.clone();
        writes.spawn(async move { volume.write(index * 4096, pattern(index as u8, 4096)).await });
    }
    while let Some(result) = writes.join_next().await {
        result.unwrap().unwrap();
    }
    for index in 0..2000 {
        assert_eq!(read(&volume, index * 4096, 4096).await, pattern(index as u8, 4096));
    }
}

#[tokio::test]
async fn a_grown_volume_is_announced_and_used() {
    let set = Set::up().await;
    let volume = set.open(Policy::default()).await;
    set.disk.lock().unwrap().content.resize(2 * SIZE as usize, 0);
    set.cluster.change(vec![volume_object(2 * SIZE)]);
    let mut state = volume.watch();
    state.wait_for(|state| state.size_bytes == 2 * SIZE).await.unwrap();
    volume.write(SIZE, pattern(3, 4096)).await.unwrap();
    assert_eq!(read(&volume, SIZE, 4096).await, pattern(3, 4096));
}

#[tokio::test]
async fn a_volume_that_is_dropped_is_closed_at_its_servers() {
    let set = Set::up().await;
    let (first, second) = (set.open(Policy::default()).await, set.open(Policy::default()).await);
    first.write(0, pattern(1, 4096)).await.unwrap();
    second.flush().await.unwrap();
    drop(first);
    while set.disk.lock().unwrap().closed_handles == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(read(&second, 0, 4096).await, pattern(1, 4096));
}

#[tokio::test]
async fn garbage_from_a_server_ends_that_connection_only() {
    let set = Set::up().await;
    let volume = set.open(Policy { give_up_ms: Some(5000), ..Policy::default() }).await;
    volume.write(0, pattern(1, 4096)).await.unwrap();
    // A server that speaks something else takes the address of one that was to come.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bogus = listener.local_addr().unwrap();
    let speaker = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            // The client may have hung up already.
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, b"220 welcome to another protocol").await;
        }
    });
    let good = set.server.as_ref().unwrap().address;
    let Some(MapObject::Sds(mut sds)) = first_map(good).into_iter().find(|o| matches!(o, MapObject::Sds(_))) else {
        panic!("no server in the map")
    };
    sds.addresses = vec![bogus.to_string(), good.to_string()];
    set.cluster.change(vec![MapObject::Sds(sds)]);
    let mut set = set;
    set.restart_server().await;
    let timeout = Duration::from_secs(10);
    let data = tokio::time::timeout(timeout, read(&volume, 0, 4096)).await.unwrap();
    assert_eq!(data, pattern(1, 4096));
    speaker.abort();
}

#[tokio::test]
async fn a_pool_that_answers_nothing_stops_no_volume_of_another_one() {
    let set = Set::up().await;
    let (other, moving, pool) = (VolumeId(8), VolumeId(9), StoragePoolId(6));
    let volume_in = |id, pool| MapObject::Volume(Volume_ { id, pool, ..volume_record(SIZE) });
    set.cluster.change(pool_objects(pool));
    set.cluster.change(vec![volume_in(other, pool), mapping_of(other, false)]);
    set.cluster.change(vec![volume_in(moving, StoragePoolId(5)), mapping_of(moving, false)]);
    let policy = Policy { give_up_ms: Some(3000), ..Policy::default() };
    let (stuck, well) = (set.open(policy).await, set.client.open(other, policy).await.unwrap());
    let moving_away = set.client.open(moving, policy).await.unwrap();
    moving_away.write(0, pattern(1, 4096)).await.unwrap();
    set.disk.lock().unwrap().stuck = Some(VOLUME);
    let others = async {
        while stuck.stats().await.unwrap().requests == 0 {}
        well.write(0, pattern(2, 4096)).await.unwrap();
        set.cluster.change(vec![volume_in(moving, pool)]);
        moving_away.write(0, pattern(3, 4096)).await.unwrap();
    };
    let (lost, ()) = tokio::join!(stuck.write(0, pattern(1, 4096)), others);
    assert_eq!(lost, Err(IoError::TimedOut));
}

#[tokio::test]
async fn reads_and_discards_go_on_while_a_server_holds_the_writes_of_another_volume() {
    let (count, bytes) = (48, 1 << 20);
    let set = Set::up().await;
    let other = VolumeId(8);
    let record = MapObject::Volume(Volume_ { id: other, ..volume_record(SIZE) });
    set.cluster.change(vec![volume_object(64 << 20), record, mapping_of(other, false)]);
    let writer = set.open(Policy::default()).await;
    // Shorter than the silence after which a new connection would help for a moment.
    let policy = Policy { give_up_ms: Some(crate::limits::SILENCE_MS - 1000), ..Policy::default() };
    let reader = set.client.open(other, policy).await.unwrap();
    reader.write(0, pattern(1, 4096)).await.unwrap();
    set.disk.lock().unwrap().holds_writes = true;
    let (mut writes, data) = (tokio::task::JoinSet::new(), pattern(1, bytes));
    for index in 0..count {
        let (writer, data) = (writer.clone(), data.clone());
        writes.spawn(async move { writer.write(index << 20, data).await });
    }
    while writer.stats().await.unwrap().requests < count {}
    reader.read(0, 4096).await.unwrap();
    reader.zero(0, SIZE).await.unwrap();
}

#[tokio::test]
async fn a_move_copies_only_the_chunks_in_which_a_trim_met_data() {
    let set = Set::up().await;
    set.cluster.change(vec![volume_object(16 << 30)]);
    let volume = set.open(Policy::default()).await;
    volume.write(1 << 20, pattern(1, 4096)).await.unwrap();
    volume.write(3 << 20, pattern(1, 4096)).await.unwrap();
    let changed = volume.note_changes(Duration::from_secs(60)).await.unwrap().unwrap();
    volume.zero(0, 16 << 30).await.unwrap();
    let _pause = volume.pause(Duration::from_secs(60)).await.unwrap().unwrap();
    assert_eq!(changed.take(), [1 << 20..2 << 20, 3 << 20..4 << 20]);
}

#[tokio::test]
async fn writes_beyond_the_window_of_a_connection_follow_the_answers() {
    let set = Set::up().await;
    let size = crate::limits::IO_BYTES_MAX;
    set.disk.lock().unwrap().content.resize(size, 0);
    set.cluster.change(vec![volume_object(size as u64)]);
    let (volume, data) = (set.open(Policy::default()).await, Bytes::from(vec![7; size]));
    volume.write(0, data.clone()).await.unwrap();
    assert!(set.disk.lock().unwrap().content == data);
    assert_eq!(volume.stats().await.unwrap().retries, 0);
}

/// What a request of 4 KiB allocates: a change that allocates more is noticed.
const WRITE_ALLOCATIONS: f64 = 0.1;
/// The handle by which the bytes are shared, and the list of pieces.
const READ_ALLOCATIONS: f64 = 2.1;
/// Requests of a round in which allocations are counted.
const REQUESTS_PER_ROUND: u64 = 2000;

#[tokio::test]
async fn the_steady_state_allocates_no_more_than_is_known() {
    let disk = Arc::new(Mutex::new(Disk { content: vec![0; SIZE as usize], ..Default::default() }));
    let (send_address, address) = tokio::sync::oneshot::channel();
    let serving = Arc::clone(&disk);
    // On a thread of its own: what the server allocates is not counted.
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let server = Server::start(serving, None).await;
            send_address.send(server.address).unwrap();
            std::future::pending::<()>().await
        });
    });
    let cluster = Arc::new(TestCluster { map: watch::Sender::new(Arc::default()), generation: AtomicU64::new(1) });
    cluster.change(first_map(address.await.unwrap()));
    let client = Client::start(cluster.clone(), SYSTEM, SDC);
    let volume = client.open(VOLUME, Policy::default()).await.unwrap();
    let data = pattern(1, 4096);
    let each = |before: u64| (allocations::so_far() - before) as f64 / REQUESTS_PER_ROUND as f64;
    let (mut writes, mut reads) = (0.0, 0.0);
    // The first round warms up.
    for _ in 0..2 {
        let before = allocations::so_far();
        for index in 0..REQUESTS_PER_ROUND {
            volume.write(index % 2000 * 4096, data.clone()).await.unwrap();
        }
        writes = each(before);
        let before = allocations::so_far();
        for index in 0..REQUESTS_PER_ROUND {
            assert_eq!(volume.read(index % 2000 * 4096, 4096).await.unwrap().len(), 1);
        }
        reads = each(before);
    }
    println!("allocations: {writes:.2} for each write, {reads:.2} for each read");
    assert!(writes <= WRITE_ALLOCATIONS && reads <= READ_ALLOCATIONS, "{writes} for each write, {reads} for each read");
}
