//! The work of a group's primary on its stripes. It ends with the term, and the next primary starts over from what is stored.

mod ages;
mod choice;
mod encoder;
pub(crate) mod estimate;
mod filler;
mod repair;
mod survey;
mod sweeper;

use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::epoch::{Nanos, Term};
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerKey;
use sds_replica::{Replica, Role};

use self::ages::Ages;
use self::encoder::Encoder;
use self::filler::Filler;
use self::sweeper::Sweeper;
use crate::cx::{Action, GroupCx};
use crate::limits::{PROPOSE_AGAIN_MS, RETRY_MS};
use crate::reader::Reader;

/// A pause that doubles with each failure.
#[derive(Default)]
struct Backoff {
    until: Nanos,
    pause_ms: u64,
}

impl Backoff {
    fn is_over(&self, now: Nanos) -> bool {
        now >= self.until
    }

    fn fail(&mut self, now: Nanos, most_ms: u64) {
        self.pause_ms = (2 * self.pause_ms).max(RETRY_MS).min(most_ms);
        self.until = now.plus_ms(self.pause_ms);
    }
}

/// What a primary knows of the stripes of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Layers that its last search found due, and that it could not encode or mirror again.
    pub layers_due: u64,
    /// Stripes that its last pass could not rebuild, because too many of their shards are bad or gone.
    pub lost_stripes: u64,
    /// Its last batches were refused.
    pub is_refused: bool,
}

/// The group of a primary that serves.
struct Group<'a> {
    config: &'a PgConfig,
    replica: &'a Replica,
    /// The filler has found stripes that it cannot rebuild.
    has_lost_stripes: bool,
}

struct Leading {
    term: Term,
    encoder: Encoder,
    filler: Filler,
    sweeper: Sweeper,
    /// The last proposal, and when it was made.
    proposed: Option<(PgChangeKind, Nanos)>,
}

/// One for each copy of a group with rows. A secondary only counts ages, so that a failover does not reset them.
#[derive(Default)]
pub(crate) struct Coder {
    ages: Ages,
    leading: Option<Box<Leading>>,
}

impl Coder {
    /// True if it waits for a budget, a commit or an answer.
    pub(crate) fn is_busy(&self) -> bool {
        self.leading.as_ref().is_some_and(|own| own.encoder.is_busy() || own.filler.is_busy() || own.sweeper.is_busy())
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        let own = self.leading.as_ref()?;
        Some(Progress {
            layers_due: own.encoder.layers_due(),
            lost_stripes: own.filler.lost_stripes(),
            is_refused: own.encoder.is_refused(),
        })
    }

    /// A stripe of this batch may have ended. `None`: of any batch.
    pub(crate) fn note_ended(&mut self, number: Option<u32>) {
        if let Some(own) = &mut self.leading {
            own.sweeper.want(number);
            own.filler.note_ended(number);
        }
    }

    /// A holder lacks good pages of this batch.
    pub(crate) fn note_damage(&mut self, number: u32) {
        self.leading.iter_mut().for_each(|own| own.filler.want(number));
    }

    /// The stripes of these layers have a wrong page that its holder takes for good. They end when the layers are mirrored again.
    pub(crate) fn note_wrong_shards(&mut self, layers: &[LayerKey]) {
        self.leading.iter_mut().for_each(|own| layers.iter().for_each(|layer| own.encoder.salvage(*layer)));
    }

    /// Goes on with everything, as far as it can.
    pub(crate) fn advance(&mut self, cx: &mut GroupCx<'_, '_>, reader: &mut Reader) {
        let Some((config, replica)) = cx.config().zip(cx.server().replica(cx.pg)) else { return };
        // I60: a primary that serves has committed every entry of earlier terms that can ever be.
        let is_early = mutants::is_on(Mutant::DeleteBeforeEpochStart) && matches!(replica.role(), Role::Activating(_));
        let serves = (replica.role() == Role::Primary || is_early)
            && replica.config().is_some_and(|own| own.epoch == config.epoch);
        if self.leading.take_if(|own| own.term != config.term).is_some() {
            cx.close_all();
        }
        if serves && self.leading.is_none() {
            let encoder = Encoder::new(config.term, replica.last());
            let (filler, sweeper) = Default::default();
            self.leading = Some(Box::new(Leading { term: config.term, encoder, filler, sweeper, proposed: None }));
        }
        let next_batch = self.leading.as_ref().map(|own| own.encoder.first_open_batch());
        self.ages.mark(cx, replica, next_batch);
        let Some(own) = self.leading.as_mut().filter(|_| serves) else { return };
        let group = &Group { config, replica, has_lost_stripes: own.filler.lost_stripes() > 0 };
        own.encoder.advance(cx, group, &self.ages, reader, &mut own.sweeper);
        own.filler.advance(cx, group, &mut reader.decoder, &mut own.encoder, &mut own.sweeper);
        own.sweeper.advance(cx, group, &own.encoder);
        let is_due = |change: &PgChangeKind| {
            own.proposed.is_none_or(|(last, at)| last != *change || cx.now().ms_since(at) >= PROPOSE_AGAIN_MS)
        };
        if let Some(change) = own.filler.proposal(cx, group).or_else(|| own.sweeper.proposal(group)).filter(is_due) {
            own.proposed = Some((change, cx.now()));
            cx.act(Action::Propose { pg: cx.pg, change });
        }
    }
}
