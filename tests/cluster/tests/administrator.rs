//! An administrator at work on a system that lacks something.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use mdm_api::verbs::VERBS;
use serde_json::Value;

fn alerts(system: &System) -> anyhow::Result<Vec<Value>> {
    Ok(serde_json::from_str(&system.scli(&["alert", "list", "--output", "json"])?)?)
}

#[test]
fn a_manager_that_is_gone_is_reported_missed_by_nobody_and_removed() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:64MiB"], ..Options::default() };
    let outcome = with_system(&options, |system| {
        system.wait_healthy(Duration::from_secs(30))?;
        assert_eq!(alerts(system)?, Vec::<Value>::new());
        // Only one manager is named, and it is the one that goes.
        let first = system.variable("ASHLAR_MDM")?.split(',').next().unwrap_or_default().to_owned();
        let session = system.directory().join("own-session.json").display().to_string();
        let own = |arguments: &[&str]| {
            let mut command = system.scli_command(arguments)?;
            shell::run(command.env_remove("ASHLAR_MDM").env("ASHLAR_SESSION", &session))
        };
        let password = system.directory().join("admin-password").display().to_string();
        own(&["login", "--mdm", &first, "--password-file", &password])?;
        system.kill("mdm1")?;
        assert!(own(&["volume", "list"])?.contains("data"));
        // What is wrong is said everywhere.
        let is_missed = || Ok(alerts(system)?.iter().any(|alert| alert["code"] == "mdm_away"));
        shell::wait_until("the manager is missed", Duration::from_secs(20), is_missed)?;
        assert!(system.scli(&["system", "show"])?.contains("mdm1"));
        assert!(system.scli(&["--query_all"])?.contains("mdm1"));
        let status = system.dev(&["status"])?;
        assert!(status.contains("mdm1 is dead") && !status.contains("All healthy"), "{status}");
        own(&["mdm", "remove", "mdm1"])?;
        own(&["mdm", "rename", "mdm2", "--new-name", "second"])?;
        let members = own(&["mdm", "list"])?;
        assert!(members.contains("second") && !members.contains("mdm1"), "{members}");
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn who_did_what_is_known_and_a_logout_also_ends_copies_of_the_session() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:64MiB"], ..Options::default() };
    let outcome = with_system(&options, |system| {
        let (session, copy) = (system.directory().join("own-session.json"), system.directory().join("copy.json"));
        let with = |session: &Path, arguments: &[&str]| {
            let mut command = system.scli_command(arguments)?;
            shell::run(command.env("ASHLAR_SESSION", session))
        };
        let password = system.directory().join("admin-password").display().to_string();
        with(&session, &["login", "--password-file", &password])?;
        with(&session, &["volume", "rename", "data", "--new-name", "mine"])?;
        let lines: Vec<Value> = serde_json::from_str(&with(
            &session,
            &["audit", "list", "--object", "data", "--since", "1h", "-o", "json"],
        )?)?;
        let last = lines.last().context("a line about the volume")?;
        let told =
            ["account", "address", "action", "detail", "result"].map(|key| last[key].as_str().unwrap_or_default());
        assert_eq!((told[0], told[2], told[3], told[4]), ("admin", "rename_volume", "new name mine", "done"));
        assert!(told[1].starts_with("127."), "{last}");
        let table = with(&session, &["audit", "list", "--account", "admin"])?;
        assert!(table.contains("rename_volume") && table.contains(" UTC"), "{table}");

        std::fs::copy(&session, &copy)?;
        with(&copy, &["volume", "list"])?;
        with(&session, &["logout"])?;
        assert!(!session.exists());
        let refused = with(&copy, &["volume", "list"]).unwrap_err().to_string();
        assert!(refused.contains("Invalid session"), "{refused}");
        Ok(())
    });
    outcome.unwrap();
}

/// The figures that a text names.
fn figures(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("ashlar_")).map(str::to_owned).collect()
}

#[test]
fn the_dashboard_and_the_alert_rules_use_figures_that_exist() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/monitoring");
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:64MiB"], ..Options::default() };
    let outcome = with_system(&options, |system| {
        let mut client = Client::connect(&system.nbd("data")?)?;
        client.write(0, &[7; 4096])?;
        client.read(0, &mut [0; 4096])?;
        system.kill("sds2")?;
        let mut shown = BTreeSet::new();
        shell::wait_until("the loss is shown", Duration::from_secs(20), || {
            shown = figures(&system.metrics("mdm1")?);
            Ok(shown.contains("ashlar_mdm_alerts"))
        })?;
        shown.extend(figures(&system.metrics("sds1")?));
        shown.extend(figures(&system.metrics("sdc1")?));
        for name in ["dashboard.json", "alerts.yml"] {
            let used = figures(&read(name));
            assert!(used.len() >= 3 && used.is_subset(&shown), "{name}: {:?}", used.difference(&shown));
        }
        Ok(())
    });
    outcome.unwrap();
}

/// The exit code and the output of `scli`.
fn answer(system: &System, line: &str) -> anyhow::Result<(Option<i32>, String)> {
    let output = system.try_scli(&line.split(' ').collect::<Vec<_>>())?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

/// The output of `scli`, which must succeed.
fn scli(system: &System, line: &str) -> anyhow::Result<String> {
    system.scli(&line.split(' ').collect::<Vec<_>>())
}

/// Waits for alerts with these codes, then mutes all alerts.
fn mute_all(system: &System, codes: &[&str]) -> anyhow::Result<()> {
    shell::wait_until("the alerts are muted", Duration::from_secs(60), || {
        let all = alerts(system)?;
        let unmuted: Vec<&Value> = all.iter().filter(|alert| alert["muted_until_s"].is_null()).collect();
        for code in unmuted.iter().filter_map(|alert| alert["code"].as_str()) {
            // It is refused if the alert has just ended.
            answer(system, &format!("alert mute {code} --for 1h"))?;
        }
        Ok(unmuted.is_empty() && codes.iter().all(|code| all.iter().any(|alert| alert["code"] == *code)))
    })
}

#[test]
fn waiting_outlasts_the_managers_and_no_mute_hides_data_at_risk() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:64MiB"], ..Options::default() };
    let outcome = with_system(&options, |system| {
        system.wait_healthy(Duration::from_secs(30))?;
        system.kill("sds2")?;
        mute_all(system, &["sds_away", "groups_degraded"])?;
        assert!(scli(system, "alert list")?.contains("warning, muted: SDS sds2 (sds_away)"));
        assert_eq!(answer(system, "status")?.0, Some(3));
        let (code, text) = answer(system, "wait healthy --timeout 0s")?;
        assert!(code == Some(3) && text.contains("SDS sds2 (sds_away, muted)") && text.contains("To do:"), "{text}");

        let mut command = system.scli_command(&["wait", "healthy", "--timeout", "3min"])?;
        let mut waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut progress =
            BufReader::new(waiting.stderr.take().context("no standard error")?).lines().map_while(Result::ok);
        assert!(progress.any(|line| line.contains("lack copies")));
        let (leader, managers) = (system.leader()?, system.nodes("mdm")?);
        managers.iter().try_for_each(|name| system.kill(name))?;
        assert!(progress.any(|line| line.contains("The state is unknown")));
        managers.iter().filter(|name| **name != leader).try_for_each(|name| system.start(name))?;
        system.start("sds2")?;
        shell::wait_until("the former leader's alert is muted", Duration::from_secs(60), || {
            Ok(answer(system, &format!("alert mute mdm_away {leader} --for 1h"))?.0 == Some(0))
        })?;
        let output = waiting.wait_with_output()?;
        assert_eq!(String::from_utf8(output.stdout)?, "The system is healthy, except for muted alerts.\n");
        assert!(output.status.success());

        // An upgrade must not restart another manager now, but may go on with a paused rebuild.
        let (code, text) = answer(system, "wait healthy --redundancy-only --timeout 0s -o json")?;
        let problem = serde_json::from_str::<Value>(&text)?["problems"][0]["message"].to_string();
        assert!(code == Some(3) && problem.contains("mdm_away"), "{text}");
        system.start(&leader)?;
        scli(system, "storage-pool set pool1 --rebuild paused")?;
        scli(system, "wait healthy --redundancy-only --timeout 1min")?;
        assert_eq!(answer(system, "wait healthy --timeout 0s")?.0, Some(3));
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn every_list_fits_a_terminal_with_the_longest_names() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:64MiB"], ..Options::default() };
    let outcome = with_system(&options, |system| {
        system.wait_healthy(Duration::from_secs(30))?;
        let long = |noun: &str| format!("{noun:x<31}");
        scli(system, "fault-set add --name rack")?;
        scli(system, &format!("snapshot add data --name {}", long("snapshot")))?;
        for noun in ["mdm", "protection-domain", "fault-set", "storage-pool", "sds", "device", "sdc", "volume"] {
            let all: Value = serde_json::from_str(&scli(system, &format!("{noun} list -o json"))?)?;
            let id = all[0]["id"].as_str().context("no id")?;
            scli(system, &format!("{noun} rename {id} --new-name {}", long(noun)))?;
            let text = scli(system, &format!("{noun} list"))?;
            assert!(text.contains(&format!("{id}  {}", long(noun))), "{text}");
        }
        // It is rightly refused while a busy machine keeps the other server from answering.
        let enter = || scli(system, &format!("sds maintenance {}", long("sds"))).map(|_| true);
        cluster::shell::wait_until("the server is in maintenance mode", Duration::from_secs(30), enter)?;
        let lists = VERBS.iter().filter(|verb| verb.verb == "list").map(|verb| format!("{} list", verb.noun));
        let others = [
            format!("volume where {}", long("volume")),
            format!("device volumes {}", long("device")),
            "top --times 1".to_owned(),
        ];
        for line in lists.chain(others) {
            let text = scli(system, &line)?;
            println!("scli {line}\n{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 100), "scli {line} is too wide");
        }
        let wide = scli(system, "storage-pool list -o wide")?;
        assert!(
            wide.lines().count() == 2 && wide.contains("PLACEMENT GROUPS") && wide.contains(&long("protection-domain")),
            "{wide}"
        );
        Ok(())
    });
    outcome.unwrap();
}
