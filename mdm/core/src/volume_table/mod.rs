//! Every volume command and step against every kind of volume. The answers are recorded in `tests/golden`.

mod commands;
mod kinds;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::AdminCommand;
use mdm_api::error::CommandError;
use mdm_api::model::KEY_LABEL;

use crate::answers::admit;
use crate::replicated::jobs::site::Site;
use crate::replicated::limits::STATE_BYTES_FULL;
use crate::replicated::rules::RELEASE_0_3;
use crate::testing::id;
use crate::{Command, Observed};
use kinds::Case;

fn admitted(case: &Case, saved_bytes: usize, command: AdminCommand) -> Result<AdminCommand, CommandError> {
    let observed = Observed::default();
    if let Some(project) = case.project {
        crate::replicated::projects::check_command(&case.state, project, &command)?;
    }
    let command = admit::person(&case.state, &BTreeSet::new(), kinds::NOW_S, command)?;
    admit::by_servers(&case.state, &observed, admit::growth(&case.state, saved_bytes, command)?)
}

/// One line for each answer, with the commands that get it.
fn answers(kind: &str, case: &Case, admit: impl Fn(AdminCommand) -> Result<AdminCommand, CommandError>) -> String {
    let mut by_answer: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, command) in commands::of_users(case) {
        let answer = match admit(command).and_then(|command| case.clone().run(Command::Admin(command))) {
            Ok(_) => "done".to_owned(),
            Err(error) => format!("refused, {:?}: {error}", error.code),
        };
        by_answer.entry(answer).or_default().push(name);
    }
    for (name, answer) in commands::of_the_system(case) {
        by_answer.entry(answer).or_default().push(name);
    }
    let lines = by_answer.into_iter().map(|(answer, names)| format!("{answer}\n    {}\n", names.join(", ")));
    format!("== {kind}\n{}", String::from_iter(lines))
}

fn compare(file: &str, table: &str) {
    let path = format!("{}/tests/golden/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, table).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == table, "{file} differs: run with UPDATE=1, and read the diff");
}

#[test]
fn every_command_has_its_recorded_answer_for_every_kind_of_volume() {
    let kinds = kinds::all();
    let of_kind = |(kind, case): &(&str, Case)| answers(kind, case, |command| admitted(case, 0, command));
    let plain = &kinds[0].1;
    let full = answers("plain, when the metadata is full", plain, |command| admitted(plain, STATE_BYTES_FULL, command));
    compare("volume_commands.txt", &(String::from_iter(kinds.iter().map(of_kind)) + &full));
}

/// Only new commands and kinds may change this table.
#[test]
fn entries_of_release_0_3_replay_as_before() {
    let replayed = |(kind, mut case): (&str, Case)| {
        case.state.log_rules = RELEASE_0_3;
        answers(kind, &case, Ok)
    };
    compare("volume_entries_0_3.txt", &String::from_iter(kinds::all().into_iter().map(replayed)));
}

#[test]
fn policies_and_groups_cannot_have_the_name_of_a_folder() {
    let (_, plain) = &kinds::all()[0];
    for command in [commands::add_policy("..", None, Vec::new()), commands::add_group("..", "db".into())] {
        assert_eq!(admitted(plain, 0, command).unwrap_err().message, "'..' is not a valid name");
    }
}

#[test]
fn a_mapped_volume_gets_only_a_key_that_its_client_has() {
    let mut site = Site::new();
    let set = |site: &Site, key| {
        admit::by_servers(site.state(), &site.live.observed, commands::label("db".into(), KEY_LABEL, key))
    };
    assert!(set(&site, "main").unwrap_err().message.contains("has no key 'main'"));
    assert!(set(&site, "").is_ok());
    site.admin(AdminCommand::UnmapVolume { volume: "db".into(), sdc: None }).unwrap();
    assert!(set(&site, "other").is_ok());
    site.admin(commands::map("db".into(), &id(site.clients[1].0).0)).unwrap();
    assert!(set(&site, "main").is_ok());
}
