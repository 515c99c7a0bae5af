//! Accounts that are limited to a project, through `scli`, every route of the REST API, and the console.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use mdm_api::verbs::{VERBS, nouns};
use serde_json::{Value, json};

const PASSWORD: &str = "a long password";
/// Everything of the other project has this in its name.
const SECRET: &str = "classified";
const NO_ID: &str = "7777777777777777";

fn admin(system: &System, line: &str) -> anyhow::Result<Value> {
    let mut command = system.scli_command(&Vec::from_iter(["-o", "json"].into_iter().chain(line.split(' '))))?;
    Ok(serde_json::from_str(&shell::run(command.env("ASHLAR_NEW_PASSWORD", PASSWORD))?)?)
}

/// A user of the gateway.
struct Caller<'a> {
    system: &'a System,
    origin: String,
    token: String,
}

impl<'a> Caller<'a> {
    fn log_in(system: &'a System, user: &str) -> anyhow::Result<Self> {
        let config = std::fs::read_to_string(system.directory().join("mdm1.toml"))?;
        let address = config.lines().find_map(|line| line.strip_prefix("gateway_listen = ")).context("no gateway")?;
        let mut caller =
            Self { system, origin: format!("https://{}", address.trim_matches('"')), token: String::new() };
        let (_, login) = caller.ask("/rest/auth/login", Some(&json!({ "username": user, "password": PASSWORD })))?;
        serde_json::from_str::<Value>(&login)?["access_token"].as_str().context(login)?.clone_into(&mut caller.token);
        Ok(caller)
    }

    /// The status and the body.
    fn ask(&self, path: &str, body: Option<&Value>) -> anyhow::Result<(u16, String)> {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--cacert",
            self.system.variable("ASHLAR_CA")?,
            "--write-out",
            "\n%{http_code}",
        ]);
        curl.args(["--user", &format!(":{}", self.token), "--cookie", &format!("ashlar-session={}", self.token)]);
        curl.args(body.iter().flat_map(|body| ["--data".to_owned(), body.to_string()]));
        let answer = shell::run(curl.arg(format!("{}{path}", self.origin)))?;
        let (body, status) = answer.trim_end().rsplit_once('\n').unwrap_or(("", answer.trim()));
        Ok((status.parse()?, body.to_owned()))
    }

    /// `scli` as the user `web`: what it printed, and whether it succeeded.
    fn scli(&self, line: &str) -> anyhow::Result<(String, bool)> {
        let mut command = self.system.scli_command(&Vec::from_iter(line.split(' ')))?;
        let output = shell::output(command.env("ASHLAR_SESSION", self.system.directory().join("web.json")))?;
        Ok((String::from_utf8([output.stdout, output.stderr].concat())?, output.status.success()))
    }
}

/// A value for every field that an action may read. `id` is meant wherever an object is named.
fn body(id: &str, client: &str) -> Value {
    json!({
        "name": "new", "newName": "new", "sizeInGB": "1", "sdcId": client, "iopsLimit": "50", "accessMode": "ReadOnly",
        "accessModeLimit": "ReadOnly", "removeMode": "WHOLE_VTREE", "useRmcache": "true", "id": id, "ids": [id], "srcVolumeId": id,
        "sourceVolumeId": id, "snapGroupId": id, "volumeId": id, "destSPId": id, "snapshotDefs": [{ "volumeId": id }],
        "retentionPeriodInMin": "5", "properties": ["numOfVolumes", "volumeIds", "vtreeIds"], "password": PASSWORD, "userRole": "Monitor",
    })
}

/// Every route answers as if the objects of the other project did not exist.
fn try_rest(web: &Caller<'_>, other: &Caller<'_>, ids: &[String], client: &str) -> anyhow::Result<()> {
    let described: Value = serde_json::from_str(&web.ask("/api/openapi.json", None)?.1)?;
    let mut routes: Vec<(String, bool)> = Vec::new();
    for (path, methods) in described["paths"].as_object().context("no paths")? {
        routes.extend(methods.as_object().context("no methods")?.keys().map(|method| (path.clone(), method == "post")));
    }
    for (kind, action) in ["Volume", "VTree"]
        .into_iter()
        .flat_map(|kind| ["queryBySelectedIds", "querySelectedStatistics"].map(|action| (kind, action)))
    {
        routes.push((format!("/api/types/{kind}/instances/action/{action}"), true));
    }
    ensure!(routes.len() > 100, "only {} routes", routes.len());
    let system = admin(web.system, "system show")?["id"].as_str().context("no id")?.to_owned();
    for (route, is_post) in routes {
        let route =
            route.replace("System::{id}", &format!("System::{system}")).replace("Sdc::{id}", &format!("Sdc::{client}"));
        let is_about_volumes = ["Volume", "VTree", "napshot"].iter().any(|word| route.contains(word));
        for id in &ids[..if is_about_volumes { ids.len() } else { 1 }] {
            // The gateway's cache then has the other project's view.
            other.ask("/api/types/Volume/instances", None)?;
            let ask = |id: &str| web.ask(&route.replace("{id}", id), is_post.then(|| body(id, client)).as_ref());
            let ((status, text), absent) = (ask(id)?, ask(NO_ID)?);
            let text = text.replace(id, if route.contains("{id}") || is_post { NO_ID } else { id });
            ensure!(!text.contains(SECRET) && !ids.iter().any(|id| text.contains(id)), "{route} reveals: {text}");
            ensure!(
                status == absent.0 && (status == 200 || text == absent.1),
                "{route}: {text}, but for no object {absent:?}"
            );
        }
    }
    for path in
        ["/api/types/Volume/instances/getByName::classified", "/api/types/Volume/instances/getByName::classified-1"]
    {
        ensure!(other.ask(path, None)?.0 == 200 && web.ask(path, None)?.0 != 200, "{path}");
    }
    Ok(())
}

fn try_console(web: &Caller<'_>, other: &Caller<'_>, ids: &[String], client: &str) -> anyhow::Result<()> {
    let mut pages = ["", "/storage", "/activity", "/settings", "/search?name=ecre"].map(str::to_owned).to_vec();
    pages.extend(nouns().into_iter().map(|(noun, _)| format!("/list/{noun}")));
    pages.extend(VERBS.iter().map(|verb| format!("/do/{}/{}", verb.noun, verb.verb)));
    pages.extend(ids.iter().flat_map(|id| ["volume", "project", "job"].map(|noun| format!("/show/{noun}/{id}"))));
    pages.push(format!("/show/sdc/{client}"));
    for page in pages {
        let (status, text) = web.ask(&format!("/console{page}"), None)?;
        ensure!([200, 403, 404].contains(&status) && !text.contains(SECRET), "{page}: {status} {text}");
    }
    ensure!(other.ask("/console/list/volume", None)?.1.contains(SECRET), "its own project sees it");
    ensure!(web.ask("/console", None)?.1.contains("of 64 MiB"), "the overview shows the quota");
    Ok(())
}

#[test]
fn an_account_of_another_project_learns_and_changes_nothing() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["classified:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        for line in [
            "project add --name classified",
            "project add --name web --max-size 64MiB",
            "user add --name classified --role configure --project classified",
            "user add --name web --role configure --project web",
            "snapshot add classified",
            "volume set-project classified --project classified",
            "policy add --name daily --every 366d --keep 2 --volume classified",
        ] {
            admin(system, line)?;
        }
        Client::connect(&system.nbd("classified")?)?.write(0, &[7; 4096])?;
        let (web, other) = (Caller::log_in(system, "web")?, Caller::log_in(system, SECRET)?);
        let text = |object: &Value, key: &str| object[key].as_str().unwrap_or_default().to_owned();
        let volumes = || -> anyhow::Result<Value> {
            Ok(serde_json::from_str(&other.ask("/api/types/Volume/instances", None)?.1)?)
        };
        let before = volumes()?;
        let ids = [text(&before[0], "id"), text(&before[1], "id"), text(&before[0], "vtreeId")];
        let client = text(&admin(system, "sdc list")?[0], "id");

        let password = system.directory().join("web-password");
        std::fs::write(&password, PASSWORD)?;
        let login = web.scli(&format!("login --username web --password-file {}", password.display()))?;
        ensure!(login.1, "{login:?}");
        ensure!(
            web.scli("volume add --name shop --size 48MiB")?.1
                && web.scli(&format!("volume map shop --sdc {client}"))?.1
        );
        let (refusal, is_done) = web.scli("snapshot add shop")?;
        ensure!(!is_done && refusal.contains("quota of project 'web'"), "{refusal}");
        let lists = nouns().into_iter().map(|(noun, _)| format!("-o json {noun} list"));
        for line in lists.chain(["status", "system show", "--query_all", "--query_all_volumes"].map(str::to_owned)) {
            let (text, _) = web.scli(&line)?;
            ensure!(!text.contains(SECRET) && !ids.iter().any(|id| text.contains(id)), "{line}: {text}");
        }
        ensure!(web.scli("audit list")?.0.contains("add_volume") && !web.scli("alert list")?.1);

        try_rest(&web, &other, &ids, &client)?;
        try_console(&web, &other, &ids, &client)?;
        ensure!(volumes()? == before, "the other project has changed: {}", volumes()?);
        let lines = admin(system, "audit list --account web")?;
        let done = lines.as_array().context("no list")?.iter().filter(|line| line["result"] == "done");
        let done = Vec::from_iter(done.map(|line| text(line, "action")));
        ensure!(done == ["add_volume", "map_volume"], "it has done {done:?}");

        // A label of one project does not redirect the administrator's commands.
        let long = "a-name-in-docker-that-is-too-long-for-the-system";
        admin(system, &format!("volume label classified --key docker.name --value {long}"))?;
        ensure!(web.scli(&format!("volume label shop --key docker.name --value {long}"))?.1);
        ensure!(admin(system, &format!("volume resize {long} --size 56MiB")).is_err());
        ["sds1", "sds2"].into_iter().try_for_each(|server| system.kill(server))?;
        shell::wait_until("`top` shows the outage", Duration::from_secs(120), || {
            Ok(web.scli("top --times 1")?.0.contains("unavailable"))
        })?;
        Ok(())
    })
    .unwrap();
}
