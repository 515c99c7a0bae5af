//! One volume on two event loops.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::server::{SDC, SYSTEM};
use super::{SIZE, Set, VOLUME, mapping_object, pattern, read};
use crate::io::IoError;
use crate::runtime::{Client, Cluster, Volume};
use crate::session::Policy;

const DEPTH: u64 = 64;

async fn open(set: &Set) -> (Volume, Vec<Client>) {
    let cluster: Arc<dyn Cluster> = set.cluster.clone();
    let clients = Client::start_together(&[Handle::current(), Handle::current()], &cluster, SYSTEM, SDC);
    (clients[0].open(VOLUME, Policy::default()).await.unwrap(), clients)
}

/// Each user writes its block, and reads it back several times.
async fn work(volume: &Volume, users: u64, rounds: u8) {
    let mut all = JoinSet::new();
    for user in 0..users {
        let (volume, offset) = (volume.clone(), user * (SIZE / users));
        all.spawn(async move {
            for round in 0..rounds {
                let data = pattern(round.wrapping_add(user as u8), 4096);
                volume.write(offset, data.clone()).await.unwrap();
                for _ in 0..15 {
                    assert_eq!(read(&volume, offset, 4096).await, data);
                }
            }
        });
    }
    all.join_all().await;
}

/// Reads in all chunks that the server does not answer.
async fn stuck_reads(set: &Set, volume: &Volume, clients: &[Client]) -> JoinSet<Result<(), IoError>> {
    set.disk.lock().unwrap().deaf = true;
    let (mut reads, before) = (JoinSet::new(), [clients[0].requests(), clients[1].requests()]);
    for user in 0..DEPTH {
        let volume = volume.clone();
        reads.spawn(async move { volume.read(user * (SIZE / DEPTH), 4096).await.map(drop) });
    }
    while clients[0].requests() + clients[1].requests() < before[0] + before[1] + DEPTH {
        tokio::task::yield_now().await;
    }
    assert!(clients[1].requests() > before[1], "some are lent");
    reads
}

#[tokio::test]
async fn a_deep_queue_shares_its_reads_with_the_other_thread_and_a_short_one_does_not() {
    let set = Set::up().await;
    let (volume, clients) = open(&set).await;
    work(&volume, 16, 8).await;
    assert_eq!(clients[1].requests(), 0);
    let before = clients[0].requests();
    work(&volume, DEPTH, 10).await;
    let (own, other) = (clients[0].requests() - before, clients[1].requests());
    assert_eq!(own + other, DEPTH * 10 * 16, "each is served once");
    assert!((40..=60).contains(&(100 * other / (own + other))), "{own} and {other}");
    let stats = volume.stats().await.unwrap();
    assert_eq!((stats.reads, stats.writes), (15 * stats.writes, 16 * 8 + DEPTH * 10));
    assert_eq!(set.disk.lock().unwrap().applied, stats.writes);
}

#[tokio::test]
async fn a_pause_waits_for_lent_reads_and_a_fence_ends_them() {
    let set = Set::up().await;
    let (volume, clients) = open(&set).await;
    work(&volume, DEPTH, 2).await;
    let reads = stuck_reads(&set, &volume, &clients).await;
    assert!(volume.pause(Duration::from_millis(20)).await.unwrap().is_none());
    set.cluster.change(vec![mapping_object(true)]);
    assert_eq!(reads.join_all().await, vec![Err(IoError::Revoked); DEPTH as usize]);
    assert!(volume.pause(Duration::from_secs(10)).await.unwrap().is_some(), "no permit is lost");
}

#[tokio::test]
async fn reads_that_the_other_thread_cannot_serve_come_back_and_succeed() {
    let set = Set::up().await;
    let (volume, clients) = open(&set).await;
    work(&volume, 16, 1).await;
    // The volume stays open where it is open, but no new connection gets it.
    set.disk.lock().unwrap().refuse_tickets = u32::MAX;
    work(&volume, DEPTH, 4).await;
    let lent = clients[1].requests();
    assert!((1..=DEPTH).contains(&lent), "{lent} were lent, and none after the first came back");
    assert_eq!(volume.stats().await.unwrap().errors, 0);
}
