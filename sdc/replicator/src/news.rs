//! Brings this system's news to one address of a peer.

use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use mdm_api::epoch::Nanos;
use mdm_api::ids::PeerId;
use replicator_core::protocol::{Message, News};
use replicator_core::relay::NEWS_MS;

use crate::connection::call;
use crate::state::State;

/// The pause before another connection.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Never returns.
pub(crate) async fn deliver(state: Rc<State>, peer: PeerId, address: String) {
    let mut logged = None;
    loop {
        let Err(error) = keep_informed(&state, peer, &address, &mut logged).await;
        let problem = format!("{error:#}");
        if logged.replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!(%address, problem = %mdm_api::text::printable(&problem), "cannot reach a peer's replicator; trying again");
        }
        state.relay.borrow_mut().delivered(peer, &address, Err(problem));
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn keep_informed(
    state: &State,
    peer: PeerId,
    address: &str,
    logged: &mut Option<String>,
) -> anyhow::Result<std::convert::Infallible> {
    let (mut reader, mut writer) = call(state, peer, address, None).await?;
    let mut last: Option<(Nanos, News)> = None;
    loop {
        let now = state.now();
        let is_told = |news: &News| {
            last.as_ref().is_some_and(|(at, told)| now.ms_since(*at) < NEWS_MS && told.summaries == news.summaries)
        };
        let Some(news) = state.relay.borrow().news(now, peer).filter(|news| !is_told(news)) else {
            state.changed_within(Duration::from_millis(NEWS_MS)).await;
            continue;
        };
        writer.send(&Message::News(news.clone())).await?;
        last = Some((now, news));
        match reader.next().await? {
            Message::Noted => state.relay.borrow_mut().delivered(peer, address, Ok(())),
            Message::Refused(reason) => bail!("{reason}"),
            _ => bail!("it does not acknowledge the news"),
        }
        if logged.take().is_some() {
            tracing::info!(%address, "a peer's replicator answers");
        }
    }
}
