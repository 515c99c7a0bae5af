//! Commands of stories about what the system says.
//!
//! ```text
//! status                     probes all volumes, checks the statements, and shows the whole text of `scli status`
//! alert-texts                each alert but those about the set-up, with its remedy; `_` stands for a measured figure
//! load 50 s                  probes all volumes every two seconds
//! can stop sds0 mdm0         also: can lose, can remove
//! lose sds0                  after a yes from `can lose`, the server is lost; all copies must return, and the figures stay right
//! lose fault-set of sds0     the same for all servers of that fault set
//! stop host of sds0          if `status` or `can stop` allow it, all its daemons stop for a while; also of its `fault-set` or `zone`
//! safety                     the first word of `scli status`, at once
//! stays-safe 10 s            whenever a manager leads in that time, it says SAFE
//! why-slow                   the slowest part of the first volume's latency, and the disk that is named
//! open-events                the alerts whose end is not recorded yet
//! follow-remedies            an operator follows the first remedy until no alert is left
//! maintenance sds0           for two hours
//! same-host mdm0 sds0        the manager gets the server's name
//! volume-space               the space of each volume that has data, as lists show it
//! events data_lost           the messages of the events with this code
//! ```

use mdm_api::advice::Plan;
use mdm_api::assessment::Safety;
use mdm_api::command::{AdminCommand, Alert};
use mdm_api::event::EventFilter;
use mdm_api::latency::Part;
use mdm_api::text::size;

use super::Story;
use crate::clock::SECOND;
use crate::statements::{Extent, SET_UP, status_lines};
use crate::world::World;

impl Story {
    pub(super) fn statement_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match *words {
            ["status"] => {
                let view = self.world.check_statements()?.ok_or("the managers have no majority")?;
                Ok(status_lines(&view).iter().map(|line| without_dates(line)).collect())
            }
            ["alert-texts"] => {
                let view = self.world.check_statements()?.ok_or("the managers have no majority")?;
                let alerts = view.alerts.iter().filter(|alert| !SET_UP.contains(&alert.code.as_str()));
                let line = |one: &Alert| format!("{} {}: {}; {}", one.code, one.object, one.message, one.remedy);
                Ok(alerts.map(|alert| without_figures(&line(alert))).collect())
            }
            ["load", seconds, "s"] => {
                self.world.probe_for(seconds.parse::<u64>().map_err(|_| "how long?")? * SECOND);
                Ok(Vec::new())
            }
            ["can", plan, ref objects @ ..] => {
                let plans = [("stop", Plan::Stop), ("lose", Plan::Lose), ("remove", Plan::Remove)];
                let (_, plan) = plans.into_iter().find(|(word, _)| *word == plan).ok_or("can what?")?;
                let advice = self.world.can(plan, objects)?;
                let answer = format!("{} {}", if advice.may { "YES." } else { "NO." }, advice.message);
                let findings = advice.findings.iter().map(|finding| format!("{}: {}", finding.title, finding.text));
                Ok([answer].into_iter().chain(findings).collect())
            }
            ["lose", sds] => self.world.try_loss(self.place(self.node(sds)?)?, Extent::Host).map(|()| Vec::new()),
            ["lose", "fault-set", "of", sds] => {
                self.world.try_loss(self.place(self.node(sds)?)?, Extent::FaultSet).map(|()| Vec::new())
            }
            ["stop", extent @ ("host" | "fault-set" | "zone"), "of", sds] => {
                let extent = match extent {
                    "host" => Extent::Host,
                    "zone" => Extent::Zone,
                    _ => Extent::FaultSet,
                };
                let before = self.world.core.marks.count("S3");
                self.world.try_stop(self.place(self.node(sds)?)?, extent)?;
                let was_stopped = self.world.core.marks.count("S3") > before;
                Ok(vec![if was_stopped { "the volumes work without it" } else { "it must not stop" }.to_owned()])
            }
            ["safety"] => Ok(status_lines(&self.world.view().ok_or("nobody leads")?).into_iter().take(1).collect()),
            ["stays-safe", seconds, "s"] => {
                let span = seconds.parse::<u64>().map_err(|_| "how long?")? * SECOND;
                let is_alarm = |world: &World| world.view().is_some_and(|view| view.assessment.safety != Safety::Safe);
                if self.world.run_until(span, is_alarm) {
                    Err(self.world.wrong("it is not SAFE"))
                } else {
                    Ok(Vec::new())
                }
            }
            ["why-slow"] => {
                let found = self.world.why_slow(self.world.core.directory.volumes[0])?;
                let device = found.device.map_or_else(|| "none".to_owned(), |device| self.device_name(device));
                Ok(vec![format!("slowest part: {}; disk: {device}", found.slowest.map_or("none", Part::key))])
            }
            ["open-events"] => {
                let (_, open) = self.world.state().ok_or("nobody leads")?.alert_changes(&[]);
                Ok(open.into_iter().map(|(code, object)| format!("{code} {object}")).collect())
            }
            ["follow-remedies"] => {
                Ok(vec![if self.world.follow_remedies()? { "healed" } else { "data is lost" }.to_owned()])
            }
            ["maintenance", sds] => {
                Ok(self.operate(AdminCommand::MaintainSds { sds: sds.into(), for_s: 7200, protected: false }))
            }
            ["same-host", mdm, sds] => {
                Ok(self.operate(AdminCommand::RenameMdm { mdm: mdm.into(), name: sds.to_owned() }))
            }
            ["volume-space"] => Ok(self.world.volume_figures().into_iter().map(|(_, bytes)| size(bytes)).collect()),
            ["events", code] => {
                let events = self.world.state().ok_or("nobody leads")?.events(&EventFilter::default(), 0);
                Ok(events
                    .into_iter()
                    .filter(|event| event.alert.code == code)
                    .map(|event| event.alert.message)
                    .collect())
            }
            _ => self.gain_command(words),
        }
    }
}

/// Times, and the figures of a scrub, would change with every change of timing.
fn without_figures(line: &str) -> String {
    let mut words: Vec<&str> = line.split(' ').collect();
    for at in 1..words.len() {
        if matches!(words[at..], ["%", "done);", ..] | ["bad", "blocks.", ..]) {
            words[at - 1] = if words[at] == "%" { "(_" } else { "_" };
        } else if matches!(words[at].trim_end_matches([',', '.']), "ms" | "s" | "seconds") {
            words[at - 1] = "_";
        }
    }
    words.join(" ")
}

/// Dates would change with every change of timing.
pub(super) fn without_dates(line: &str) -> String {
    let cut = |piece: &str| match piece.strip_suffix(" UTC") {
        Some(dated) => format!("{}DATE", &dated[..dated.len() - "2027-01-15 08:00".len()]),
        None => piece.to_owned(),
    };
    line.split_inclusive(" UTC").map(cut).collect()
}
