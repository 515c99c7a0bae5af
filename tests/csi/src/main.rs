//! The CSI driver on real hosts, called as an orchestrator calls it: stories, one after the other on one site.
//!
//! | module | owns |
//! |---|---|
//! | [`driver`] | a process of the driver: started, called, killed at a step |
//! | [`site`] | a system, a controller and two nodes |
//! | [`calls`] | the usual requests |
//! | [`in_guest`] | one pod on the host that runs this |
//! | [`nfs`] | a client of shares |
//! | [`stories`] | what is tried, and what must come of it |
//!
//! Always true: only processes of the site are signalled, and whatever was made is gone at the end.

mod calls;
mod driver;
mod in_guest;
mod nfs;
mod site;
mod stories;

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

/// The CSI driver on real hosts.
#[derive(Parser)]
#[command(max_term_width = 100)]
struct Arguments {
    /// Run with the full numbers: 20 cuts, 100 volumes, and kills for xfs and raw volumes too.
    #[arg(long)]
    long: bool,
    /// Measure a share, instead of running stories.
    #[arg(long)]
    share_rates: bool,
    /// In a guest of tests/guest: start or stop a pod there.
    #[arg(long, hide = true)]
    pod: Option<in_guest::PodEvent>,
    /// Only stories whose name contains one of these.
    names: Vec<String>,
}

fn main() -> ExitCode {
    let Arguments { long, share_rates, pod, names } = Arguments::parse();
    let result = match pod {
        Some(event) => in_guest::run(event),
        None if share_rates => site::with_site(long, stories::shares::print_rates),
        None => run_stories(long, &names),
    };
    if let Err(error) = result {
        eprintln!("csi: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_stories(long: bool, names: &[String]) -> anyhow::Result<()> {
    let is_named = |name: &str| names.is_empty() || names.iter().any(|wanted| name.contains(wanted.as_str()));
    site::with_site(long, |site| {
        let mut count = 0;
        // A failed story leaves volumes behind, which the next would be blamed for.
        for (name, story) in stories::ALL.iter().filter(|(name, _)| is_named(name)) {
            let begun = Instant::now();
            story(site).and_then(|()| site.demand_clean()).map_err(|error| error.context(format!("{name} FAILED")))?;
            println!("csi: {name:<58} passed {:6.1} s", begun.elapsed().as_secs_f64());
            count += 1;
        }
        anyhow::ensure!(count > 0, "no story has such a name");
        println!("csi: {count} passed, 0 failed");
        Ok(())
    })
}
