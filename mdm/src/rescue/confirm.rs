//! Tells the operator what the rescue will do and what it cannot know, and asks for consent.

use std::collections::BTreeSet;
use std::io::{BufRead, IsTerminal, Write};

use anyhow::{Context, ensure};
use mdm_core::rescue::Rescue;

use super::Rescued;

/// `accepted`: with `--system`, the volumes of `--accept-loss`. Without it, the name of the system must be typed.
pub(super) fn confirm(rescued: &Rescued, rescue: &Rescue, accepted: Option<&[String]>) -> anyhow::Result<()> {
    let Rescued { system, mdm, former, doubtful_volumes, .. } = rescued;
    let mut out = std::io::stderr();
    if !doubtful_volumes.is_empty() {
        let volumes = doubtful_volumes.join(", ");
        writeln!(
            out,
            "These volumes may lack their newest writes, because of the devices left out by --without: {volumes}."
        )?;
    }
    let unfinished = rescue.unfinished_snapshots().join(", ");
    if !unfinished.is_empty() {
        writeln!(out, "These snapshots were being created, and may be removed: {unfinished}.")?;
    }
    let doubts = rescue.doubts();
    doubts.iter().try_for_each(|doubt| writeln!(out, "{doubt}."))?;
    if let Some(accepted) = accepted {
        let open: BTreeSet<&String> =
            doubts.iter().map(|doubt| &doubt.volume).filter(|name| !accepted.contains(name)).collect();
        let options: String = open.into_iter().map(|volume| format!(" --accept-loss {volume}")).collect();
        ensure!(options.is_empty(), "nothing was changed. To accept this, run the command again with{options}");
        return Ok(());
    }
    let former = former.join(", ");
    writeln!(
        out,
        "The metadata manager '{mdm}' will become the only manager of the system '{system}'.\n\
         These managers will be removed, and rejected if they return: {former}.\n\
         Continue only if they can never be started again."
    )?;
    if std::io::stdin().is_terminal() {
        write!(out, "Type the name of the system: ")?;
        out.flush()?;
    }
    let mut typed = String::new();
    std::io::stdin().lock().read_line(&mut typed).context("cannot read the standard input")?;
    ensure!(typed.trim() == system, "nothing was changed: the name of the system was not typed");
    Ok(())
}
