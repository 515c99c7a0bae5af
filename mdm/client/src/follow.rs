//! Following the map, from whichever member answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mdm_api::control::{ControlMessage, MdmAddress};
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{MdmId, SdcId, SdsId, SdtId};
use mdm_api::limits::{FOLLOW_SILENCE_MS, FOLLOW_SILENCE_MS_MAX};
use mdm_api::map::{MapDelta, MapObject, MapView};
use mdm_api::map_parts::Joiner;
use mdm_api::recollection::Led;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::connection::{ConnectError, Connection, Connector, FramedReader};
use mdm_net::search::first_answer;

/// Pause before the next member is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After so long without a report of a leader, the next report is news even if it names the same member.
const LEADERLESS: Duration = Duration::from_secs(2);

/// The members' addresses (last known, updated from the map, and configured) and the last reported leader. Shared and cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Members {
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    list: Vec<String>,
    /// Those of the configuration. They lead to the members where all that is known of them is old.
    configured: Vec<String>,
    /// Those that stand in the map.
    by_id: BTreeMap<MdmId, String>,
    leader: Option<MdmId>,
    leader_changes: u64,
    /// When a leader was last reported.
    led_at: Option<Instant>,
}

impl Members {
    /// Starts from the addresses that are known.
    pub fn new(addresses: Vec<String>) -> Self {
        Self::or_at(addresses, Vec::new())
    }

    /// The same, with addresses of the configuration, which are called when none of the others answers.
    pub fn or_at(addresses: Vec<String>, configured: Vec<String>) -> Self {
        Self { known: Arc::new(Mutex::new(Known { list: addresses, configured, ..Known::default() })) }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        // What is known is whole at every moment.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where they are, as last known.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().list.clone()
    }

    /// The known addresses, and those of the configuration.
    pub fn all_addresses(&self) -> Vec<String> {
        self.to_call(0)
    }

    /// Whom to call: the addresses that are known, then those of the configuration; `turn` says with which to begin.
    pub(super) fn to_call(&self, turn: usize) -> Vec<String> {
        let known = self.lock();
        let configured = known.configured.iter().filter(|address| !known.list.contains(address));
        let mut all: Vec<String> = known.list.iter().chain(configured).cloned().collect();
        let first = turn % all.len().max(1);
        all.rotate_left(first);
        all
    }

    /// A member has said who leads.
    pub fn led_by(&self, leader: MdmId) {
        let mut known = self.lock();
        let is_back = known.led_at.replace(Instant::now()).is_some_and(|last| last.elapsed() >= LEADERLESS);
        if known.leader.replace(leader) != Some(leader) || is_back {
            known.leader_changes += 1;
        }
    }

    /// The last reported leader, and the age of that report.
    pub fn last_led(&self) -> Option<Led> {
        let known = self.lock();
        let ms_ago = known.led_at?.elapsed().as_millis();
        Some(Led { by: known.leader?, ms_ago: u64::try_from(ms_ago).unwrap_or(u64::MAX) })
    }

    /// How many times the member that is said to lead has changed, or has returned after a time without a leader.
    pub(super) fn leader_changes(&self) -> u64 {
        self.lock().leader_changes
    }

    /// Who leads, and where it is.
    pub fn leader(&self) -> Option<MdmAddress> {
        let known = self.lock();
        let id = known.leader?;
        Some(MdmAddress { id, address: known.by_id.get(&id)?.clone() })
    }

    /// Takes the members' addresses from the map in place of what was known, if there are any.
    pub fn replace(&self, members: &[MdmAddress]) {
        if !members.is_empty() {
            let mut known = self.lock();
            known.list = members.iter().map(|member| member.address.clone()).collect();
            known.by_id = members.iter().map(|member| (member.id, member.address.clone())).collect();
        }
    }

    /// Takes addresses in place of what was known, if there are any; whose they are is not known then.
    pub fn replace_addresses(&self, addresses: Vec<String>) {
        if !addresses.is_empty() {
            let mut known = self.lock();
            known.list = addresses;
            known.by_id.clear();
        }
    }

    /// Adds where somebody says a member is.
    pub fn add(&self, member: &MdmAddress) {
        let mut known = self.lock();
        if !known.list.contains(&member.address) {
            known.list.push(member.address.clone());
        }
        known.by_id.insert(member.id, member.address.clone());
    }
}

/// Follows the map in a task of its own, which ends when the receiver is dropped. Deltas arrive in order, each following on
/// the one before; the channel is bounded, a slow consumer slows the member's pushes and gets larger deltas.
pub fn follow(connector: Connector, members: Members, view: MapView, have: Revision) -> mpsc::Receiver<MapDelta> {
    let (deltas, receiver) = mpsc::channel(8);
    tokio::spawn(async move {
        let mut have = have;
        let mut turn = first_turn(view);
        let mut timeout_ms = FOLLOW_SILENCE_MS;
        let mut last_refusal = None;
        while !deltas.is_closed() {
            let addresses = members.to_call(turn);
            let mut following = Following { members: &members, have: &mut have, deltas: &deltas, timeout_ms };
            let (place, ended) = following.follow_one(&connector, &addresses, view).await;
            if let Err(error) = ended {
                let address = addresses.get(place).map(String::as_str).unwrap_or_default();
                tracing::debug!(address, %error, "cluster map updates stopped; trying another MDM");
                let refusal = refusal(error.as_ref());
                if refusal.is_some() && refusal != last_refusal {
                    tracing::error!(%error, "the MDM refuses to send the cluster map to this daemon");
                }
                last_refusal = refusal.or(last_refusal);
            }
            timeout_ms = following.timeout_ms;
            turn = turn % addresses.len().max(1) + place + 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    });
    receiver
}

/// Followers begin with different members, to spread the load.
fn first_turn(view: MapView) -> usize {
    let (MapView::Sds(SdsId(id)) | MapView::Sdc(SdcId(id)) | MapView::Sdt(SdtId(id))) = view;
    crc32c::crc32c(&id.to_le_bytes()) as usize
}

struct Following<'a> {
    members: &'a Members,
    have: &'a mut Revision,
    deltas: &'a mpsc::Sender<MapDelta>,
    /// How long the next member may be silent. Grows while none speaks.
    timeout_ms: u64,
}

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

impl Following<'_> {
    /// Follows the first member that answers, for as long as it speaks. Which one it was, and why that ended.
    async fn follow_one(&mut self, connector: &Connector, addresses: &[String], view: MapView) -> (usize, Ended) {
        let timeout = Duration::from_millis(self.timeout_ms);
        self.timeout_ms = (2 * self.timeout_ms).min(FOLLOW_SILENCE_MS_MAX);
        let connecting = first_answer(addresses, |address| {
            let connector = connector.clone();
            async move { connector.connect(&address).await }
        });
        match tokio::time::timeout(timeout, connecting).await {
            Ok(Some(Ok((place, connection)))) => (place, self.follow_here(connection, view, timeout).await),
            Ok(Some(Err(error))) => (0, Err(error.into())),
            Ok(None) => (0, Err("no address of a metadata manager is known".into())),
            Err(late) => (0, Err(late.into())),
        }
    }

    async fn follow_here(&mut self, mut connection: Connection, view: MapView, timeout: Duration) -> Ended {
        tracing::debug!(mdm = %connection.mdm, "receiving cluster map updates");
        connection.writer.send(&ControlMessage::Follow { view, have: *self.have }).await?;
        self.listen(&mut connection.reader, timeout).await
    }

    /// Takes what comes until it ends, or nothing comes for too long: `timeout` at first, the usual span once the member
    /// has spoken.
    async fn listen<R: AsyncRead + Unpin>(&mut self, reader: &mut FramedReader<R>, mut timeout: Duration) -> Ended {
        let mut joiner = Joiner::default();
        while let Some(message) = tokio::time::timeout(timeout, reader.next()).await?? {
            let delta = match message {
                ControlMessage::Push(rest) => joiner.finish(rest),
                ControlMessage::MapPart(part) => {
                    joiner.add(part);
                    continue;
                }
                ControlMessage::Refused { error } => return Err(error.into()),
                _ => continue,
            };
            self.timeout_ms = FOLLOW_SILENCE_MS;
            timeout = Duration::from_millis(FOLLOW_SILENCE_MS);
            // A member that lags behind another one sends what is held already, and one with nothing new an empty delta.
            if delta.to <= *self.have {
                continue;
            }
            if delta.from != *self.have && delta.from != Revision(0) {
                return Err(format!(
                    "received a map update from revision {}, but the local revision is {}",
                    delta.from, self.have
                )
                .into());
            }
            learn_members(self.members, &delta);
            *self.have = delta.to;
            if self.deltas.send(delta).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// The reason why the map cannot be followed, if an operator must act on it. `None` if trying the next member may help.
fn refusal(error: &(dyn std::error::Error + Send + Sync + 'static)) -> Option<String> {
    let refused = match error.downcast_ref::<ConnectError>() {
        Some(ConnectError::Refused { error, .. }) => Some(error),
        Some(ConnectError::Distrusted { text, .. }) => return Some(text.clone()),
        _ => error.downcast_ref::<CommandError>(),
    };
    refused.filter(|error| error.code != ErrorCode::Unavailable).map(ToString::to_string)
}

fn learn_members(members: &Members, delta: &MapDelta) {
    let addresses = |delta: &MapDelta| -> Vec<MdmAddress> {
        let mdms = delta.changed.iter().filter_map(|object| match object {
            MapObject::Mdm(mdm) => Some(MdmAddress { id: mdm.id, address: mdm.address.clone() }),
            _ => None,
        });
        mdms.collect()
    };
    if delta.from == Revision(0) {
        members.replace(&addresses(delta));
    } else {
        addresses(delta).iter().for_each(|member| members.add(member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FramedWriter;

    #[test]
    fn configured_addresses_are_called_after_those_that_are_known_and_never_replace_them() {
        let texts = |all: &[&str]| all.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let members = Members::or_at(texts(&["old1", "old2"]), texts(&["mdm1", "old2", "mdm3"]));
        assert_eq!(members.to_call(0), ["old1", "old2", "mdm1", "mdm3"]);
        assert_eq!(members.to_call(6), ["mdm1", "mdm3", "old1", "old2"], "one that answers but knows nothing is left");
        members.replace(&[MdmAddress { id: MdmId(1), address: "new1".to_owned() }]);
        assert_eq!(members.addresses(), ["new1"], "what is kept for the next start");
        assert_eq!(members.to_call(0), ["new1", "mdm1", "old2", "mdm3"]);
    }

    // F2: a host that vanishes says nothing, and its connections break only after seconds.
    #[tokio::test]
    async fn a_member_that_has_spoken_is_left_after_the_usual_silence_however_long_the_search_for_it_took() {
        let (ours, theirs) = tokio::io::duplex(4096);
        let (mut reader, mut writer) = (FramedReader::new(ours), FramedWriter::new(theirs));
        let (deltas, mut receiver) = mpsc::channel(1);
        let (members, mut have) = (Members::default(), Revision(4));
        let timeout_ms = FOLLOW_SILENCE_MS_MAX;
        let mut following = Following { members: &members, have: &mut have, deltas: &deltas, timeout_ms };
        let delta = MapDelta { from: Revision(4), to: Revision(5), ..MapDelta::default() };
        writer.send(&ControlMessage::Push(delta.clone())).await.unwrap();
        let listening = following.listen(&mut reader, Duration::from_millis(FOLLOW_SILENCE_MS_MAX));
        let left = tokio::time::timeout(Duration::from_millis(3 * FOLLOW_SILENCE_MS), listening).await;
        assert!(left.expect("it is left").is_err(), "for its silence");
        assert_eq!(receiver.recv().await, Some(delta));
        assert_eq!(have, Revision(5));
    }
}
