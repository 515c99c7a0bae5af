//! `scli event test`: a test message to every receiver of events, and a line for each result.

use anyhow::{bail, ensure};
use mdm_api::control::{Request, Response};
use mdm_api::event::{TestReport, TestResult};
use serde_json::json;

use crate::EXIT_REFUSED;
use crate::ask::Outcome;
use crate::report::{printed, wrapped_at};
use crate::session::{Session, TIMEOUT};

/// Has the leader send the messages.
pub async fn test(session: &Session) -> anyhow::Result<Outcome> {
    let Response::ReceiversTested(TestReport { mdm, results }) = session.ask(Request::TestReceivers, TIMEOUT).await?
    else {
        bail!("unexpected answer")
    };
    ensure!(
        !results.is_empty(),
        "MDM {mdm} has no receiver of events: add syslog, webhook or mail to the section [events] in mdm.toml of all \
         metadata managers, and restart them"
    );
    let exit_code = if results.iter().any(|result| result.error.is_some()) { EXIT_REFUSED } else { 0 };
    let object = json!({ "mdm": mdm, "results": results });
    let text = move |columns| {
        let lines: String = results.iter().map(|result| line(result, columns)).collect();
        format!("Test message from MDM {}:\n{lines}", printed(&mdm))
    };
    Ok(Outcome::Answer { text: Box::new(text), object, exit_code })
}

fn line(TestResult { receiver, host, error }: &TestResult, columns: usize) -> String {
    let (word, text) = match error {
        Some(error) => ("FAILED", format!("{host}: {error}")),
        None => ("OK", format!("{host} accepted it")),
    };
    wrapped_at(&format!("  {:<9}{word:<8}", printed(receiver)), &printed(&text), columns)
}
