//! One transfer: its open volumes, and at the target the line that carries the receiver's questions.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail};
use mdm_api::epoch::Revision;
use mdm_api::ids::PeerId;
use mdm_api::replication::{CutId, ReplicatorCommand, SentVolume, Transfer, TransferEvent, TransferId, TransferWork};
use replicator_core::Volumes;
use replicator_core::pace::Pace;
use replicator_core::protocol::{Answer, Message, Question};
use replicator_core::receiver::{Line, Receiver};
use replicator_core::relay::CHECKPOINT_MS;
use sdc_client::io::{IoError, IoOutput, IoRequest};
use sdc_client::runtime::{Cluster, Volume};
use sdc_volume::mapping::MappedVolume;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::connection::{SILENCE, call};
use crate::state::State;

/// The pause after all addresses of the source were tried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause before an interruption is reported, so that a lasting cause does not make the managers spin.
const INTERRUPTED_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct OpenVolumes(Vec<Volume>);

impl Volumes for OpenVolumes {
    async fn submit(&self, volume: usize, request: IoRequest) -> Result<IoOutput, IoError> {
        self.0[volume].submit(request).await
    }
}

/// A cut that a peer can ask for.
pub(crate) struct Sending {
    id: TransferId,
    pub(crate) peer: PeerId,
    pub(crate) cut: CutId,
    pub(crate) sent: Vec<SentVolume>,
    pub(crate) volumes: OpenVolumes,
    pub(crate) pace: RefCell<Pace>,
    /// The transfer's last event, once it is over.
    end: watch::Sender<Option<TransferEvent>>,
}

impl Sending {
    pub(crate) fn fail(&self, event: TransferEvent) {
        self.end.send_modify(|end| _ = end.get_or_insert(event));
    }

    pub(crate) async fn stopped(&self) {
        // `self` holds the sender, so this cannot fail.
        drop(self.end.subscribe().wait_for(Option::is_some).await);
    }
}

/// Ends what others can see of a transfer.
pub(crate) fn forget(state: &State, id: TransferId) {
    state.receiving.borrow_mut().remove(&id);
    for (_, sending) in state.sending.borrow_mut().extract_if(.., |_, own| own.id == id) {
        sending.fail(TransferEvent::Interrupted);
    }
}

/// Returns when the leader has the last event.
pub(crate) async fn run(state: Rc<State>, transfer: Transfer, revision: Revision) {
    let Transfer { id, cut, .. } = transfer;
    let event = match open(&state, &transfer, revision).await {
        Ok(volumes) => work(&state, transfer, volumes).await,
        Err(error) => {
            tracing::debug!(group = %id.group, error = format!("{error:#}"), "cannot open the volumes of a transfer");
            TransferEvent::Interrupted
        }
    };
    match &event {
        TransferEvent::Landed(checkpoint) => {
            state.metrics.cuts.inc();
            state.metrics.repaired_chunks.inc_by(checkpoint.repaired_chunks);
            if checkpoint.repaired_chunks > 0 || !checkpoint.lost.is_empty() {
                let (repaired_chunks, lost_blocks) = (checkpoint.repaired_chunks, checkpoint.lost.len());
                tracing::warn!(group = %id.group, cut = cut.number, repaired_chunks, lost_blocks, "a cut has shown damage");
            }
        }
        TransferEvent::Failed(reason) => {
            tracing::warn!(group = %id.group, cut = cut.number, reason = %mdm_api::text::printable(reason), "a transfer has failed");
        }
        TransferEvent::Progress(_) | TransferEvent::Interrupted => sleep(INTERRUPTED_PAUSE).await,
    }
    report(&state, id, event).await;
}

async fn report(state: &State, transfer: TransferId, event: TransferEvent) {
    while let Err(error) = state.command(ReplicatorCommand::Report { transfer, event: event.clone() }).await {
        tracing::error!(group = %transfer.group, %error, "the system refuses a report of a transfer; trying again");
        sleep(SILENCE).await;
    }
}

async fn open(state: &State, transfer: &Transfer, revision: Revision) -> anyhow::Result<OpenVolumes> {
    state
        .host
        .link
        .map()
        .wait_for(|map| map.revision() >= revision)
        .await
        .context("the cluster map is no longer followed")?;
    let mappings = Vec::from_iter(
        transfer.work.mappings().into_iter().map(|own| MappedVolume::new(state.host.clone(), own.id, own.mapped)),
    );
    Ok(OpenVolumes(futures_util::future::try_join_all(mappings.iter().map(MappedVolume::open_stored)).await?))
}

async fn work(state: &State, Transfer { id, peer, cut, work }: Transfer, volumes: OpenVolumes) -> TransferEvent {
    match work {
        TransferWork::Send { volumes: sent, bandwidth_bytes_per_s } => {
            let (pace, end) = (Pace::new(bandwidth_bytes_per_s).into(), watch::Sender::new(None));
            let sending = Rc::new(Sending { id, peer, cut, sent, volumes, pace, end });
            state.sending.borrow_mut().insert(id.group, sending.clone());
            state.changes.send_replace(());
            sending.stopped().await;
            forget(state, id);
            sending.end.borrow().clone().unwrap_or(TransferEvent::Interrupted)
        }
        TransferWork::Receive { volumes: received, checkpoint } => {
            let (receiver, line) = (Rc::new(Receiver::new(received, checkpoint)), Questions::default());
            state.receiving.borrow_mut().insert(id, receiver.clone());
            let event = tokio::select! {
                event = receiver.run(&volumes, &line) => event,
                never = line.carry(state, peer, (id, cut)) => match never {},
                never = log_checkpoints(state, id, &receiver) => match never {},
            };
            // The next attempt goes on from here.
            if matches!(event, TransferEvent::Failed(_)) {
                report(state, id, TransferEvent::Progress(receiver.checkpoint())).await;
            }
            event
        }
    }
}

async fn log_checkpoints(state: &State, id: TransferId, receiver: &Receiver) -> Infallible {
    let mut logged = receiver.checkpoint();
    loop {
        sleep(Duration::from_millis(CHECKPOINT_MS)).await;
        if std::mem::replace(&mut logged, receiver.checkpoint()) != logged {
            report(state, id, TransferEvent::Progress(logged.clone())).await;
        }
    }
}

/// The questions that have no answer yet, the oldest first.
#[derive(Default)]
struct Questions {
    open: RefCell<VecDeque<(Question, oneshot::Sender<Answer>)>>,
    /// So many of them were sent over the present connection.
    sent: Cell<usize>,
    added: Notify,
}

impl Line for Questions {
    async fn ask(&self, question: Question) -> Answer {
        let (sender, answer) = oneshot::channel();
        self.open.borrow_mut().push_back((question, sender));
        self.added.notify_one();
        match answer.await {
            Ok(answer) => answer,
            // The queue drops no question without an answer.
            Err(_) => pending().await,
        }
    }
}

impl Questions {
    /// Only one of the source's replicators sends the cut, and that can change.
    async fn carry(&self, state: &State, peer: PeerId, cut: (TransferId, CutId)) -> Infallible {
        loop {
            for address in state.peer(peer).map(|peer| peer.addresses).unwrap_or_default() {
                let Err(error) = self.converse(state, (peer, &address), cut).await;
                tracing::debug!(%address, error = format!("{error:#}"), "no connection for a cut");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn converse(
        &self,
        state: &State,
        (peer, address): (PeerId, &str),
        (id, cut): (TransferId, CutId),
    ) -> anyhow::Result<Infallible> {
        let (mut reader, mut writer) = call(state, peer, address, Some((id.group, cut))).await?;
        self.sent.set(0);
        let send = async {
            loop {
                let next = self.open.borrow().get(self.sent.get()).map(|(question, _)| question.clone());
                if let Some(question) = next {
                    self.sent.set(self.sent.get() + 1);
                    writer.send(&Message::Question(question)).await?;
                } else if timeout(SILENCE / 4, self.added.notified()).await.is_err() {
                    writer.send(&Message::Alive).await?;
                }
            }
        };
        let receive = async {
            loop {
                match reader.next().await? {
                    Message::Answer(answer) if self.sent.get() > 0 => {
                        self.sent.set(self.sent.get() - 1);
                        // Nobody waits if the receiver has failed meanwhile.
                        drop(self.open.borrow_mut().pop_front().map(|(_, sender)| sender.send(answer)));
                    }
                    Message::Alive => {}
                    _ => bail!("it has sent something else than an answer"),
                }
            }
        };
        tokio::select! {
            failed = send => failed,
            failed = receive => failed,
        }
    }
}
