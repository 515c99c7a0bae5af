//! What is drawn for a seed: the cluster, the load, the mix of faults. Every seed leaves out some faults altogether, so
//! that no kind always hides behind another (swarm testing).

use mdm_api::ids::SystemId;
use mdm_api::timing::Timing;
use sds_store::layout::Geometry;

use crate::clock::{MS, SECOND, Time};
use crate::cluster::SYSTEM;
use crate::faults::coding::CodingPlan;
use crate::layouts::Layouts;
use crate::rng::Rng;
use crate::workload::Mix;

/// Bytes of a device of a pool that becomes full.
pub(crate) const SMALL_DEVICE: u64 = 80 << 20;

/// How often a kind that was asked for stands beside those of the seed.
const WITH_WEIGHT: usize = 5;

/// How long clients send requests between two lulls.
const LOAD_BETWEEN_LULLS: Time = 3 * SECOND;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    CrashSds,
    CrashMdm,
    CrashSdc,
    PowerOne,
    PowerAll,
    Pause,
    Cut,
    CutOneWay,
    Isolate,
    Swizzle,
    Reset,
    HalfOpen,
    SlowLink,
    LossyLink,
    FlipBit,
    SlowDisk,
    ReadErrors,
    BadSector,
    WriteError,
    FlushError,
    WipeDevice,
    RollBackDevice,
    Hang,
    Full,
    Rot,
    Misdirect,
    Unmap,
    Resize,
    ForgetDevices,
    WipeMdm,
    Reject,
    CutFromMembers,
    AloneWithClient,
    UnmapWhileCut,
    LoseAnswers,
    LagAndWipe,
    RotMetadata,
    LateNews,
    LatePackets,
    Decay,
    Guest,
    FillPool,
    MoveServer,
    ReplaceMember,
    Freeze,
    Silence,
    RotateKey,
    Protect,
    Maintain,
    Snapshot,
    Limit,
    Copies,
    Speed,
    LoseMajority,
    /// A data server cannot store its map for a while.
    FailSystemDisk,
    Rehearse,
    Evacuate,
    StaleHost,
    PassingErrors,
    HangManagerDisk,
    /// The network link of a data server goes down again and again.
    Flap,
    /// A disk reports that it is failing, worn or hot.
    BadHealth,
    /// A disk fails its discards from now on, or stalls on them.
    BadDiscards,
    /// A disk is enlarged, and an operator lets its device grow.
    GrowDisk,
    /// Two data servers share a fault set for a while.
    ShareFaultSet,
    /// The system has an NVMe host with two targets, and one of its paths is disturbed.
    NvmeHost,
    /// The pool compresses data after a second. An operator switches that off for a while, or asks for an estimate.
    Pack,
    /// The first volume is thick. An operator makes the last one thick or thin.
    Thick,
    /// A data server is off until its copies are rebuilt, and the disk of another one decays.
    RotDuringAbsence,
    /// The power fails in the middle of writes, one data server stays off, and an operator resumes the pool.
    TornBlackout,
    /// The pool encodes data after a second. An operator sometimes changes its scheme, or switches coding off.
    Code,
    /// A room loses power.
    LoseRoom,
    /// A room loses the other rooms, and sometimes the third place too.
    CutRoom,
    /// Only the data servers and clients of a room lose those of the other rooms.
    SplitData,
    /// A room enters maintenance mode, and its data servers stop.
    MaintainRoom,
}

impl Fault {
    /// Kinds that are drawn by [`Plan::draw`] itself; the others come on top, so that what was drawn before stays as it was.
    const DRAWN: usize = 38;
    /// Kinds that come only when they are asked for: `cargo sim --with KIND`.
    pub const ON_REQUEST: [Self; 2] = [Self::Freeze, Self::NvmeHost];
    /// All kinds.
    pub const ALL: [Self; 75] = [
        Self::CrashSds,
        Self::CrashMdm,
        Self::CrashSdc,
        Self::PowerOne,
        Self::PowerAll,
        Self::Pause,
        Self::Cut,
        Self::CutOneWay,
        Self::Isolate,
        Self::Swizzle,
        Self::Reset,
        Self::HalfOpen,
        Self::SlowLink,
        Self::LossyLink,
        Self::FlipBit,
        Self::SlowDisk,
        Self::ReadErrors,
        Self::BadSector,
        Self::WriteError,
        Self::FlushError,
        Self::WipeDevice,
        Self::RollBackDevice,
        Self::Hang,
        Self::Full,
        Self::Rot,
        Self::Misdirect,
        Self::Unmap,
        Self::Resize,
        Self::ForgetDevices,
        Self::WipeMdm,
        Self::Reject,
        Self::CutFromMembers,
        Self::AloneWithClient,
        Self::UnmapWhileCut,
        Self::LoseAnswers,
        Self::LagAndWipe,
        Self::RotMetadata,
        Self::LateNews,
        Self::LatePackets,
        Self::Decay,
        Self::Guest,
        Self::FillPool,
        Self::MoveServer,
        Self::ReplaceMember,
        Self::Freeze,
        Self::Silence,
        Self::RotateKey,
        Self::Protect,
        Self::Maintain,
        Self::Snapshot,
        Self::Limit,
        Self::Copies,
        Self::Speed,
        Self::LoseMajority,
        Self::FailSystemDisk,
        Self::Rehearse,
        Self::Evacuate,
        Self::StaleHost,
        Self::PassingErrors,
        Self::HangManagerDisk,
        Self::Flap,
        Self::BadHealth,
        Self::BadDiscards,
        Self::GrowDisk,
        Self::ShareFaultSet,
        Self::NvmeHost,
        Self::Pack,
        Self::Thick,
        Self::RotDuringAbsence,
        Self::TornBlackout,
        Self::Code,
        Self::LoseRoom,
        Self::CutRoom,
        Self::SplitData,
        Self::MaintainRoom,
    ];

    /// True if it may take what a device holds.
    pub const fn destroys(self) -> bool {
        matches!(
            self,
            Self::WriteError
                | Self::FlushError
                | Self::WipeDevice
                | Self::RollBackDevice
                | Self::Hang
                | Self::Rot
                | Self::RotMetadata
                | Self::Misdirect
                | Self::BadSector
                | Self::Decay
        )
    }
}

/// What was drawn.
#[derive(Clone, Debug)]
pub struct Plan {
    pub system: SystemId,
    /// How far all its clocks are ahead, in seconds.
    pub ahead_s: i64,
    /// Members of the metadata manager.
    pub mdms: usize,
    /// Data servers.
    pub sds: usize,
    /// Devices of each.
    pub devices: usize,
    /// Data clients.
    pub sdcs: usize,
    pub volumes: usize,
    /// One volume in so many is used by two clients, where there are two.
    pub shares: u64,
    /// Chunks of each volume.
    pub chunks: u64,
    /// Placement groups.
    pub pg_count: u32,
    pub copies: u8,
    /// Least in-sync copies for a write.
    pub min_isr: u8,
    /// The pools are created without a number of copies, if they would decide on `copies` by themselves.
    pub decides_late: bool,
    /// Bytes of each device.
    pub device_bytes: u64,
    /// Bytes of each journal: some times the largest append, which is two chunks.
    pub journal_bytes: u64,
    /// Memory of a server for entries that replicas may ask for which were away.
    pub retained_bytes: usize,
    /// Milliseconds over which a scrub of each device is spread; 0: there is none.
    pub scrub_period_ms: u64,
    /// How far clocks may be from true, in millionths.
    pub clock_spread_ppm: u64,
    /// How far wall clocks may be from true, in seconds.
    pub wall_spread_s: u64,
    /// Wall clocks are set ahead and back by months, of metadata managers less than half at a time.
    pub clocks_jump: bool,
    /// Requests under way from each client to each volume.
    pub workers: usize,
    /// Requests a second of all clients together, as long as all are answered at once.
    pub rate: u64,
    /// The load.
    pub mix: Mix,
    /// How long writes to a volume stay with one of its chunks before they go on to the next; 0: they go everywhere.
    pub linger: Time,
    /// In the fault phase, all clients pause for so long every few seconds, so that servers stop renewing leases; 0: never.
    pub lull: Time,
    /// The first client counts as on the first data server's host, and so on, and reads from its secondaries. They fail independently.
    pub local_reads: bool,
    /// Data servers turn to a new leader when it answers a heartbeat, as the daemon does. Seeds search for it slowly, which delays more requests.
    pub hears_of_leader: bool,
    /// After the faults, an operator repairs the system by its own remedies alone (S7).
    pub follows_remedies: bool,
    /// The disks take discards.
    pub discards: bool,
    /// Writes may take the short path through their primaries.
    pub fast_writes: bool,
    /// Stores look for lost blocks in their journals. Scenarios that need a lost block switch that off.
    pub searches_journals: bool,
    /// Slices, pages and checkpoints are tiny, so that little data takes the paths of much data.
    pub tiny_pages: bool,
    /// Data servers that start before this time make devices of format 1, so that devices with data are upgraded.
    pub upgrade_ms: u64,
    /// How long a data server takes events before it finishes its turn; 0: each event is a turn.
    pub turn_time: Time,
    /// The pool is one of hard disks.
    pub hard_disks: bool,
    /// The threads on which a data server opens its devices. With 0, its event loop does that.
    pub opening_threads: usize,
    /// The fault phase.
    pub fault_time: Time,
    /// Mean time between faults.
    pub fault_every: Time,
    /// The kinds that happen, each as often as it stands here.
    pub faults: Vec<Fault>,
    /// The server whose devices may be damaged.
    pub damaged_sds: usize,
    /// Damage strikes all servers instead, also during other faults.
    pub damage_anytime: bool,
    /// How long the managers wait for an absent server before they rebuild its copies.
    pub rebuild_grace_ms: u64,
    /// The old machine of a data server is on when a rescue begins.
    pub has_old_machine: bool,
    /// The second device of each server is in a second pool, with the last volume.
    pub has_second_pool: bool,
    /// Every two data servers share a fault set.
    pub has_fault_sets: bool,
    /// They also share a host.
    pub shares_hosts: bool,
    /// The system is divided into zones.
    pub rooms: Option<crate::rooms::Rooms>,
    /// Removed volumes and some snapshots go to the trash.
    pub uses_trash: bool,
    /// Whether and how the pools encode their data.
    pub coding: CodingPlan,
    /// Which volumes are local.
    pub layouts: Layouts,
    /// Raft messages doubled, of a million.
    pub doubles_ppm: u64,
}

impl Plan {
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5157_4152_4d00);
        let rng = &mut rng;
        let sds = *rng.pick(&[2, 3, 3, 3, 4, 5]);
        let copies = if sds >= 3 && rng.one_in(4) { 3 } else { 2 };
        let min_isr = if copies == 3 { *rng.pick(&[1, 2]) } else { 1 };
        let mut faults = Vec::new();
        for fault in Fault::ALL.into_iter().take(Fault::DRAWN) {
            if rng.one_in(3) {
                let weight = if fault == Fault::PowerAll { 1 } else { rng.between(1, 5) };
                faults.extend((0..weight).map(|_| fault));
            }
        }
        // Acknowledged writes survive the loss of all power in every seed.
        if !faults.contains(&Fault::PowerAll) {
            faults.push(Fault::PowerAll);
        }
        let mut plan = Self {
            system: SYSTEM,
            ahead_s: 0,
            mdms: *rng.pick(&[1, 3, 3, 3, 3, 5]),
            sds,
            devices: *rng.pick(&[1, 1, 2]),
            sdcs: *rng.pick(&[1, 2, 2, 3]),
            volumes: *rng.pick(&[1, 1, 2, 3]),
            shares: 2,
            chunks: rng.between(2, 4),
            pg_count: *rng.pick(&[4, 8, 8, 16]),
            copies,
            min_isr,
            decides_late: false,
            device_bytes: *rng.pick(&[128 << 20, 512 << 20]),
            journal_bytes: *rng.pick(&[8 << 20, 12 << 20, 16 << 20]),
            retained_bytes: *rng.pick(&[0, 64 << 10, 64 << 20]),
            clock_spread_ppm: *rng.pick(&[0, 10_000, 50_000]),
            wall_spread_s: 0,
            clocks_jump: Rng::new(seed ^ 0x4d4f_4e54).one_in(3),
            workers: *rng.pick(&[1, 2, 3]),
            rate: *rng.pick(&[14, 20, 30, 50]),
            mix: Mix {
                writes: *rng.pick(&[30, 45, 60]),
                zeros: *rng.pick(&[0, 0, 2, 5]),
                large: *rng.pick(&[0, 3, 10]),
                hot: *rng.pick(&[2, 8, 16]),
            },
            linger: 0,
            lull: *Rng::new(seed ^ 0x4c55_4c4c).pick(&[0, 0, 0, 0, 0, 0, 4, 8]) * SECOND,
            hears_of_leader: false,
            local_reads: Rng::new(seed ^ 0x4c4f_4341).one_in(2),
            follows_remedies: Rng::new(seed ^ 0x5245_4d45).one_in(2),
            discards: Rng::new(seed ^ 0x4449_5343).one_in(2),
            fast_writes: !Rng::new(seed ^ 0x4641_5354).one_in(4),
            searches_journals: true,
            tiny_pages: Rng::new(seed ^ 0x5041_4745).one_in(2),
            upgrade_ms: Rng::new(seed ^ 0x5550_4752).below(120_000).saturating_sub(80_000),
            turn_time: *Rng::new(seed ^ 0x5455_524e).pick(&[0, 0, MS / 10, MS / 2]),
            hard_disks: Rng::new(seed ^ 0x4844_4453).one_in(12),
            // Low seeds are named in tests, and keep their runs. Nearly all random seeds are higher.
            opening_threads: if seed >> 32 == 0 { 0 } else { *Rng::new(seed ^ 0x4f50_454e).pick(&[1, 2]) },
            fault_time: 30 * SECOND + rng.below(10 * SECOND),
            fault_every: *rng.pick(&[700, 1500, 3000, 5000]) * MS,
            faults,
            damaged_sds: rng.index(sds),
            damage_anytime: false,
            rebuild_grace_ms: Timing::DEFAULT.rebuild_grace_ms,
            has_old_machine: false,
            has_second_pool: false,
            has_fault_sets: false,
            shares_hosts: false,
            rooms: None,
            uses_trash: false,
            coding: CodingPlan::draw(seed),
            layouts: Layouts::draw(seed),
            doubles_ppm: *rng.pick(&[0, 0, 50_000]),
            scrub_period_ms: *rng.pick(&[0, 10_000, 60_000]),
        };
        plan.grow_cold(&mut Rng::new(seed ^ 0x434f_4c44));
        plan.hold_up(&mut Rng::new(seed ^ 0x4c41_5445));
        plan.decay(&mut Rng::new(seed ^ 0x4445_4341));
        plan.silence(&mut Rng::new(seed ^ 0x5349_4c45));
        plan.wall_spread_s = *Rng::new(seed ^ 0x5741_4c4c).pick(&[0, 0, 4 * 3600]);
        plan.operate(&mut Rng::new(seed ^ 0x4f50_4552));
        plan.rotate(&mut Rng::new(seed ^ 0x4b45_5953));
        plan.protect(&mut Rng::new(seed ^ 0x5052_4f54));
        plan.maintain(&mut Rng::new(seed ^ 0x4d41_494e));
        plan.snapshot(&mut Rng::new(seed ^ 0x534e_4150));
        plan.uses_trash = !seed.is_multiple_of(4);
        plan.limit(&mut Rng::new(seed ^ 0x4c49_4d49));
        plan.add_copies(&mut Rng::new(seed ^ 0x434f_5059));
        plan.change_speed(&mut Rng::new(seed ^ 0x5350_4545));
        plan.lose_majority(&mut Rng::new(seed ^ 0x4c4f_5353));
        plan.rehearse(&mut Rng::new(seed ^ 0x5245_4845));
        plan.evacuate(&mut Rng::new(seed ^ 0x4556_4143));
        plan.delay_maps(&mut Rng::new(seed ^ 0x5354_414c));
        plan.pass_errors(&mut Rng::new(seed ^ 0x4552_5253));
        plan.fail_in_part(&mut Rng::new(seed ^ 0x5041_5254));
        plan.change_hardware(&mut Rng::new(seed ^ 0x4841_5244));
        plan.use_capacity(&mut Rng::new(seed ^ 0x5041_434b));
        plan.faults.retain(|fault| !Fault::ON_REQUEST.contains(fault));
        plan.with(&[])
    }

    /// In some seeds, besides whatever else was drawn, requests come after their connection is over (F24).
    fn hold_up(&mut self, rng: &mut Rng) {
        if rng.one_in(8) {
            let weight = rng.between(2, 5);
            self.faults.extend((0..weight).map(|_| Fault::LatePackets));
        }
    }

    /// In some seeds what protects data on its way is changed under the load.
    fn protect(&mut self, rng: &mut Rng) {
        if rng.one_in(8) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Protect));
        }
    }

    /// In some seeds devices answer nothing for a while, and then everything (F19).
    fn silence(&mut self, rng: &mut Rng) {
        if rng.one_in(6) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Silence));
        }
    }

    /// In some seeds much of a device goes bad at once (F15).
    fn decay(&mut self, rng: &mut Rng) {
        if rng.one_in(6) {
            let weight = rng.between(2, 8);
            self.faults.extend((0..weight).map(|_| Fault::Decay));
        }
    }

    /// In some seeds people add, rename and remove volumes meanwhile; in few of them the pool is small and becomes full (F20).
    fn operate(&mut self, rng: &mut Rng) {
        if rng.one_in(6) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Guest));
        }
        if rng.one_in(8) {
            self.faults.push(Fault::MoveServer);
        }
        // While one is replaced no other may lose its log.
        let loses_logs = self.faults.iter().any(|fault| matches!(fault, Fault::WipeMdm | Fault::LagAndWipe));
        if rng.one_in(6) && !loses_logs {
            self.faults.push(Fault::ReplaceMember);
        }
        if rng.one_in(12) {
            let weight = rng.between(2, 8);
            self.faults.extend((0..weight).map(|_| Fault::FillPool));
        }
    }

    /// In some seeds the data servers get new keys, and sometimes the former ones are void at once.
    fn rotate(&mut self, rng: &mut Rng) {
        if rng.one_in(6) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::RotateKey));
        }
    }

    /// In some seeds data servers are taken out for maintenance and stopped. Not where clocks are hours apart: after a power cut the
    /// managers' time may be that of another one of them, and the maintenance last for hours.
    fn maintain(&mut self, rng: &mut Rng) {
        if rng.one_in(5) && self.wall_spread_s == 0 {
            let weight = rng.between(1, 6);
            self.faults.extend((0..weight).map(|_| Fault::Maintain));
        }
    }

    /// In some seeds snapshots are taken and removed under the load.
    fn snapshot(&mut self, rng: &mut Rng) {
        if rng.one_in(4) {
            let weight = rng.between(2, 8);
            self.faults.extend((0..weight).map(|_| Fault::Snapshot));
        }
    }

    /// In some seeds volumes are limited to reading for a while.
    fn limit(&mut self, rng: &mut Rng) {
        if rng.one_in(8) {
            let weight = rng.between(1, 6);
            self.faults.extend((0..weight).map(|_| Fault::Limit));
        }
    }

    /// In some seeds the pool gets a third copy for a while.
    fn add_copies(&mut self, rng: &mut Rng) {
        if self.copies == 2 && self.sds >= 3 && rng.one_in(5) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Copies));
        }
    }

    /// In some seeds copies are made faster for a while, or are paused.
    fn change_speed(&mut self, rng: &mut Rng) {
        if rng.one_in(5) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Speed));
        }
    }

    /// In some seeds data servers rehearse failures.
    fn rehearse(&mut self, rng: &mut Rng) {
        if rng.one_in(6) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Rehearse));
        }
    }

    /// In some seeds working disks are removed or replaced.
    fn evacuate(&mut self, rng: &mut Rng) {
        if rng.one_in(8) {
            let weight = rng.between(1, 4);
            self.faults.extend((0..weight).map(|_| Fault::Evacuate));
        }
    }

    /// In some seeds most or all members of the metadata manager are lost for good, and in some the system disks of data servers fail.
    fn lose_majority(&mut self, rng: &mut Rng) {
        for (fault, one_in) in [(Fault::LoseMajority, 5), (Fault::FailSystemDisk, 8)] {
            if rng.one_in(one_in) {
                let weight = rng.between(1, 3);
                self.faults.extend((0..weight).map(|_| fault));
            }
        }
    }

    /// In some seeds with local reads, a host gets the cluster map late.
    fn delay_maps(&mut self, rng: &mut Rng) {
        if self.local_reads && rng.one_in(2) {
            let weight = rng.between(2, 8);
            self.faults.extend((0..weight).map(|_| Fault::StaleHost));
        }
    }

    /// In some seeds disks fail all writes for a while (F13, F14).
    fn pass_errors(&mut self, rng: &mut Rng) {
        if rng.below(5) < 2 {
            let weight = rng.between(4, 12);
            self.faults.extend((0..weight).map(|_| Fault::PassingErrors));
        }
    }

    /// In some seeds the disks of managers hang, and in some the links of data servers flap.
    fn fail_in_part(&mut self, rng: &mut Rng) {
        for fault in [Fault::HangManagerDisk, Fault::Flap] {
            if rng.one_in(6) {
                let weight = rng.between(1, 4);
                self.faults.extend((0..weight).map(|_| fault));
            }
        }
    }

    /// In some seeds disks change without failing, or servers change their fault set.
    fn change_hardware(&mut self, rng: &mut Rng) {
        for fault in [Fault::BadHealth, Fault::BadDiscards, Fault::GrowDisk, Fault::ShareFaultSet] {
            if rng.one_in(8) {
                let weight = rng.between(1, 3);
                self.faults.extend((0..weight).map(|_| fault));
            }
        }
    }

    /// In some seeds the pool compresses, and in some it has thick volumes.
    fn use_capacity(&mut self, rng: &mut Rng) {
        let drawn = [Fault::Pack, Fault::Thick].into_iter().filter(|_| rng.one_in(4));
        self.faults.extend(drawn);
    }

    /// The plan of an ordinary seed. Other scenarios build on [`Plan::draw`], and expect that no data is lost.
    pub fn with_disasters(seed: u64) -> Self {
        let mut plan = Self::draw(seed);
        let mut rng = Rng::new(seed ^ 0x4449_5341);
        plan.damage_anytime = rng.below(100) < 30;
        if plan.damage_anytime {
            plan.rebuild_grace_ms = 3000;
            let kinds = [Fault::RotDuringAbsence, Fault::Rot, Fault::BadSector, Fault::Decay, Fault::RollBackDevice];
            plan.faults.extend([kinds[0], *rng.pick(&kinds)].repeat(1 + plan.faults.len() / 12));
        }
        if rng.one_in(6) {
            plan.faults.extend([Fault::TornBlackout; 3]);
        }
        plan.has_old_machine = rng.one_in(2) && plan.faults.contains(&Fault::LoseMajority);
        plan.has_second_pool = rng.one_in(2) && plan.devices == 2 && plan.volumes > 1 && !plan.follows_remedies;
        let has_hosts_for_all_copies = plan.sds.div_ceil(2) >= plan.copies.into();
        // Low seeds are named in tests, and keep their runs.
        let is_low = seed >> 32 == 0;
        plan.has_fault_sets = rng.one_in(4) && has_hosts_for_all_copies && !(is_low && plan.follows_remedies);
        plan.decides_late = !rng.one_in(3);
        plan.shares_hosts = plan.has_fault_sets && (is_low || rng.one_in(2));
        if plan.coding.is_on { plan.with(&[Fault::Code]) } else { plan }
    }

    /// The same plan with the default of new pools: three copies, two of them in sync.
    pub fn with_three_copies(mut self) -> Self {
        (self.copies, self.min_isr, self.sds) = (3, 2, self.sds.max(3));
        self.has_fault_sets &= self.sds.div_ceil(2) >= 3;
        self.shares_hosts &= self.has_fault_sets;
        self.faults.retain(|fault| *fault != Fault::Copies);
        if self.coding.is_on {
            self.make_room_for_rows();
        }
        self
    }

    /// The same plan with these layouts. In half of the seeds with local volumes, the load reaches a second band.
    pub fn with_layouts(mut self, layouts: Layouts) -> Self {
        self.layouts = layouts;
        if matches!(layouts, Layouts::Mixed(seed) if Rng::new(seed ^ 0x4241_4e44).one_in(2)) {
            self.chunks += 3;
        }
        self
    }

    pub fn fault_units(&self) -> usize {
        if self.has_fault_sets { self.sds.div_ceil(2) } else { self.sds }
    }

    /// The first node on the same machine.
    pub fn machine_of(&self, node: usize) -> usize {
        let place = node.checked_sub(self.mdms).filter(|place| self.shares_hosts && *place < self.sds);
        node - place.map_or(0, |place| place % 2)
    }

    /// Adds kinds of faults to those that were drawn.
    pub fn with(mut self, faults: &[Fault]) -> Self {
        self.faults.extend(faults.iter().flat_map(|fault| [*fault; WITH_WEIGHT]));
        if faults.contains(&Fault::Code) {
            self.make_room_for_rows();
        }
        // A large pool does not become full in the time of a seed.
        if self.faults.contains(&Fault::FillPool) {
            (self.device_bytes, self.journal_bytes) = (SMALL_DEVICE, 8 << 20);
        }
        self
    }

    /// In some seeds what was written is left alone from then on, and much is written elsewhere, so that the journal soon
    /// forgets it: only there does everything hang on what metadata says at home.
    fn grow_cold(&mut self, rng: &mut Rng) {
        if self.rate >= 30 && rng.one_in(2) {
            self.linger = *rng.pick(&[2, 4, 7]) * SECOND;
            self.journal_bytes = 8 << 20;
        }
    }

    /// How long a client that wants to send a request at this time has to wait for the end of a lull.
    pub fn rest_of_lull(&self, at: Time) -> Time {
        let period = LOAD_BETWEEN_LULLS + self.lull;
        if at % period < LOAD_BETWEEN_LULLS { 0 } else { period - at % period }
    }

    /// Where the data area of a device begins.
    pub fn data_offset(&self) -> u64 {
        Geometry::new(self.device_bytes, self.journal_bytes).map_or(0, |geometry| geometry.data_offset)
    }

    /// Where the journal of a device is.
    pub fn journal(&self) -> std::ops::Range<u64> {
        let geometry = Geometry::new(self.device_bytes, self.journal_bytes);
        geometry.map_or(0..0, |geometry| geometry.journal_offset..geometry.journal_offset + geometry.journal_bytes)
    }

    /// Hosts: members, servers, clients, and the people.
    pub fn nodes(&self) -> usize {
        self.mdms
            + self.sds
            + self.sdcs
            + 1
            + if self.faults.contains(&Fault::NvmeHost) { crate::faults::nvme::NODES } else { 0 }
    }
}
