//! `scli snapshot diff`: what may have changed between two snapshots, as other tools for backups want to know it.

use anyhow::{Context, bail};
use backup::volume::differences;
use clap::{Arg, ArgMatches, Command};
use mdm_api::model::AccessMode;
use mdm_view::rows::Row;
use serde_json::json;

use crate::ask;
use crate::host::{Host, find};
use crate::output::{self, Format};
use crate::session::Session;

/// The verb's name.
pub const VERB: &str = "diff";

/// The verb.
pub fn command() -> Command {
    let side = |name: &'static str, help: &'static str| Arg::new(name).required(true).help(help);
    Command::new(VERB)
        .about("List byte ranges that may differ between two related snapshots or volumes")
        .arg(side("from", "The older snapshot or volume"))
        .arg(side("to", "The newer snapshot or volume"))
        .after_help("Needs the role Configure and a data client on this host. Both are mapped to it temporarily.")
}

/// Carries it out.
pub async fn run(matches: &ArgMatches, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let session = Session::open(matches)?;
    let view = ask::system_view(&session).await?;
    let side = |name: &str| find(&view, given.get_one::<String>(name).context("name two snapshots or volumes")?);
    let (from, to) = (side("from")?, side("to")?);
    if from.vtree != to.vtree || from.id == to.id {
        bail!(
            "{} and {} have nothing in common: name two different snapshots or clones of one volume, or one of them and the volume",
            from.name,
            to.name
        );
    }
    let host = Host::find(&view)?;
    let other = host.serve(&session, from.id, AccessMode::ReadOnly).await?;
    let ranges = match host.serve(&session, to.id, AccessMode::ReadOnly).await {
        Ok(served) => {
            let ranges = differences(&served.socket, &served.export, &other.export);
            host.release(&session, served).await?;
            ranges
        }
        Err(error) => Err(error),
    };
    host.release(&session, other).await?;
    let row = |(offset, length): (u64, u64)| Row(vec![("offset", json!(offset)), ("length", json!(length))]);
    output::print_list("snapshot diff", &ranges?.into_iter().map(row).collect::<Vec<Row>>(), format)
}
