//! Commands of stories about an account that is limited to a project.
//!
//! ```text
//! tenant gets 6 MiB          the project and its account are created, with this quota
//! tenant takes v0            the operator moves a volume into the project
//! tenant add a b             volumes of 2 MiB, all asked for at once; also: remove, snapshot
//! tenant add a b, crash mdm0 the same, with another command of a story while they are under way
//! tenant quota               how much of it is used, as the managers have it
//! tenant status              its volumes, and the text of its `scli status`
//! ```

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, NewSnapshot, Query};
use mdm_api::control::Request;
use mdm_api::model::UserRole;
use mdm_api::project::Amount;

use super::statements::without_dates;
use super::{BOUND, Story};
use crate::clock::MS;
use crate::cluster::command;
use crate::core::Core;
use crate::host::Host;
use crate::host::operator::{Operator, TENANT};
use crate::statements::status_lines;

impl Story {
    pub(super) fn tenant_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match *words {
            ["gets", mib, "MiB"] => {
                let quota = Amount { bytes: mib.parse::<u64>().map_err(|_| "how much?")? << 20, volumes: 0 };
                command(&mut self.world, Admin::AddProject { name: TENANT.to_owned(), quota })?;
                let password_hash = format!("$argon2id$v=19$m=19456,t=2,p=1${}${}", "a".repeat(22), "b".repeat(43));
                let (name, role) = (TENANT.to_owned(), UserRole::Configure);
                Ok(self.operate(Admin::AddProjectUser { name, role, password_hash, project: TENANT.into() }))
            }
            ["takes", volume] => {
                Ok(self.operate(Admin::SetVolumeProject { volume: volume.into(), project: Some(TENANT.into()) }))
            }
            ["quota"] => {
                let projects = self.world.state().ok_or("nobody leads")?.project_views();
                Ok(projects.iter().map(|project| format!("{}: {}", project.name, project.usage_in_words())).collect())
            }
            ["status"] => {
                let number = self.ask_as_tenant(Request::Query(Query::System))?;
                self.tenant_answer(number);
                let view = self.operator()?.0.view.take().ok_or("no view")?;
                let mut names = Vec::from_iter(view.volumes.iter().map(|volume| volume.name.as_str()));
                names.sort_unstable();
                let lines = status_lines(&view).into_iter().map(|line| without_dates(&line));
                Ok([format!("volumes: {}", names.join(", "))].into_iter().chain(lines).collect())
            }
            [verb, ref rest @ ..] => {
                let rest = rest.join(" ");
                let (volumes, meanwhile) = rest.split_once(", ").unwrap_or((&rest, ""));
                let numbers = volumes.split(' ').map(|volume| self.change_as_tenant(verb, volume));
                let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
                if !meanwhile.is_empty() {
                    self.world.run_for(MS);
                    self.command(&Vec::from_iter(meanwhile.split(' ')))?;
                }
                // Which of them comes first is a matter of timing.
                let mut answers = Vec::from_iter(numbers.into_iter().map(|number| self.tenant_answer(number)));
                answers.sort();
                Ok(answers)
            }
            [] => Err("what does the tenant do?".to_owned()),
        }
    }

    fn operator(&mut self) -> Result<(&mut Operator, &mut Core), String> {
        match &mut self.world.hosts[self.world.core.directory.operator] {
            Host::Operator(operator) => Ok((operator, &mut self.world.core)),
            _ => Err("there is no operator".to_owned()),
        }
    }

    fn ask_as_tenant(&mut self, request: Request) -> Result<u64, String> {
        self.operator().map(|(operator, core)| operator.ask_as_tenant(core, request, BOUND / MS))
    }

    fn change_as_tenant(&mut self, verb: &str, volume: &str) -> Result<u64, String> {
        let labels = BTreeMap::new();
        let command = match verb {
            "add" => Admin::AddVolume { name: volume.to_owned(), storage_pool: None, size_bytes: 2 << 20, labels },
            "remove" => Admin::RemoveVolume { volume: volume.into(), only_snapshot: false },
            "snapshot" => {
                let snapshots = vec![NewSnapshot { volume: volume.into(), name: String::new(), labels }];
                Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: false }
            }
            _ => return Err("no such command".to_owned()),
        };
        let request_id = u128::from(self.world.core.rng.word()) | 1;
        self.ask_as_tenant(Request::Admin { request_id, command })
    }

    fn tenant_answer(&mut self, number: u64) -> String {
        self.world.run_until(BOUND, |world| world.answer(number).is_some());
        match self.world.take_answer(number).flatten() {
            Some(Ok(_)) => "done".to_owned(),
            Some(Err(error)) => error.message,
            None => "no answer".to_owned(),
        }
    }
}
