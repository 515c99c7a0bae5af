//! The command line, made from the table of verbs.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use daemon::cli::wrong_line;
use daemon::files::small_file;
use daemon::printing::print;
use mdm_api::verbs::{self, Argument, Kind, VERBS, Values, Verb};

use crate::ask::{self, Outcome};
use crate::backup;
use crate::diff;
use crate::docker_token;
use crate::follow;
use crate::help;
use crate::import;
use crate::jobs;
use crate::mount;
use crate::output::{self, Format};
use crate::protect;
use crate::rehearse;
use crate::replication;
use crate::report;
use crate::rollback;
use crate::session::{self, Session};
use crate::top;
use crate::wait;

/// Ids of the options that every command takes. The dashes tell them from arguments of verbs: of two arguments with one id
/// clap sees only one.
pub const MDM: &str = "--mdm";
/// The authority's file.
pub const CA: &str = "--ca";
/// The session file.
pub const SESSION: &str = "--session";
/// Table or JSON.
const OUTPUT: &str = "--output";

/// Runs one command line.
pub async fn run(arguments: Vec<String>) -> anyhow::Result<ExitCode> {
    match command().try_get_matches_from(arguments) {
        Ok(matches) => {
            let format = match matches.get_one::<String>(OUTPUT).map(String::as_str) {
                Some("json") => Format::Json,
                Some("wide") => Format::Wide,
                _ => Format::Table,
            };
            match carry_out(matches, format).await {
                Err(error) if format == Format::Json => {
                    eprintln!("{}", output::refusal(&error));
                    Ok(crate::exit_code(&error))
                }
                done => done,
            }
        }
        Err(error) => Ok(wrong_line("scli", &error)),
    }
}

async fn carry_out(matches: ArgMatches, format: Format) -> anyhow::Result<ExitCode> {
    let Some((noun, sub)) = matches.subcommand() else { bail!("no command given: see 'scli --help'") };
    if noun == rehearse::NAME {
        let outcome = rehearse::run(&matches, sub).await?;
        return show(&Session::open(&matches)?, noun, outcome, format).await;
    }
    if noun == wait::NAME {
        let session = Session::open(&matches)?;
        return show(&session, noun, wait::run(&session, sub, format).await?, format).await;
    }
    let (name, given) = sub.subcommand().unwrap_or(("", sub));
    let Some(verb) = verbs::find(noun, name).filter(|_| noun != backup::NOUN) else {
        return special(&matches, format).await.map(|()| ExitCode::SUCCESS);
    };
    let values = values(verb, given);
    if jobs::is_started_by(verb) && jobs::is_cancelled(given) {
        let session = Session::open(&matches)?;
        return show(&session, noun, jobs::cancel_move(&session, verb, &values).await?, format).await;
    }
    values.check(verb)?;
    let session = Session::open(&matches)?;
    let outcome = match jobs::is_started_by(verb) {
        true => jobs::perform(&session, verb, &values, given).await?,
        false if replication::wants_objects(given) => replication::objects(&session, verb, &values).await?,
        false => ask::perform(&session, verb, &values).await?,
    };
    show(&session, &format!("{noun} {}", verb.verb), outcome, format).await
}

/// Commands that are more than a request.
async fn special(matches: &ArgMatches, format: Format) -> anyhow::Result<()> {
    match matches.subcommand() {
        Some(("login", sub)) => login(matches, sub, format).await,
        Some(("logout", _)) => session::logout(matches).await,
        Some(("completion", sub)) => {
            let shell = *sub.get_one::<clap_complete::Shell>("shell").context("name a shell")?;
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "scli", &mut script);
            Ok(print(&String::from_utf8(script)?)?)
        }
        Some(("man", sub)) => {
            let directory = sub.get_one::<String>("directory").context("name a directory")?;
            daemon::manual::write(command(), Some(Path::new(directory)))
        }
        Some((top::NAME, sub)) => top::run(matches, sub, format).await,
        Some((protect::PROTECT, sub)) => protect::protect(matches, sub, format).await,
        Some((rollback::ROLLBACK, sub)) => rollback::run(matches, sub, format).await,
        Some(("system", sub)) if sub.subcommand_name() == Some(docker_token::VERB) => {
            let given = sub.subcommand_matches(docker_token::VERB).context("name a host")?;
            docker_token::run(&Session::open(matches)?, given, format).await
        }
        Some((backup::NOUN, sub)) => backup::run(matches, sub, format).await,
        Some(("snapshot", sub)) if sub.subcommand_name() == Some(diff::VERB) => {
            let given = sub.subcommand_matches(diff::VERB).context("name two snapshots")?;
            diff::run(matches, given, format).await
        }
        Some(("snapshot", sub)) if sub.subcommand_name() == Some(mount::VERB) => {
            let given = sub.subcommand_matches(mount::VERB).context("name a snapshot")?;
            mount::snapshot::run(matches, given, format).await
        }
        Some(("volume", sub)) if sub.subcommand_name() == Some(import::VERB) => {
            let given = sub.subcommand_matches(import::VERB).context("name a source")?;
            import::run(matches, given, format).await
        }
        _ => bail!("unknown command: see 'scli --help'"),
    }
}

async fn show(session: &Session, command: &str, outcome: Outcome, format: Format) -> anyhow::Result<ExitCode> {
    let shown = match outcome {
        Outcome::Rows { rows, single: true } => rows.into_iter().try_for_each(|row| output::print_object(row, format)),
        Outcome::Rows { rows, single: false } => output::print_list(command, &rows, format),
        Outcome::HeadedRows { heading, rows } => {
            if format != Format::Json {
                output::print_line(&report::wrapped_at("", &report::printed(&heading), report::columns()))?;
                output::print_line("")?;
            }
            output::print_list(command, &rows, format)
        }
        Outcome::Report { rows, text } => output::print_report(&rows, text, format),
        Outcome::System { row, alerts } => output::print_system(row, &alerts, format),
        Outcome::Done { text, fields } => output::print_done(&text, &fields, format),
        Outcome::Follow(filter) => follow::events(session, filter, format).await,
        Outcome::Answer { text, object, exit_code } => {
            match format {
                Format::Json => output::print_line(&serde_json::to_string_pretty(&object)?)?,
                Format::Table | Format::Wide => output::print_line(&text(report::columns()))?,
            }
            return Ok(ExitCode::from(exit_code));
        }
    };
    shown.map(|()| ExitCode::SUCCESS)
}

async fn login(matches: &ArgMatches, sub: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let user = sub.get_one::<String>("username").cloned().unwrap_or_else(|| "admin".to_owned());
    let password = match sub.get_one::<String>("password-file") {
        Some(path) => small_file::read_password(path).with_context(|| format!("cannot read {path}"))?,
        None => match std::env::var("ASHLAR_PASSWORD") {
            Ok(password) => password,
            Err(_) => session::read_password(&format!("Password for {user}: "))?,
        },
    };
    let role = session::login(matches, &user, &password).await?;
    output::print_done(&format!("Logged in as {user} with role {role:?}."), &[("user", user.clone())], format)
}

/// What the command line gives for the arguments of a verb.
pub fn values(verb: &Verb, matches: &ArgMatches) -> Values {
    let mut values = Values::default();
    for argument in verb.arguments {
        if argument.kind == Kind::Flag {
            if matches.get_flag(argument.name) {
                values.set(argument.name, "true".to_owned());
            }
        } else if let Some(given) = matches.get_many::<String>(argument.name) {
            given.for_each(|value| values.set(argument.name, as_in_table(argument, value)));
        }
    }
    values
}

/// A word to choose, in the letters of the table: roles are shown with capitals and may be typed so.
fn as_in_table(argument: &Argument, value: &str) -> String {
    let words = if let Kind::Choice(words) = argument.kind { words } else { &[] };
    words.iter().find(|word| word.eq_ignore_ascii_case(value)).map_or(value, |word| *word).to_owned()
}

/// The whole command, for parsing, help, completion and man pages.
pub fn command() -> Command {
    let mut command = Command::new("scli")
        .about("Administer an Ashlar system")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .after_help(
            "ScaleIO's classic spellings work too: scli --query_all_volumes, scli --add_volume ..; see docs/reference/scli.md.",
        )
        .arg(
            Arg::new(MDM)
                .long("mdm")
                .value_name("mdm")
                .global(true)
                .env("ASHLAR_MDM")
                .value_delimiter(',')
                .help("Addresses of metadata managers, host:port; default: those of the last login"),
        )
        .arg(
            Arg::new(CA)
                .long("ca")
                .value_name("ca")
                .global(true)
                .env("ASHLAR_CA")
                .help("CA certificate of the system, authority.pem of any MDM; default: that of the last login"),
        )
        .arg(
            Arg::new(SESSION)
                .long("session")
                .value_name("session")
                .global(true)
                .env("ASHLAR_SESSION")
                .help("Session file; default ~/.ashlar/session.json"),
        )
        .arg(
            Arg::new(OUTPUT)
                .long("output")
                .value_name("output")
                .short('o')
                .global(true)
                .value_parser(["table", "wide", "json"])
                .default_value("table")
                .help("Output format; wide: lists with all columns and one line for each object"),
        )
        .subcommand(
            Command::new("login")
                .about("Log in; later commands use the session")
                .arg(Arg::new("username").long("username").short('u').help("User name; default admin"))
                .arg(
                    Arg::new("password-file")
                        .long("password-file")
                        .help("File with the password; default: the variable ASHLAR_PASSWORD, else a prompt"),
                ),
        )
        .subcommand(Command::new("logout").about("Log out"))
        .subcommand(
            Command::new("completion")
                .about("Print a shell's completion script")
                .arg(Arg::new("shell").required(true).value_parser(clap::value_parser!(clap_complete::Shell))),
        )
        .subcommand(
            Command::new("man").about("Write the man pages into a directory").arg(Arg::new("directory").required(true)),
        );
    command = command
        .subcommand(backup::command())
        .subcommands(protect::commands())
        .subcommand(top::command())
        .subcommand(wait::command())
        .subcommand(rehearse::command());
    for (noun, about) in verbs::nouns().into_iter().filter(|(noun, _)| *noun != backup::NOUN) {
        if let Some(verb) = verbs::find(noun, "") {
            command = command.subcommand(verb_command(verb).name(noun).about(about));
            continue;
        }
        let mut group = Command::new(noun).about(about).subcommand_required(true).arg_required_else_help(true);
        for verb in VERBS.iter().filter(|verb| verb.noun == noun) {
            group = group.subcommand(verb_command(verb));
        }
        if noun == "snapshot" {
            group = group.subcommand(diff::command()).subcommand(mount::snapshot::command());
        }
        if noun == "volume" {
            group = group.subcommand(import::command());
        }
        if noun == "system" {
            group = group.subcommand(docker_token::command());
        }
        command = command.subcommand(group);
    }
    help::grouped(command)
}

pub fn verb_command(verb: &'static Verb) -> Command {
    let errors: Vec<String> = verb.errors.iter().map(|code| format!("{code:?} ({})", code.number())).collect();
    let mut after = format!("Needs the role {:?}.", verb.role);
    if !errors.is_empty() {
        after.push_str(&format!(" Possible errors: {}.", errors.join(", ")));
    }
    let mut command = Command::new(verb.verb).about(verb.about).visible_aliases(verb.aliases).after_help(after);
    for argument in verb.arguments {
        let mut arg = Arg::new(argument.name).help(argument.help).required(argument.required);
        if !argument.positional {
            arg = arg.long(argument.name);
        }
        arg = match argument.kind {
            Kind::Flag => arg.action(ArgAction::SetTrue),
            Kind::Choice(words) => arg.value_parser(words.to_vec()).ignore_case(true),
            _ if argument.name == "sort" => arg.allow_hyphen_values(true),
            _ if argument.repeated && argument.positional => arg.num_args(1..),
            _ if argument.repeated => arg.action(ArgAction::Append),
            _ => arg,
        };
        command = command.arg(arg);
    }
    if jobs::is_started_by(verb) { jobs::with_options(verb, command) } else { replication::with_options(verb, command) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn a_verb_is_parsed_into_its_values() {
        let line = ["scli", "volume", "map", "v1", "--sdc", "host1", "--access", "read-only", "--allow-multiple"];
        let matches = command().get_matches_from(line);
        let (noun, sub) = matches.subcommand().unwrap();
        let (name, given) = sub.subcommand().unwrap();
        let values = values(verbs::find(noun, name).unwrap(), given);
        assert_eq!((values.text("volume"), values.text("access")), ("v1".to_owned(), "read-only".to_owned()));
        assert!(values.flag("allow-multiple"));
    }

    #[test]
    fn every_argument_of_every_verb_reaches_its_command_beside_the_options_of_all_commands() {
        for verb in VERBS {
            let mut line = vec!["scli".to_owned(), verb.noun.to_owned()];
            line.extend((!verb.verb.is_empty()).then(|| verb.verb.to_owned()));
            let mut wanted = Values::default();
            for argument in verb.arguments {
                let sample = argument.kind.sample().to_owned();
                if !argument.positional {
                    line.push(format!("--{}", argument.name));
                }
                if argument.kind != Kind::Flag {
                    line.push(sample.clone());
                }
                wanted.set(argument.name, sample);
            }
            line.extend(["--mdm", "m:1", "--ca", "c", "--session", "s", "--output", "json"].map(str::to_owned));
            let matches = command().try_get_matches_from(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
            let given = matches.subcommand().map(|(_, noun)| noun.subcommand().map_or(noun, |(_, given)| given));
            assert_eq!(values(verb, given.unwrap()), wanted, "{line:?}");
            let place = session::Place::of(&matches);
            assert_eq!(
                (place.mdms, place.ca, place.file),
                (vec!["m:1".to_owned()], Some("c".into()), Some("s".into()))
            );
            assert_eq!(matches.get_one::<String>(OUTPUT).map(String::as_str), Some("json"), "{line:?}");
        }
    }

    #[test]
    fn a_role_is_taken_as_it_is_shown() {
        for role in ["SuperUser", "superuser", "SUPERUSER"] {
            let matches = command().get_matches_from(["scli", "user", "add", "--name", "x", "--role", role]);
            let given = matches.subcommand().and_then(|(_, noun)| noun.subcommand()).map(|(_, given)| given);
            let values = values(verbs::find("user", "add").unwrap(), given.unwrap());
            assert_eq!(values.text("role"), "superuser");
        }
    }

    #[test]
    fn a_wrong_flag_is_refused() {
        assert!(command().try_get_matches_from(["scli", "volume", "list", "--sizes"]).is_err());
        assert!(command().try_get_matches_from(["scli", "volume", "add", "--name", "x"]).is_err());
    }
}
