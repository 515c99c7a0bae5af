//! Pools that encode their data, and an operator who changes the scheme and excludes volumes under the load.

use mdm_api::coding::{CodingChoice, CodingCommand, Scheme};
use mdm_api::command::AdminCommand;

use crate::clock::SECOND;
use crate::cluster::{command, pools};
use crate::plan::{Fault, Plan};
use crate::rng::Rng;
use crate::world::World;

/// What a seed draws about erasure coding.
#[derive(Clone, Copy, Debug, Default)]
pub struct CodingPlan {
    pub is_on: bool,
    /// The most data shards. A pool with too few servers gets fewer.
    pub data_shards: u8,
    /// One more server is there than the scheme needs.
    pub has_spare: bool,
    /// Disks decay and are wiped more often than in other seeds.
    pub loses_shards: bool,
}

impl CodingPlan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x434f_4445);
        // Low seeds are named in tests, and keep their runs.
        let is_on = rng.one_in(5) && seed >> 32 != 0;
        Self { is_on, data_shards: *rng.pick(&[2, 2, 3, 4]), has_spare: !rng.one_in(3), loses_shards: !rng.one_in(4) }
    }
}

impl Plan {
    /// Gives the plan the servers that its scheme needs, and chunks that grow cold.
    pub(crate) fn make_room_for_rows(&mut self) {
        self.coding.is_on = true;
        let width = usize::from(self.coding.data_shards + self.copies - 1);
        self.sds = self.sds.max(width + usize::from(self.coding.has_spare));
        self.has_fault_sets &= self.sds.div_ceil(2) >= width;
        self.shares_hosts &= self.has_fault_sets;
        if self.linger == 0 && self.lull == 0 {
            self.linger = 2 * SECOND;
        }
        if self.coding.loses_shards {
            self.faults.extend([Fault::Decay, Fault::Decay, Fault::WipeDevice].repeat(1 + self.faults.len() / 16));
            self.scrub_period_ms = 10_000;
        }
    }

    /// The scheme with at most so many data shards that fits the servers.
    fn scheme(&self, data_shards: u8) -> Option<Scheme> {
        let units = self.fault_units();
        (2..=data_shards).filter_map(|data| Scheme::new(data, self.copies - 1)).rfind(|scheme| scheme.width() <= units)
    }
}

/// The pool encodes what has not changed for so many seconds.
pub fn coding_command(pool: &str, choice: CodingChoice, after_s: u64) -> AdminCommand {
    let (storage_pool, choice) = (pool.into(), Some(choice));
    AdminCommand::Coding(CodingCommand::Set {
        storage_pool,
        choice,
        code_after_s: Some(after_s),
        accepts_no_spare: true,
    })
}

/// The pool gets so many copies, even if their parity takes its spare server.
pub fn copies_command(copies: u8, min_isr: u8) -> AdminCommand {
    let (rebuild, media, discard, compress, pack_after_s) = Default::default();
    let (storage_pool, accepts_no_spare) = ("pool".into(), true);
    AdminCommand::ConfigureStoragePool {
        storage_pool,
        copies,
        min_isr,
        rebuild,
        media,
        discard,
        compress,
        pack_after_s,
        layout: None,
        accepts_no_spare,
    }
}

/// The volume's tree stays mirrored, or may be coded again.
pub fn exclusion_command(volume: &str, stays_mirrored: bool) -> AdminCommand {
    AdminCommand::Coding(CodingCommand::SetVolume { volume: volume.into(), stays_mirrored })
}

impl World {
    /// Gives the pools the scheme of the plan, if it has one.
    pub(crate) fn begin_coding(&mut self) -> Result<(), String> {
        let plan = &self.core.plan;
        let Some(scheme) = plan.scheme(plan.coding.data_shards).filter(|_| plan.coding.is_on) else { return Ok(()) };
        pools(plan)
            .iter()
            .try_for_each(|pool| command(self, coding_command(pool, CodingChoice::Scheme(scheme), 1)).map(drop))
    }

    pub(super) fn change_scheme(&mut self) -> bool {
        let drawn = self.faults.rng.below(8);
        let data_shards = match drawn {
            other @ 1..=4 => other as u8,
            _ => self.core.plan.coding.data_shards,
        };
        let choice = self.core.plan.scheme(data_shards).map_or(CodingChoice::Off, CodingChoice::Scheme);
        self.operator().command(coding_command("pool", choice, 1));
        // A volume is included more often than excluded, so that most runs still have stripes.
        match (drawn, self.core.directory.volumes.last().map(ToString::to_string)) {
            (0, _) => {
                let estimate = CodingCommand::Estimate { storage_pool: "pool".into(), scheme: None };
                self.operator().command(AdminCommand::Coding(estimate));
            }
            (5.., Some(volume)) => _ = self.operator().command(exclusion_command(&volume, drawn == 7)),
            _ => {}
        }
        true
    }
}
