//! The short ways of reads and writes give what the general ways give, at primaries and secondaries.

use mdm_api::capacity::Compress;
use mdm_api::map::MapObject;
use random::Random;
use sds_api::client::{ClientAnswer, ClientError, ClientOperation};
use sds_store::io::DiskError;

use crate::world::{VOLUME, World, device, sds};

const SEEDS: u64 = random::cases(60);
const STEPS: usize = 120;
const CHUNKS: u64 = 3;
/// Blocks of a chunk that are used: more than one allocation unit.
const BLOCKS: u64 = 24;

/// The bytes of a read and their checksums, however they are cut into pieces.
type Answer = Result<(Vec<u8>, Vec<u32>), ClientError>;

struct Run {
    world: World,
    random: Random,
    handles: [u32; 2],
    /// The server that leads: 1 or 2.
    primary: u64,
}

impl Run {
    /// Every layer is packed a second after its last change, if it is large enough.
    fn packed(seed: u64, has_short_ways: bool) -> Self {
        let mut run = Self::new(seed, has_short_ways);
        for chunk in 0..CHUNKS {
            run.world.write(sds(1), run.handles[0], chunk, 32 * 4096, &[200; 64 * 4096]);
        }
        let mut pool = run.world.map.storage_pools().next().unwrap().clone();
        (pool.compression.compress, pool.compression.pack_after_s) = (Compress::Cold, 1);
        run.world.change(vec![MapObject::StoragePool(pool)], vec![]);
        run.world.wait_ms(15_000);
        for server in run.world.servers.values() {
            assert_eq!(server.node.stats().devices[0].store.unwrap().1.packs, CHUNKS);
        }
        run
    }

    fn new(seed: u64, has_short_ways: bool) -> Self {
        // Fast reads do not step the store, so a scrub would find a bad block at different times in the two runs.
        let mut world = World::without_scrub(2);
        for id in [sds(1), sds(2)] {
            world.kill(id);
            world.start(id);
        }
        for server in world.servers.values_mut().filter(|_| !has_short_ways) {
            server.node.disable_fast_reads();
            server.node.disable_fast_writes();
        }
        world.run_until("both have registered", |world| world.servers.values().all(|server| server.node.is_current()));
        world.place(&[device(1), device(2)], &[]);
        let handles = [world.open(sds(1)), world.open(sds(2))];
        for chunk in 0..CHUNKS {
            world.write(sds(1), handles[0], chunk, 0, &[200; (BLOCKS as usize - 2) * 4096]);
        }
        world.wait_ms(11_000);
        Self { world, random: Random(seed), handles, primary: 1 }
    }

    /// Mostly a few whole blocks.
    fn range(&mut self) -> (u32, u32) {
        let (first, count) = (self.random.below(BLOCKS) as u32, self.random.between(1, 3) as u32);
        let cut = if self.random.chance(15) { 512 } else { 0 };
        (first * 4096 + cut, count * 4096 - cut)
    }

    fn send(&mut self, server: u64, operation: ClientOperation) {
        let chunk = self.random.below(CHUNKS);
        self.world.request(sds(server), self.handles[server as usize - 1], chunk, operation);
    }

    fn read(&mut self) {
        for _ in 0..6 {
            let ((offset, length), server) = (self.range(), self.random.between(1, 2));
            self.send(server, ClientOperation::Read { offset, length });
        }
    }

    fn change(&mut self) {
        let ((offset, length), fill) = (self.range(), self.random.between(1, 199) as u8);
        let operation = match self.world.write_operation(offset, &vec![fill; length as usize]) {
            ClientOperation::Write { identity, .. } if fill < 40 => ClientOperation::Zero { identity, offset, length },
            write => write,
        };
        self.send(self.primary, operation);
    }

    fn swap_roles(&mut self) {
        self.primary = 3 - self.primary;
        self.world.place(&[device(self.primary), device(3 - self.primary)], &[]);
    }

    fn snapshot(&mut self) {
        let mut volume = self.world.map.volume(VOLUME).unwrap().clone();
        volume.snap_seq = volume.snap_seq.next();
        self.world.change(vec![MapObject::Volume(volume)], vec![]);
    }

    /// Reads wait for a disk while something else happens.
    fn stall(&mut self) {
        let server = self.random.between(1, 2);
        self.world.stall(server, Some(DiskError::Hung));
        self.read();
        self.world.wait_ms(5);
        match self.random.below(3) {
            0 => self.swap_roles(),
            1 => self.snapshot(),
            _ => self.change(),
        }
        self.world.wait_ms(self.random.between(5, 700));
        self.world.stall(server, None);
        self.world.wait_ms(1000);
    }

    fn bad_blocks(&self) -> u64 {
        self.world.servers[&sds(1)].node.stats().bad_blocks
    }

    /// A failed fast read starts again, so reads find bad blocks in another order, and repair others. This finds the rest.
    fn repair_all(&mut self) {
        for (chunk, block) in (0..CHUNKS).flat_map(|chunk| (0..BLOCKS as u32 + 2).map(move |block| (chunk, block))) {
            let read = ClientOperation::Read { offset: block * 4096, length: 4096 };
            let tag = self.world.request(sds(1), self.handles[0], chunk, read);
            self.world.wait_ms(0);
            self.world.replies.remove(&(sds(1), tag));
        }
    }

    fn step(&mut self) {
        let bad_blocks = self.bad_blocks();
        match self.random.below(100) {
            0..45 => self.read(),
            45..70 => self.change(),
            70..80 => self.world.wait_ms(200),
            80..84 => self.world.wait_ms(11_000),
            84..92 => self.stall(),
            92..94 => self.snapshot(),
            94..96 => {
                self.swap_roles();
                self.world.wait_ms(1000);
            }
            // Only one device goes bad, so the other has a good copy.
            _ => drop(self.world.lose_blocks(device(1), |byte| byte % 4 == 1)),
        }
        self.world.wait_ms(5);
        if self.bad_blocks() > bad_blocks {
            self.repair_all();
        }
    }

    /// All answers, and how many reads went the short way and were served by secondaries.
    fn finish(mut self) -> (Vec<Answer>, [u64; 2]) {
        (0..STEPS).for_each(|_| self.step());
        self.world.wait_ms(2000);
        let stats: Vec<_> = self.world.servers.values().map(|server| server.node.stats()).collect();
        assert!(stats.iter().all(|stats| stats.requests == 0), "everything is answered");
        let whole = |answer| match answer {
            ClientAnswer::Data { checksums, data } => (data.concat(), checksums.to_vec()),
            ClientAnswer::Done | ClientAnswer::Status(_) | ClientAnswer::Changed(_) => Default::default(),
        };
        let counts = [stats[0].fast_reads + stats[1].fast_reads, stats[0].secondary_reads + stats[1].secondary_reads];
        // The configuration in a refusal is only a hint.
        let bare =
            |error| if matches!(error, ClientError::WrongPrimary(_)) { ClientError::WrongPrimary(None) } else { error };
        (self.world.replies.into_values().map(|reply| reply.map(whole).map_err(bare)).collect(), counts)
    }
}

#[test]
fn fast_reads_and_writes_give_the_answers_of_the_general_way() {
    compare(Run::new, 20);
}

#[test]
fn fast_reads_give_the_same_answers_while_layers_are_packed() {
    compare(Run::packed, 5);
}

/// A seed must have so many fast reads, on average.
fn compare(start: fn(u64, bool) -> Run, fast_reads: u64) {
    let (mut fast, mut at_secondaries) = (0, 0);
    for seed in 0..SEEDS {
        let ((answers, counts), (expected, [none, _])) = (start(seed, true).finish(), start(seed, false).finish());
        assert_eq!((answers.len(), none), (expected.len(), 0), "seed {seed}");
        for (number, (answer, expected)) in answers.iter().zip(&expected).enumerate() {
            let sums = |answer: &Answer| answer.clone().map(|(_, checksums)| checksums);
            assert!(answer == expected, "seed {seed}, answer {number}: {:?}, not {:?}", sums(answer), sums(expected));
        }
        (fast, at_secondaries) = (fast + counts[0], at_secondaries + counts[1]);
    }
    assert!(
        fast > fast_reads * SEEDS && at_secondaries > 20 * SEEDS,
        "{fast} fast reads, {at_secondaries} at secondaries"
    );
}

#[test]
fn a_fast_read_is_not_answered_after_its_lease_has_run_out() {
    let Run { mut world, handles, .. } = Run::new(0, true);
    let read = ClientOperation::Read { offset: 0, length: 4096 };
    for _ in 0..2 {
        assert_eq!(world.read(sds(1), handles[0], 0, 0, 4096), [200; 4096]);
    }
    assert!(world.servers[&sds(1)].node.stats().fast_reads > 0);
    world.stall(1, Some(DiskError::Hung));
    world.request(sds(1), handles[0], 0, read);
    world.vanish(sds(2));
    world.is_silent = true;
    world.wait_ms(600);
    world.stall(1, None);
    world.wait_ms(100);
    assert!(world.replies.is_empty(), "I13");
}
