//! `scli`: the administrator's command.
//!
//! Verbs come from the one table in `mdm_api::verbs`; this program adds how they are typed, asked and shown. ScaleIO's
//! classic spellings (`scli --query_all_volumes`) are synonyms for the same verbs, with the output that scripts know.

mod answer;
mod args;
mod ask;
mod backup;
mod classic;
mod copies;
mod diff;
mod docker_token;
mod erasure;
mod estimate;
mod follow;
mod health;
mod help;
mod holes;
mod host;
mod import;
mod jobs;
mod maintenance;
mod managers;
mod mount;
mod nvme;
mod output;
mod progress;
mod protect;
mod receivers;
mod rehearse;
mod replication;
mod report;
mod restore;
mod rollback;
mod served_volume;
mod session;
mod signals;
mod signature;
mod sync;
mod table;
mod top;
mod trash;
mod understood;
mod versions;
mod wait;

use std::process::ExitCode;

/// Exit code of a refusal in the modern spelling.
const EXIT_REFUSED: u8 = 1;
/// Exit code of a change that was accepted, and has not ended in time.
const EXIT_UNDER_WAY: u8 = 5;
/// Exit code of wrong usage, as clap's.
const EXIT_USAGE: u8 = 2;
/// Exit code of a refusal by the MDM in the classic spelling; scripts test it.
const EXIT_CLASSIC_REFUSED: u8 = 7;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("scli: cannot start: {error}");
            return ExitCode::from(EXIT_REFUSED);
        }
    };
    if let [_, verb, order] = &arguments[..]
        && verb == mount::mounter::VERB
    {
        let _context = runtime.enter();
        return mount::mounter::main(order);
    }
    if classic::is_classic(&arguments) {
        return match runtime.block_on(classic::run(&arguments[1..])) {
            Ok(()) => ExitCode::SUCCESS,
            Err(classic::Failure::Usage(text)) => {
                eprintln!("Error: {text}");
                ExitCode::from(EXIT_USAGE)
            }
            Err(classic::Failure::Refused(text)) => {
                eprintln!("Error: MDM failed command.  Status: {text}");
                ExitCode::from(EXIT_CLASSIC_REFUSED)
            }
            Err(classic::Failure::Unreachable(text)) => {
                eprintln!("Error: Failed to connect to MDM: {text}");
                ExitCode::from(EXIT_REFUSED)
            }
        };
    }
    let done = runtime.block_on(args::run(arguments));
    // An interrupted command may leave a read that waits for a server.
    runtime.shutdown_background();
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("scli: {}", daemon::printing::printable(&format!("{error:#}")));
            exit_code(&error)
        }
    }
}

fn exit_code(error: &anyhow::Error) -> ExitCode {
    ExitCode::from(if output::refused(error).is_some_and(|own| own.is_under_way) {
        EXIT_UNDER_WAY
    } else {
        EXIT_REFUSED
    })
}
