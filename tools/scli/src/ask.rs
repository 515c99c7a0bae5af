//! The requests of verbs, and their answers as text.

use anyhow::{Context, bail};
use mdm_api::trash::TrashCommand;

use mdm_api::advice::{Advice, Question};
use mdm_api::coding::CodingCommand;
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, Query, QueryAnswer, SystemView};
use mdm_api::control::{Request, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::event::EventFilter;
use mdm_api::ids::{PolicyId, SdcId, StoragePoolId, VolumeId};
use mdm_api::job::JobOrder;
use mdm_api::limits::NAME_BYTES_MAX;
use mdm_api::model::{LIMIT_AS_IT_IS, LOCK_LABEL, Limits};
use mdm_api::nvme::NvmeCommand;
use mdm_api::places::PlacesOf;
use mdm_api::policy::PolicyChange;
use mdm_api::project::outside_project;
use mdm_api::verbs::{AccountChange, Argument, Call, Values, Verb};
use mdm_api::zone::ZoneCommand;
use mdm_view::hosts;
use mdm_view::rows::{self, Row};
use mdm_view::selection::{select, sort};
use serde_json::Value;

use crate::session::{FORMAT_TIMEOUT, QUERY_TIMEOUT, Session, TIMEOUT, read_password};
use crate::{
    answer, copies, erasure, host, maintenance, managers, nvme, receivers, replication, report, sync, understood,
};

/// The answer to a verb.
pub enum Outcome {
    /// Objects to show; `single`: the one that was asked for.
    Rows {
        /// The objects.
        rows: Vec<Row>,
        /// Show one object, not a list.
        single: bool,
    },
    /// A list, and sentences that people get above it.
    HeadedRows {
        /// The sentences.
        heading: String,
        /// The objects.
        rows: Vec<Row>,
    },
    /// Alerts or events.
    Report {
        /// They.
        rows: Vec<Row>,
        /// As text for people, so many columns wide.
        text: fn(&[Row], usize) -> String,
    },
    /// The system, and what is wrong with it.
    System {
        /// Its fields; for programs the alerts too.
        row: Row,
        /// The alerts, for people.
        alerts: Vec<Row>,
    },
    /// A change was made.
    Done {
        /// For people.
        text: String,
        /// For programs.
        fields: Vec<(&'static str, String)>,
    },
    /// An answer to a question, which is also in the exit code.
    Answer {
        /// For people, so many columns wide.
        text: Box<dyn Fn(usize) -> String>,
        /// For programs.
        object: Value,
        /// For scripts.
        exit_code: u8,
    },
    /// Events, also those that are still to come.
    Follow(EventFilter),
}

/// Carries a verb out.
pub async fn perform(session: &Session, verb: &Verb, values: &Values) -> anyhow::Result<Outcome> {
    let values = with_container_names(session, verb, values).await?;
    match (verb.make)(&values)? {
        Call::Change(command) => {
            if let ("nvme-host", AdminCommand::RenameSdc { sdc, .. } | AdminCommand::RemoveSdc { sdc }) =
                (verb.noun, &command)
            {
                // The managers would take a data client too.
                find(rows::rows(&view_for(session, verb).await?, verb.noun), verb, sdc)?;
            }
            change(session, verb, command).await
        }
        Call::Account(account) => change(session, verb, with_password(account)?).await,
        Call::AddHostWithSecret(add) => nvme::add_host_with_secret(session, add).await,
        Call::SetHostSecrets { host, file, target_file, force } => {
            let (of_host, of_targets) =
                (Some(nvme::read_secret(&file)?), target_file.as_deref().map(nvme::read_secret).transpose()?);
            change(session, verb, AdminCommand::Nvme(NvmeCommand::SetHostSecrets { host, of_host, of_targets, force }))
                .await
        }
        Call::WithAuthority { command, file } => {
            change(session, verb, AdminCommand::Replication(replication::with_authority(command, &file)?)).await
        }
        Call::PrintAuthority => replication::authority(&view_for(session, verb).await?),
        Call::MaintainHost(host, change) => maintenance::run(session, &host, change).await,
        Call::MayStopHost(host) => {
            let question = hosts::find(&view_for(session, verb).await?, &host)?.stop_question();
            Ok(answer::advice(advice(session, question).await?))
        }
        Call::List if verb.noun == "protection" => {
            let QueryAnswer::Protection(known) = query(session, Query::Protection).await? else {
                bail!("unexpected answer")
            };
            let view = system_view(session).await?;
            let rows = select(&view, verb.noun, &values, mdm_view::jobs::protection(&view, &known))?;
            Ok(Outcome::Rows { rows, single: false })
        }
        Call::List if verb.noun == "user" => {
            let QueryAnswer::Users(users) = query(session, Query::Users).await? else { bail!("unexpected answer") };
            let mut rows = rows::users(&users);
            values.text_opt("sort").map_or(Ok(()), |column| sort(&mut rows, &column))?;
            Ok(Outcome::Rows { rows, single: false })
        }
        Call::List if verb.noun == "join-token" => {
            let QueryAnswer::JoinTokens(tokens) = query(session, Query::JoinTokens).await? else {
                bail!("unexpected answer")
            };
            Ok(Outcome::Rows { rows: rows::join_tokens(&tokens), single: false })
        }
        Call::List => {
            let view = view_for(session, verb).await?;
            Ok(match verb.noun {
                "alert" => Outcome::Report {
                    rows: select(&view, "alert", &values, rows::alerts(&view))?,
                    text: report::alerts,
                },
                "system" => Outcome::System { row: rows::system(&view), alerts: rows::alerts(&view) },
                noun => Outcome::Rows { rows: select(&view, noun, &values, rows::rows(&view, noun))?, single: false },
            })
        }
        Call::Show(object) => {
            let view = view_for(session, verb).await?;
            let row = match verb.noun {
                "host" => hosts::find(&view, &object)?.details(&view),
                noun => find(rows::rows(&view, noun), verb, &object)?,
            };
            Ok(Outcome::Rows { rows: vec![row], single: true })
        }
        Call::Audit(filter) => match query(session, Query::Audit(filter)).await? {
            QueryAnswer::Audit(lines) => Ok(Outcome::Rows { rows: rows::audit(&lines), single: false }),
            _ => bail!("unexpected answer"),
        },
        Call::TestReceivers => receivers::test(session).await,
        Call::Events { filter, follow: true } => Ok(Outcome::Follow(filter)),
        Call::Events { filter, follow: false } => match query(session, Query::Events(filter)).await? {
            QueryAnswer::Events(events) => Ok(Outcome::Report { rows: rows::events(&events), text: report::events }),
            _ => bail!("unexpected answer"),
        },
        Call::May(question) => Ok(answer::advice(advice(session, question).await?)),
        Call::Places(of) => {
            let is_of_volume = matches!(of, PlacesOf::Volume(_));
            let QueryAnswer::Places(places) = query(session, Query::Places(of)).await? else {
                bail!("unexpected answer")
            };
            let view = system_view(session).await?;
            let (rows, asked) = (rows::places(&view, &places), places.first().filter(|_| is_of_volume));
            let volume = asked.and_then(|place| view.volumes.iter().find(|volume| volume.id == place.volume));
            Ok(match volume.and_then(|volume| rows::locality(&view, volume)) {
                Some(heading) => Outcome::HeadedRows { heading, rows },
                None => Outcome::Rows { rows, single: false },
            })
        }
        Call::WhySlow(volume) => match query(session, Query::WhySlow(volume)).await? {
            QueryAnswer::WhySlow(found) => Ok(answer::why_slow(found)),
            _ => bail!("unexpected answer"),
        },
        Call::Status => {
            let view = reported_view(session).await?;
            if view.scope.is_some() {
                return Ok(answer::status(&view, &[]));
            }
            match query(session, Query::Events(EventFilter::default())).await? {
                QueryAnswer::Events(events) => Ok(answer::status(&view, &events)),
                _ => bail!("unexpected answer"),
            }
        }
        Call::JoinToken(order) => match session.ask(Request::NewJoinToken(order), TIMEOUT).await? {
            Response::JoinToken { token } => Ok(Outcome::Done { text: token.clone(), fields: vec![("token", token)] }),
            _ => bail!("unexpected answer"),
        },
    }
}

/// The values with ids in place of names by which only Docker or Kubernetes knows volumes.
pub async fn with_container_names(session: &Session, verb: &Verb, values: &Values) -> anyhow::Result<Values> {
    let names_volume = |argument: &Argument| match verb.noun {
        "volume" | "snapshot" => ["object", "volume", "snapshot"].contains(&argument.name),
        _ => ["volume", "job"].contains(&argument.name) && ["policy", "job", "replication"].contains(&verb.noun),
    };
    // The plugin gives volumes of such names another one in the system.
    let is_docker =
        |name: &str| name.len() > NAME_BYTES_MAX || name.starts_with("docker-") || name.parse::<VolumeId>().is_ok();
    let (mut known, mut view) = (Values::default(), None);
    for argument in verb.arguments {
        for value in values.texts(argument.name) {
            if !names_volume(argument) || !(is_docker(&value) || value.contains('/')) {
                known.set(argument.name, value);
                continue;
            }
            if view.is_none() {
                view = Some(system_view(session).await?);
            }
            let view = view.as_ref().context("there is no view of the system")?;
            let is_own_name = view.volumes.iter().any(|volume| volume.name == value || volume.id.to_string() == value);
            let volume = host::find_in_docker(view, &value)?
                .or_else(|| host::find_in_csi(view, &value).filter(|_| !is_own_name));
            known.set(argument.name, volume.map_or(value, |volume| volume.id.to_string()));
        }
    }
    Ok(known)
}

/// Everything there is to see.
pub async fn system_view(session: &Session) -> anyhow::Result<SystemView> {
    match query(session, Query::System).await? {
        QueryAnswer::System(view) => Ok(*view),
        _ => bail!("unexpected answer"),
    }
}

/// The same after a leader that has just started has heard the data servers, or has begun to miss them.
pub async fn reported_view(session: &Session) -> anyhow::Result<SystemView> {
    /// A leader misses a report after 2 s. The limit matters only if leaders keep starting.
    const WAIT: std::time::Duration = std::time::Duration::from_secs(5);
    let end = tokio::time::Instant::now() + WAIT;
    loop {
        let view = system_view(session).await?;
        if !view.assessment.is_provisional || tokio::time::Instant::now() >= end {
            return Ok(view);
        }
        tokio::time::sleep(WAIT / 50).await;
    }
}

/// The view, unless the account's project hides what the verb is about. An empty list would say that there is nothing.
async fn view_for(session: &Session, verb: &Verb) -> anyhow::Result<SystemView> {
    let question = if rows::needs_volumes(verb.noun) { Query::System } else { Query::WITHOUT_VOLUMES };
    let view = query(session, question).await?.into_view().context("unexpected answer")?;
    match &view.scope {
        Some(project) if !verb.is_for(verb.role, true) => Err(outside_project(project).into()),
        _ => Ok(view),
    }
}

/// Asks whether something is safe.
pub async fn advice(session: &Session, question: Question) -> anyhow::Result<Advice> {
    match query(session, Query::May(question)).await? {
        QueryAnswer::May(advice) => Ok(advice),
        _ => bail!("unexpected answer"),
    }
}

/// Asks a question.
pub async fn query(session: &Session, query: Query) -> anyhow::Result<QueryAnswer> {
    match session.ask(Request::Query(query), QUERY_TIMEOUT).await? {
        Response::Query(answer) => Ok(answer),
        other => bail!("unexpected answer: {other:?}"),
    }
}

/// Makes a change. Some take long, so it first checks that a majority of managers responds: a mistyped address then fails quickly.
pub async fn command(session: &Session, mut command: AdminCommand) -> anyhow::Result<CommandAnswer> {
    managers::demand_majority(session).await?;
    copies::decide_for_old_leader(session, &mut command).await?;
    let timeout = match command {
        AdminCommand::AddDevice { .. }
        | AdminCommand::EraseAndAddDevice { .. }
        | AdminCommand::ReplaceDevice { .. }
        | AdminCommand::EraseAndReplaceDevice { .. }
        | AdminCommand::Replication(_) => FORMAT_TIMEOUT,
        _ => TIMEOUT,
    };
    if let AdminCommand::AddSnapshots { snapshots, .. } = &command {
        sync::write_out(session, snapshots.iter().map(|snapshot| &snapshot.volume)).await?;
    }
    if let AdminCommand::StartJob { order: JobOrder::Backup { volume, .. }, .. } = &command {
        sync::write_out(session, [volume]).await?;
    }
    if let AdminCommand::StartJob { order: JobOrder::BackupSet { volumes, .. }, .. } = &command {
        sync::write_out(session, volumes).await?;
    }
    let id = mdm_net::clock::random()?;
    let request = Request::Admin { request_id: u128::from_le_bytes(id), command };
    match session.ask(request, timeout).await? {
        Response::Command(answer) => Ok(answer),
        other => bail!("unexpected answer: {other:?}"),
    }
}

async fn change(session: &Session, verb: &Verb, change: AdminCommand) -> anyhow::Result<Outcome> {
    if let AdminCommand::Replication(asked) = change {
        return replication::change(session, verb, asked).await;
    }
    if let AdminCommand::Trash(TrashCommand::Put { volume }) = change {
        return crate::trash::put(session, volume).await;
    }
    let done = format!("{} {}: done.", verb.noun, verb.verb);
    let holds = match &change {
        AdminCommand::MapVolume { limits, .. } | AdminCommand::SetMappingLimits { limits, .. } => {
            limits_in_words(*limits)
        }
        AdminCommand::SetMappingAccess { access, .. } | AdminCommand::SetAccessLimit { access, .. } => {
            rows::access(*access).to_owned()
        }
        _ => String::new(),
    };
    // As they were named: ids say nothing to people.
    let (named, other) = match &change {
        AdminCommand::MapVolume { volume, sdc, .. }
        | AdminCommand::SetMappingLimits { volume, sdc, .. }
        | AdminCommand::SetMappingAccess { volume, sdc, .. } => (volume.0.clone(), sdc.0.clone()),
        AdminCommand::UnmapVolume { volume, sdc } => {
            (volume.0.clone(), sdc.as_ref().map_or_else(String::new, |sdc| sdc.0.clone()))
        }
        AdminCommand::SetAccessLimit { volume, .. } => (volume.0.clone(), String::new()),
        AdminCommand::MaintainSds { sds: own, .. } | AdminCommand::Zone(ZoneCommand::Maintain { zone: own, .. }) => {
            (own.0.clone(), String::new())
        }
        _ => Default::default(),
    };
    let is_limit = matches!(&change, AdminCommand::SetAccessLimit { .. });
    let is_emptied = matches!(
        &change,
        AdminCommand::RemoveDevice { force: false, .. } | AdminCommand::RemoveSds { force: false, .. }
    );
    let (leaving, old_disk) = (erasure::Leaving::before(session, &change).await?, erasure::of_replacement(&change));
    let disks = |id| leaving.as_ref().map(|leaving| leaving.words(id)).unwrap_or_default();
    let is_queued = matches!(&change, AdminCommand::ChangePolicy { change: PolicyChange::Run, .. });
    let is_scheduled = verb.noun == "policy" && ["add", "set"].contains(&verb.verb);
    let is_locked = matches!(&change, AdminCommand::AddSnapshots { snapshots, .. }
        if snapshots.iter().any(|snapshot| snapshot.labels.contains_key(LOCK_LABEL)));
    let is_compared = matches!(&change, AdminCommand::VerifyStoragePool { .. });
    let is_estimate = matches!(&change, AdminCommand::EstimateCompression { .. });
    let estimated_scheme = match &change {
        AdminCommand::Coding(CodingCommand::Estimate { scheme, .. }) => Some(*scheme),
        _ => None,
    };
    let is_coding = matches!(&change, AdminCommand::Coding(CodingCommand::Set { .. }));
    let is_as_it_is = |limits: &Limits| [limits.iops, limits.bandwidth_bytes_per_s].contains(&LIMIT_AS_IT_IS);
    let keeps_some = matches!(&change, AdminCommand::SetMappingLimits { limits, .. } if is_as_it_is(limits));
    Ok(match command(session, change).await? {
        CommandAnswer::Done => Outcome::Done { text: done, fields: vec![] },
        CommandAnswer::Object { id: volume } | CommandAnswer::Unmapping { volume: VolumeId(volume), .. }
            if is_limit =>
        {
            let volume = VolumeId(volume).to_string();
            Outcome::Done { text: format!("volume {named} is {holds}."), fields: vec![("id", volume)] }
        }
        CommandAnswer::Object { id } if is_emptied => {
            let (disks, id) = (disks(id), format!("{id:016x}"));
            let (noun, verb) = (verb.noun, verb.verb);
            let text = format!(
                "{noun} {verb}: started, id {id}. Its data is moved first (`scli status` shows the progress); the removal is complete when `scli {noun} list` no longer shows it. If it is down, it stays until its copies are rebuilt, and can return meanwhile.{disks}"
            );
            Outcome::Done { text, fields: vec![("id", id)] }
        }
        CommandAnswer::Object { id } if is_estimate || estimated_scheme.is_some() => match estimated_scheme {
            Some(scheme) => crate::estimate::wait_for_coding(session, StoragePoolId(id), scheme).await?,
            None => crate::estimate::wait(session, StoragePoolId(id)).await?,
        },
        CommandAnswer::Object { id } if verb.verb == "set-coding" => Outcome::Done {
            text: format!(
                "{done} It applies to all its snapshots and clones too. Their data follows in the background."
            ),
            fields: vec![("id", format!("{id:016x}"))],
        },
        CommandAnswer::Object { id } if is_coding => {
            let more = understood::coding(session, StoragePoolId(id)).await;
            let id = format!("{id:016x}");
            Outcome::Done { text: format!("storage-pool set: done, id {id}.{more}"), fields: vec![("id", id)] }
        }
        CommandAnswer::Object { id } if is_compared => Outcome::Done {
            text: "storage-pool verify: started. `scli status` shows when it is done, and the result.".to_owned(),
            fields: vec![("id", format!("{id:016x}"))],
        },
        CommandAnswer::Object { id } if verb.noun == "sdt" && ["set", "remove-ip", "remove"].contains(&verb.verb) => {
            Outcome::Done {
                text: format!(
                    "{done} On each of its hosts, run `nvme connect-all` again, and `nvme disconnect` for paths to its old addresses."
                ),
                fields: vec![("id", format!("{id:016x}"))],
            }
        }
        CommandAnswer::Object { id } if verb.noun == "share" => Outcome::Done {
            text: "share hand-over: started. `scli share list` shows the new owner.".to_owned(),
            fields: vec![("id", format!("{id:016x}"))],
        },
        CommandAnswer::Object { id } if is_queued => Outcome::Done {
            text: "policy run: started. `scli policy list` shows its state.".to_owned(),
            fields: vec![("id", format!("{id:016x}"))],
        },
        CommandAnswer::Object { id } => {
            let more = if is_scheduled { understood::policy(session, PolicyId(id)).await } else { disks(id) };
            let id = format!("{id:016x}");
            Outcome::Done {
                text: format!("{} {}: done, id {id}.{more}", verb.noun, verb.verb),
                fields: vec![("id", id)],
            }
        }
        CommandAnswer::Volume { id, size_bytes } => Outcome::Done {
            text: format!("volume {}: done, id {id}, {}.", verb.verb, rows::size(size_bytes)),
            fields: vec![("id", id.to_string()), ("size_bytes", size_bytes.to_string())],
        },
        CommandAnswer::DeviceRecorded { id, .. } if let Some(old_disk) = old_disk => Outcome::Done {
            text: format!(
                "device replace: the new disk is in use, id {id}. Data is being moved off the old device; its removal is \
                 complete when `scli device list` no longer shows it.{old_disk}"
            ),
            fields: vec![("id", id.to_string())],
        },
        CommandAnswer::DeviceRecorded { id, .. } => Outcome::Done {
            text: format!("device {}: done, id {id}.", verb.verb),
            fields: vec![("id", id.to_string())],
        },
        CommandAnswer::Mapping { volume, sdc, fence_revision, .. } => {
            let holds = if keeps_some { limits_of(session, volume, sdc).await.unwrap_or(holds) } else { holds };
            let mut fields = vec![("volume", volume.to_string()), ("sdc", sdc.to_string())];
            let text = match nvme::device_at(session, volume, sdc, fence_revision).await {
                Some(device) => {
                    fields.push(("device", device.clone()));
                    format!("volume {named} is mapped to NVMe host {other}, {holds}.\nOn Linux it is {device}")
                }
                None => format!("volume {named} is mapped to client {other}, {holds}."),
            };
            Outcome::Done { text, fields }
        }
        CommandAnswer::Unmapping { volume, sdcs, .. } => {
            let clients = if other.is_empty() { clients_in_words(session, &sdcs).await } else { other };
            let sdcs: Vec<String> = sdcs.iter().map(ToString::to_string).collect();
            Outcome::Done {
                text: format!("volume {named} is unmapped from {clients}, which can no longer write to it."),
                fields: vec![("volume", volume.to_string()), ("sdcs", sdcs.join(","))],
            }
        }
        CommandAnswer::Snapshots { volumes, .. } => {
            let ids: Vec<String> = volumes.iter().map(ToString::to_string).collect();
            let mut text = format!("{} {}: done, id {}.", verb.noun, verb.verb, ids.join(", "));
            if let Some(first) = volumes.first().filter(|_| is_locked) {
                text += &understood::lock(session, *first).await;
            }
            Outcome::Done { text, fields: vec![("id", ids.join(","))] }
        }
        CommandAnswer::InMaintenance { sds, until_s } => Outcome::Done {
            text: format!("SDS {named} can be stopped now. Maintenance mode ends at {}.", rows::date(until_s))
                + &copies::maintenance_warning(session, &[sds]).await,
            fields: vec![("id", sds.to_string()), ("until_s", until_s.to_string())],
        },
        CommandAnswer::ZoneInMaintenance { servers, until_s } => Outcome::Done {
            text: format!("Zone {named} can be stopped now. Maintenance mode ends at {}.", rows::date(until_s))
                + &copies::maintenance_warning(session, &servers).await,
            fields: vec![("until_s", until_s.to_string())],
        },
        other => bail!("unexpected answer: {other:?}"),
    })
}

/// Names of clients; ids of those without one, or if nobody can say.
async fn clients_in_words(session: &Session, sdcs: &[SdcId]) -> String {
    let view = system_view(session).await.ok();
    let known = |id: &SdcId| view.as_ref()?.sdcs.iter().find(|client| client.sdc.id == *id)?.sdc.name.clone();
    let names: Vec<String> = sdcs.iter().map(|id| known(id).unwrap_or_else(|| id.to_string())).collect();
    names.join(", ")
}

/// The limits of a mapping of which only one was given.
async fn limits_of(session: &Session, volume: VolumeId, sdc: SdcId) -> anyhow::Result<String> {
    let view = system_view(session).await?;
    let mapping = view.mappings.iter().find(|mapping| (mapping.volume, mapping.sdc) == (volume, sdc));
    Ok(mapping.map_or_else(String::new, |mapping| limits_in_words(mapping.limits)))
}

/// What holds from now on.
fn limits_in_words(limits: Limits) -> String {
    if limits == Limits::default() {
        return "without limits".to_owned();
    }
    let open = |what: &str, value: u64| match value {
        0 => Some(format!("{what} without limit")),
        LIMIT_AS_IT_IS => Some(format!("{what} as before")),
        _ => None,
    };
    let iops = format!("at most {} IOPS", limits.iops);
    let bandwidth = format!("at most {} per second", rows::size(limits.bandwidth_bytes_per_s));
    match (open("IOPS", limits.iops), open("bandwidth", limits.bandwidth_bytes_per_s)) {
        (None, None) => format!("{iops} and {bandwidth}"),
        (None, Some(open)) => format!("{iops}, {open}"),
        (Some(open), None) => format!("{bandwidth}, {open}"),
        (Some(requests), Some(bandwidth)) => format!("{requests}, {bandwidth}"),
    }
}

/// True if a text means the object with this id, as metadata managers read it: `1E6A...` and `0x1e6a...` too.
fn is_id(id: &str, text: &str) -> bool {
    text.strip_prefix("0x").unwrap_or(text).eq_ignore_ascii_case(id)
}

/// True if a text is the name or the id of an object.
pub fn means(text: &str, name: &str, id: impl ToString) -> bool {
    name == text || is_id(&id.to_string(), text)
}

/// The row that an id or a name means. Another letter case is understood where no name is written like that.
fn find(rows: Vec<Row>, verb: &Verb, object: &ObjectRef) -> anyhow::Result<Row> {
    type Means = fn(&str, &str) -> bool;
    let ways: [(&str, Means); 5] = [
        ("id", is_id),
        ("name", |name, text| name == text),
        ("name", str::eq_ignore_ascii_case),
        ("guid", str::eq_ignore_ascii_case),
        ("nqn", |nqn, text| nqn == text),
    ];
    for (key, means) in ways {
        let matches = |row: &&Row| row.text(key).is_some_and(|known| means(known, &object.0));
        let found: Vec<&Row> = rows.iter().filter(matches).collect();
        match found.as_slice() {
            [] => {}
            [one] => return Ok((*one).clone()),
            several => {
                let ids: Vec<&str> = several.iter().filter_map(|row| row.text("id")).collect();
                let message = format!("{} {}s are called '{}'", several.len(), verb.noun, object.0);
                let remedy = format!("use one of these ids: {}", ids.join(", "));
                return Err(CommandError::new(ErrorCode::InvalidArgument, message, remedy).into());
            }
        }
    }
    let code = verb.errors.first().copied().unwrap_or(ErrorCode::NotFound);
    let remedy = format!("see 'scli {} list'", verb.noun);
    Err(CommandError::new(code, format!("there is no {} '{}'", verb.noun, object.0), remedy).into())
}

fn with_password(account: AccountChange) -> anyhow::Result<AdminCommand> {
    let password = match std::env::var("ASHLAR_NEW_PASSWORD") {
        Ok(password) => password,
        Err(_) => read_password("New password: ")?,
    };
    mdm_api::password::check(&password)?;
    Ok(account.command(daemon::password::hash(&password)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn device(id: &str, name: &str) -> Row {
        Row(vec![("id", json!(id)), ("name", json!(name))])
    }

    #[test]
    fn a_name_that_several_have_is_refused_and_their_ids_are_named() {
        let rows = vec![device("01", "device1"), device("02", "device1"), device("03", "device3")];
        let verb = mdm_api::verbs::find("device", "show").unwrap();
        let found = |name: &str| find(rows.clone(), verb, &ObjectRef::from(name));
        assert_eq!(found("device3").unwrap().text("id"), Some("03"));
        assert_eq!(found("02").unwrap().text("id"), Some("02"));
        assert_eq!(found("0x02").unwrap().text("id"), Some("02"));
        assert_eq!(found("DEVICE3").unwrap().text("id"), Some("03"));
        let refused = found("device1").unwrap_err().to_string();
        assert!(refused.contains("01, 02"), "{refused}");
        assert!(found("device2").unwrap_err().to_string().contains("there is no device"));
    }

    #[test]
    fn a_name_stays_clear_when_others_have_it_in_another_letter_case() {
        let rows = vec![device("01", "demo"), device("02", "Demo")];
        let verb = mdm_api::verbs::find("device", "show").unwrap();
        for (name, id) in [("demo", "01"), ("Demo", "02")] {
            assert_eq!(find(rows.clone(), verb, &ObjectRef::from(name)).unwrap().text("id"), Some(id));
        }
        assert!(find(rows, verb, &ObjectRef::from("DEMO")).is_err());
    }

    #[test]
    fn an_answer_says_which_limits_hold() {
        let words = |iops, bandwidth_bytes_per_s| limits_in_words(Limits { iops, bandwidth_bytes_per_s });
        assert_eq!(words(0, 0), "without limits");
        assert_eq!(words(100, 0), "at most 100 IOPS, bandwidth without limit");
        assert_eq!(words(0, 10 << 20), "at most 10 MiB per second, IOPS without limit");
        assert_eq!(words(5, 1 << 10), "at most 5 IOPS and at most 1 KiB per second");
        assert_eq!(words(100, LIMIT_AS_IT_IS), "at most 100 IOPS, bandwidth as before");
        assert_eq!(words(LIMIT_AS_IT_IS, 10 << 20), "at most 10 MiB per second, IOPS as before");
        assert_eq!(words(LIMIT_AS_IT_IS, 0), "IOPS as before, bandwidth without limit");
    }
}
