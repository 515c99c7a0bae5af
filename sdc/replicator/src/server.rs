//! The port for peers: passes their news on to the leader, and answers their questions about the cuts that are offered to them.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use mdm_api::ids::GroupId;
use mdm_api::replication::{CutId, Peer};
use mdm_net::admission::{Stranger, Strangers, next_caller};
use replicator_core::protocol::{Answer, Message, News, QUESTIONS_MAX};
use replicator_core::{event_after, sender};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use crate::connection::{Reader, SILENCE, Writer, accept};
use crate::state::State;
use crate::transfer::Sending;

/// Callers that have not shown their certificate yet.
const STRANGERS_MAX: usize = 64;

/// Connections of peers: one for each group and each replicator, and some that are ending.
const CONNECTIONS_MAX: usize = 1024;

/// How long a caller waits for a cut whose volumes are still being opened.
const OPENING_WAIT: Duration = Duration::from_millis(500);

/// The time between two signs of life while an answer takes long.
const ALIVE_EVERY: Duration = Duration::from_secs(2);

/// Never returns.
pub(crate) async fn serve(state: Rc<State>, listener: TcpListener) {
    let (strangers, places) = (Strangers::new(STRANGERS_MAX, SILENCE), Rc::new(Semaphore::new(CONNECTIONS_MAX)));
    loop {
        let (socket, address) = next_caller(|| listener.accept()).await;
        let stranger = strangers.enter(address.ip()).await;
        let (state, strangers, places) = (state.clone(), strangers.clone(), places.clone());
        spawn_local(async move {
            if let Err(error) = converse(&state, socket, stranger, &places).await {
                state.metrics.refusals.inc();
                if strangers.may_log() {
                    tracing::warn!(%address, error = format!("{error:#}"), "refused a connection");
                }
            }
        });
    }
}

/// An error means that the caller was not let in.
async fn converse(state: &State, socket: TcpStream, stranger: Stranger, places: &Semaphore) -> anyhow::Result<()> {
    let (peer, mut reader, mut writer) = stranger.during(accept(state, socket)).await??;
    let _place = places.try_acquire().context("peers have too many connections")?;
    drop(stranger);
    let talk = async {
        match reader.next().await?.accept_hello() {
            Ok(None) => take_news(state, &peer, reader, writer).await,
            Ok(Some(cut)) => match find_cut(state, &peer, cut).await {
                Some(sending) => answer_questions(state, &sending, reader, writer).await,
                None => writer.send(&Message::Refused("it does not send this cut".to_owned())).await,
            },
            Err(reason) => writer.send(&Message::Refused(reason)).await,
        }
    };
    tokio::select! {
        ended = talk => tracing::debug!(peer = %peer.name, error = ?ended.err(), "a connection has ended"),
        () = distrusted(state, &peer) => {}
    }
    Ok(())
}

/// Returns when the peer is removed, or has another authority. It must then show its certificate again.
async fn distrusted(state: &State, peer: &Peer) {
    while state.relay.borrow().peer(peer.id).is_some_and(|now| now.authority_pem == peer.authority_pem) {
        state.changed_within(SILENCE).await;
    }
}

async fn take_news(state: &State, peer: &Peer, mut reader: Reader, mut writer: Writer) -> anyhow::Result<()> {
    writer.send(&Message::Welcome).await?;
    loop {
        let Message::News(news) = reader.next().await? else { bail!("it has sent something else than news") };
        let passed = timeout(SILENCE / 2, pass_on(state, peer, news))
            .await
            .context("its metadata managers do not answer")
            .flatten();
        writer.send(&passed.map_or_else(|error| Message::Refused(error.to_string()), |()| Message::Noted)).await?;
    }
}

/// A refusal for one group does not hold up the others.
async fn pass_on(state: &State, peer: &Peer, news: News) -> anyhow::Result<()> {
    ensure!(mdm_client::pki::are_roots(&news.authority_pem), "it cannot read this system's authority");
    let commands = state.relay.borrow_mut().hear(state.now(), peer.id, news).map_err(anyhow::Error::msg)?;
    futures_util::future::join_all(commands.into_iter().map(|command| state.command(command)))
        .await
        .into_iter()
        .collect()
}

async fn find_cut(state: &State, peer: &Peer, (group, cut): (GroupId, CutId)) -> Option<Rc<Sending>> {
    let end = Instant::now() + OPENING_WAIT;
    loop {
        let found = state.sending.borrow().get(&group).filter(|own| (own.peer, own.cut) == (peer.id, cut)).cloned();
        let is_coming = state.relay.borrow().briefing().transfers.iter().any(|own| own.id.group == group);
        if found.is_some() || !is_coming || Instant::now() >= end {
            return found;
        }
        state.changed_within(end - Instant::now()).await;
    }
}

async fn answer_questions(state: &State, sending: &Sending, reader: Reader, mut writer: Writer) -> anyhow::Result<()> {
    writer.send(&Message::Welcome).await?;
    let questions = stream::try_unfold(reader, |mut reader| async move {
        loop {
            match reader.next().await? {
                Message::Question(question) => return Ok(Some((question, reader))),
                Message::Alive => {}
                _ => bail!("it has sent something else than a question"),
            }
        }
    });
    let answer = |question| async move {
        let answer = sender::answer(&sending.sent, &sending.volumes, question).await;
        answer.inspect_err(|error| sending.fail(event_after(error))).map_err(anyhow::Error::from)
    };
    let mut answers = pin!(questions.map_ok(answer).try_buffered(QUESTIONS_MAX));
    // Reading goes on while an answer is being sent.
    let (queue, mut queued) = tokio::sync::mpsc::channel::<Answer>(2);
    let produce = async {
        while let Some(answer) = answers.next().await {
            queue.send(answer?).await?;
        }
        anyhow::Ok(())
    };
    let send = async {
        loop {
            let answer = timeout(ALIVE_EVERY, queued.recv()).await.ok().flatten();
            for piece in answer.map_or(Message::Alive, Message::Answer).encode().chunks(64 << 10) {
                let due = sending.pace.borrow_mut().book(state.now(), piece.len());
                if due > state.now() {
                    state.sleep_until(due).await;
                }
                writer.send_encoded(piece).await?;
            }
        }
    };
    tokio::select! {
        ended = produce => ended,
        failed = send => failed,
        () = sending.stopped() => Ok(()),
    }
}
