//! `mdm`: arguments in, one line out when something is wrong.

use std::process::ExitCode;

use anyhow::Context;
use clap::CommandFactory;
use daemon::printing::print;
use mdm::args::{Arguments, Command, Output};
use mdm::{check, create, join, rescue, run, set_password};
use tracing::level_filters::LevelFilter;

fn main() -> ExitCode {
    daemon::cli::main("mdm", |arguments: Arguments| {
        // `mdm rescue` is interactive: keep informational logs out of its output.
        let level = if matches!(arguments.command, Command::Rescue(_)) { LevelFilter::WARN } else { LevelFilter::INFO };
        daemon::log::start_at(arguments.log_format, level);
        dispatch(arguments.command)
    })
}

fn dispatch(command: Command) -> anyhow::Result<()> {
    match command {
        Command::CreateSystem(arguments) => {
            let password = create::read_password(arguments.admin_password_file.as_deref())?;
            // People ask for a token when they need one; programs have always found a first one here.
            let with_token = matches!(arguments.output, Output::Json);
            let created = create::create(&arguments.config, &arguments.name, &password, with_token)?;
            match arguments.output {
                Output::Json => print_json(&created),
                Output::Text => {
                    let lines = [
                        format!("System {} was created; its id is {}.", created.name, created.system_id),
                        format!("  authority   {}", created.authority.display()),
                        format!("  user        {}", created.user),
                        format!("Start it with: mdm run --config {}", arguments.config.display()),
                        "Then log in, and create a join token for the other hosts: scli system join-token".to_owned(),
                    ];
                    Ok(print(&(lines.join("\n") + "\n"))?)
                }
            }
        }
        Command::Join(arguments) => {
            let member = join::join(&arguments.config, &arguments.token.read()?, arguments.tie_breaker)?;
            match arguments.output {
                Output::Json => print_json(&member),
                Output::Text => {
                    let (system, mdm, config) = (member.system_id, member.mdm_id, arguments.config.display());
                    let text = format!(
                        "Joined system {system} as metadata manager {mdm}.\nStart it with: mdm run --config {config}\n"
                    );
                    Ok(print(&text)?)
                }
            }
        }
        Command::SetPassword(arguments) => {
            let password = create::read_password(arguments.password_file.as_deref())?;
            set_password::set_password(&arguments.config, &arguments.user, &password)?;
            Ok(print(&format!("User {} has a new password and was logged out of all sessions.\n", arguments.user))?)
        }
        Command::Rescue(arguments) => {
            let rescued = rescue::run(&arguments)?;
            match arguments.output {
                Output::Json => print_json(&rescued),
                Output::Text => {
                    let mut lines = vec![
                        format!(
                            "System {} was recovered with {} as its only metadata manager.",
                            rescued.system, rescued.mdm
                        ),
                        format!("Start it with: mdm run --config {}", arguments.config.display()),
                        "Then create join tokens for more metadata managers: scli system join-token --for mdm"
                            .to_owned(),
                    ];
                    lines.extend(rescued.losses.iter().map(|loss| format!("{loss}.")));
                    if !rescued.losses.is_empty() {
                        lines.push("An alert repeats this until you run: scli system acknowledge-rescue".to_owned());
                    }
                    Ok(print(&(lines.join("\n") + "\n"))?)
                }
            }
        }
        Command::Run(arguments) => run::run(&arguments.config),
        Command::Check(arguments) => check::check(&arguments.config),
        Command::Man { directory } => daemon::manual::write(Arguments::command(), directory.as_deref()),
    }
}

fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    Ok(print(&(serde_json::to_string_pretty(value).context("JSON")? + "\n"))?)
}
