//! The settings of a pool for erasure coding. The leader then gives each group its row (`planning/reconcile/rows.rs`).

use mdm_api::coding::{CODE_AFTER_S_MAX, CodingChoice, CodingCommand, Scheme};
use mdm_api::command::ObjectRef;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::layout::LayoutKind;
use mdm_api::map::MapKey;
use mdm_api::model::StoragePool;
use mdm_api::text::fault_units;

use super::{CommandResult, object, refuse};
use crate::State;
use crate::replicated::placement::{Units, slots_in};

impl State {
    pub(super) fn coding_command(&mut self, command: &CodingCommand) -> CommandResult {
        let CodingCommand::Set { storage_pool, choice, code_after_s, accepts_no_spare } = command else {
            return refuse(ErrorCode::InvalidArgument, "Unknown command", "upgrade the metadata managers");
        };
        if code_after_s.is_some_and(|seconds| !(1..=CODE_AFTER_S_MAX).contains(&seconds)) {
            return refuse(ErrorCode::InvalidArgument, "--code-after is out of range", "give a time from 1s to 365d");
        }
        let pool = self.find_pool(storage_pool)?;
        let (id, mut coding) = (pool.id, pool.extra.coding.unwrap_or_default());
        coding.code_after_s = code_after_s.unwrap_or(coding.code_after_s);
        let had_coding = pool.extra.coding.is_some();
        if let Some(choice) = choice {
            let scheme = self.choose_scheme(pool, *choice, *accepts_no_spare)?;
            coding.data_shards = scheme.map_or(0, |scheme| <(u8, u8)>::from(scheme).0);
            if let Some(scheme) = scheme {
                self.fix_copies_at(id, <(u8, u8)>::from(scheme).1 + 1);
                // Local volumes are not encoded.
                self.set_default_layout(storage_pool, Some(LayoutKind::Striped))?;
            }
        }
        let is_used = had_coding || coding != Default::default();
        self.pools.entry(id).and_modify(|pool| pool.extra.coding = is_used.then_some(coding));
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    /// The scheme that a choice means in this pool, or why the pool cannot have it.
    pub(crate) fn choose_scheme(
        &self,
        pool: &StoragePool,
        choice: CodingChoice,
        accepts_no_spare: bool,
    ) -> Result<Option<Scheme>, CommandError> {
        if matches!(choice, CodingChoice::Scheme(_) | CodingChoice::Auto) {
            check_codable(pool)?;
        }
        let (units, parity) = (self.fault_units_of(pool), usize::from(pool.copies) - 1);
        let needs = |scheme: &Scheme| scheme.width() + usize::from(!accepts_no_spare);
        let mut fitting = Scheme::ALL.into_iter().filter(|scheme| scheme.parity() == parity);
        let scheme = match choice {
            CodingChoice::Scheme(scheme) => scheme,
            // A scheme without a spare is chosen only if no other fits.
            CodingChoice::Auto => {
                let narrowest = fitting.next().expect("a pool has two or three copies");
                fitting.rfind(|scheme| scheme.width() < units).unwrap_or(narrowest)
            }
            _ => return Ok(None),
        };
        let name = &pool.name;
        // A pool that is yet to decide takes its copies from the scheme.
        if scheme.parity() != parity && pool.undecided.is_none() {
            let message =
                format!("Storage pool '{name}' has {} copies, so its scheme must end in +{parity}", pool.copies);
            return refuse(
                ErrorCode::InvalidArgument,
                message,
                format!("use {}+{parity}, or change --copies first", scheme.data()),
            );
        }
        if units < needs(&scheme) {
            let has = format!("Storage pool '{name}' has devices in only {}", fault_units(units));
            let or_narrower = if scheme.data() > 2 { ", or use a narrower scheme" } else { "" };
            let (message, remedy) = if units < scheme.width() {
                (
                    format!("{has}, but {scheme} needs {}", scheme.width()),
                    format!("add devices on more servers{or_narrower}"),
                )
            } else {
                (
                    format!(
                        "{has}. With {scheme}, the shards of a lost server could not be rebuilt until it is replaced"
                    ),
                    format!("add devices on one more server{or_narrower}, or add --accept-no-spare"),
                )
            };
            let remedy = match choice {
                CodingChoice::Auto if pool.undecided.is_some() && parity == 2 && units >= 3 => {
                    format!(
                        "{remedy}. A scheme that ends in +1 needs fewer servers, and gives the pool only two copies"
                    )
                }
                _ => remedy,
            };
            return refuse(ErrorCode::TooFewFaultUnits, message, remedy);
        }
        Ok(Some(scheme))
    }

    /// Too few fault units are no reason to refuse it: the estimate then says what more servers would bring.
    pub(super) fn begin_coding_estimate(
        &mut self,
        pool: &ObjectRef,
        scheme: Option<Scheme>,
        at_s: u64,
    ) -> CommandResult {
        let choice = scheme.map_or(CodingChoice::Auto, CodingChoice::Scheme);
        match self.choose_scheme(self.find_pool(pool)?, choice, true) {
            Err(error) if error.code != ErrorCode::TooFewFaultUnits => Err(error),
            _ => self.begin_estimate(pool, at_s),
        }
    }

    /// The fault units in which the pool has devices that are to stay.
    pub(crate) fn fault_units_of(&self, pool: &StoragePool) -> usize {
        Units::of(slots_in(self, pool.id).map(|(_, slot)| slot)).count()
    }
}

fn check_codable(pool: &StoragePool) -> Result<(), CommandError> {
    let (reason, remedy) = match pool {
        _ if pool.extra.zone_copies_max.is_some() => {
            ("is spread over zones, and coded data would not survive the loss of one", "use a pool within one zone")
        }
        _ if pool.copies > 3 => ("has four copies", "change --copies to 2 or 3 first"),
        _ => return Ok(()),
    };
    refuse(
        ErrorCode::WrongState,
        format!("Storage pool '{}' cannot have erasure coding: it {reason}", pool.name),
        remedy,
    )
}
