//! The client library within the measuring process: no NBD and no daemon of the client on a request's way.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use mdm_api::ids::VolumeId;
use random::Random;
use sdc_client::io::IoError;
use sdc_client::runtime::{Client, Cluster, Volume};
use sdc_client::session::Policy;
use sdc_volume::identity::Membership;
use sdc_volume::link::SystemLink;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::cell::Cell;
use super::job::{Extent, Outcome};

/// How long a volume may take to be opened.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A volume that is open in this process.
pub struct Library {
    /// One thread does everything, as one does in the daemon; it also keeps the connections while others are measured.
    runtime: Runtime,
    volume: Volume,
}

impl Library {
    /// Opens a volume as the client whose directory this is. No other process may be that client.
    pub fn open(directory: &Path, volume: &str) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let membership = Membership::load(directory)?;
        let volume = volume.to_owned();
        let opening = runtime.spawn(async move {
            let link = Arc::new(SystemLink::connect(&membership)?);
            let id = find(&link, &volume).await?;
            let client = Client::start(link, membership.system, membership.sdc);
            Ok::<_, anyhow::Error>(client.open(id, Policy::default()).await?)
        });
        let opened = runtime.block_on(async { tokio::time::timeout(TIMEOUT, opening).await });
        let volume = opened.context("the volume is not open within 30 s")???;
        Ok(Self { runtime, volume })
    }

    /// Sends the requests of a cell, as fio would.
    pub fn run(&self, cell: &Cell, size: u64, extent: Extent) -> anyhow::Result<Outcome> {
        let mut data = vec![0; cell.bytes as usize];
        Random(1).fill(&mut data);
        let (data, cpu_ns, begun) = (Bytes::from(data), usage::cpu_ns(), Instant::now());
        let until = match extent {
            Extent::Once | Extent::Requests(..) => None,
            Extent::Seconds(seconds, _) => Some(begun + Duration::from_secs(seconds)),
        };
        let mut senders = JoinSet::new();
        for number in 0..u64::from(cell.depth) {
            let places = places(cell, size, extent, number);
            let sender = send(self.volume.clone(), *cell, Random(random::mix(!number)), places, data.clone(), until);
            senders.spawn_on(sender, self.runtime.handle());
        }
        let mut took = Vec::new();
        while let Some(sent) = self.runtime.block_on(senders.join_next()) {
            took.extend(sent??);
        }
        Outcome::of_latencies(took, cell.bytes, begun.elapsed(), usage::cpu_ns() - cpu_ns)
    }
}

/// Waits until the map shows a volume of that name.
async fn find(link: &SystemLink, name: &str) -> anyhow::Result<VolumeId> {
    let mut map = link.map();
    let shown = map.wait_for(|map| map.volumes().any(|volume| volume.name == name)).await?;
    shown.volumes().find(|volume| volume.name == name).map(|volume| volume.id).context("the volume is gone")
}

/// Where one of a cell's senders reads or writes: at random, or its part of what all do one behind the other.
pub(super) fn places(cell: &Cell, size: u64, extent: Extent, sender: u64) -> Box<dyn Iterator<Item = u64> + Send> {
    let (bytes, count, depth) = (cell.stride, cell.span(size) / cell.stride, cell.depth as usize);
    let shift = cell.shift;
    let in_order = (sender..count).step_by(depth).map(move |place| shift + place * bytes);
    match extent {
        Extent::Once => Box::new(in_order),
        Extent::Requests(count, seed) => Box::new(
            places(cell, size, Extent::Seconds(0, seed), sender).take((count / u64::from(cell.depth)) as usize),
        ),
        Extent::Seconds(_, seed) if cell.is_random() => {
            let mut random = Random(random::mix(seed as u64) ^ sender);
            Box::new(std::iter::repeat_with(move || shift + random.below(count) * bytes))
        }
        Extent::Seconds(..) => Box::new(in_order.cycle()),
    }
}

/// One request after the other: how long each took.
async fn send(
    volume: Volume,
    cell: Cell,
    mut random: Random,
    places: Box<dyn Iterator<Item = u64> + Send>,
    data: Bytes,
    until: Option<Instant>,
) -> Result<Vec<Duration>, IoError> {
    let mut took = Vec::new();
    let mut begun = Instant::now();
    for place in places {
        if until.is_some_and(|until| begun >= until) {
            break;
        }
        if random.below(100) < cell.write_percent() {
            volume.write(place, data.clone()).await?;
        } else {
            volume.read(place, cell.bytes).await?;
        }
        let now = Instant::now();
        took.push(now - begun);
        begun = now;
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::cell::{THROUGH, chosen};

    #[test]
    fn all_senders_together_go_over_the_whole_volume_once() {
        let size = 21 * THROUGH.bytes;
        let mut all: Vec<u64> =
            (0..u64::from(THROUGH.depth)).flat_map(|sender| places(&THROUGH, size, Extent::Once, sender)).collect();
        all.sort_unstable();
        assert_eq!(all, (0..21).map(|place| place * THROUGH.bytes).collect::<Vec<_>>());
    }

    #[test]
    fn senders_go_to_places_of_their_own_and_in_every_round_to_others() {
        let cell = chosen(&["4k-read-d32".to_owned()]).unwrap()[0];
        let first = |round, sender| -> Vec<u64> {
            places(&cell, 1 << 30, Extent::Seconds(1, round), sender).take(20).collect()
        };
        assert_eq!(first(1, 0), first(1, 0));
        assert_ne!(first(1, 0), first(1, 1));
        assert_ne!(first(1, 0), first(2, 0));
        assert!(first(1, 0).iter().all(|place| place % cell.bytes == 0 && place + cell.bytes <= 1 << 30));
    }
}
