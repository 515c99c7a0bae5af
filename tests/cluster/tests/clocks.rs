//! Clocks of hosts are set ahead and back by months while everything runs, and then right again.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use cluster::clocks::Clocks;
use cluster::gaps::Writer;
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use harness::{checks_speed, time_limit};
use serde_json::Value;

const MANAGERS: [&str; 3] = ["mdm1", "mdm2", "mdm3"];
const DAY_S: i64 = 24 * 3600;
const TIMEOUT: Duration = Duration::from_secs(60);

/// An administrator on the host of the data client, by whose clock `scli` goes.
struct Administrator<'a> {
    system: &'a System,
    clocks: &'a Clocks<'a>,
}

impl Administrator<'_> {
    fn scli(&self, arguments: &[&str]) -> anyhow::Result<String> {
        shell::run(self.clocks.on("sdc1", &mut self.system.scli_command(arguments)?))
    }

    fn rows(&self, arguments: &[&str]) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.scli(&[&["--output", "json"], arguments].concat())?)?)
    }

    fn log_in(&self) -> anyhow::Result<()> {
        let password = self.system.directory().join("admin-password").display().to_string();
        self.scli(&["login", "--username", "admin", "--password-file", &password]).map(drop)
    }

    /// Logs in and changes something, until the system dates that by so many days from the right time.
    fn wait_for(&self, days: i64) -> anyhow::Result<()> {
        shell::wait_until("the system has this date", TIMEOUT, || {
            self.log_in()?;
            self.scli(&["volume", "label", "data", "--key", "looked-at", "--value", &now_s()?.to_string()])?;
            let lines = self.rows(&["audit", "list"])?;
            let at_s = lines.last().and_then(|line| line["at_s"].as_i64()).context("a change is noted")?;
            Ok((at_s - now_s()? - days * DAY_S).abs() < 600)
        })
    }
}

fn now_s() -> anyhow::Result<i64> {
    Ok(i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?)
}

#[test]
fn the_newest_backups_stay_and_come_back_whatever_clocks_showed_when_they_were_made() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let clocks = &Clocks::of(system)?;
        let administrator = Administrator { system, clocks };
        let folder = tempfile::tempdir()?;
        let place = format!("file://{}", folder.path().join("backups").display());
        std::fs::create_dir(folder.path().join("backups"))?;
        let image = folder.path().join("image");
        let mut made = Vec::new();
        // Days by which the clocks of the managers and of the host that backs up are wrong. A host that is 90 days
        // ahead of the managers would find their renewed certificates expired.
        for (round, (managers, host)) in (1..).zip([(0, 0), (90, 0), (0, -90), (-45, 30), (0, 0)]) {
            clocks.set(&MANAGERS, managers)?;
            clocks.set(&["sdc1"], host)?;
            administrator.wait_for(managers.into())?;
            let mut data = Client::connect(&system.nbd("data")?)?;
            data.write(0, &[round; 4096])?;
            data.close()?;
            let add = ["--output", "json", "backup", "add", "data", "--keep", "2", "--to", &place];
            let backup: Value = serde_json::from_str(&administrator.scli(&add)?)?;
            made.push(backup["id"].clone());
            let listed = administrator.rows(&["backup", "list", "--from", &place])?;
            let listed: Vec<&Value> = listed.iter().map(|backup| &backup["id"]).collect();
            ensure!(listed == made.iter().rev().take(2).rev().collect::<Vec<_>>(), "{listed:?} of {made:?}");
            let path = image.display().to_string();
            administrator.scli(&["backup", "restore", "data", "--from", &place, "--to-file", &path])?;
            ensure!(std::fs::read(&image)?[0] == round, "round {round}: another backup came back");
            std::fs::remove_file(&image)?;
        }
        Ok(())
    })
    .unwrap();
}

impl Administrator<'_> {
    /// Writes per second in each recorded minute of the last hour, from the console's chart.
    fn hour(&self) -> anyhow::Result<Vec<f64>> {
        let session = std::fs::read_to_string(self.system.variable("ASHLAR_SESSION")?)?;
        let session: Value = serde_json::from_str(&session)?;
        let cookie = format!("ashlar-session={}", session["token"].as_str().context("a session has a token")?);
        let config = std::fs::read_to_string(self.system.directory().join(format!("{}.toml", self.system.leader()?)))?;
        let address = config.lines().find_map(|line| line.strip_prefix("gateway_listen = "));
        let url = format!("https://{}/console", address.context("a manager has a gateway")?.trim_matches('"'));
        let authority = self.system.variable("ASHLAR_CA")?;
        let page = shell::succeed("curl", &["-sSf", "--cacert", authority, "--cookie", &cookie, &url])?;
        let rates = page.split(", writes ").skip(1).filter_map(|rest| rest.split_once("</title>"));
        rates.map(|(rate, _)| Ok(rate.replace(',', "").parse()?)).collect()
    }

    /// Writes a second at present.
    fn writes(&self) -> anyhow::Result<u64> {
        let shown: Value = serde_json::from_str(&self.scli(&["--output", "json", "top", "--times", "1"])?)?;
        let volumes = shown["volumes"].as_array().into_iter().flatten();
        volumes.filter_map(|volume| volume["write_iops"].as_u64()).next().context("the volume is written")
    }

    /// Until when the certificates of the data servers and of the client hold, in days from now.
    fn certificates(&self) -> anyhow::Result<Vec<i64>> {
        let mut days = Vec::new();
        for (node, _) in self.system.processes()? {
            let folder = self.system.directory().join(&node);
            for file in ["identity", "identity.json"].map(|name| folder.join(name)).iter().filter(|path| path.exists())
            {
                let text = std::fs::read_to_string(file)?.replace("\\n", "\n");
                let certificate = text.split_once("-----BEGIN").context("a certificate")?.1;
                let until_s = mdm_client::pki::holds_until_s(&format!("-----BEGIN{certificate}"))?;
                days.push((i64::try_from(until_s)? - now_s()?) / DAY_S);
            }
        }
        Ok(days)
    }
}

#[test]
fn a_system_whose_clocks_were_wrong_by_months_shows_no_trace_of_it_once_they_are_right() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["data:16MiB"], ..Options::default() };
    with_system(&options, |system| {
        let clocks = &Clocks::of(system)?;
        let administrator = Administrator { system, clocks };
        system.wait_healthy(TIMEOUT)?;
        administrator.wait_for(0)?;
        let begun = Instant::now();
        let writer = Writer::start_with_pauses(&system.nbd("data")?, Duration::from_millis(20))?;
        let mut rate = 0;
        shell::wait_until("the volume is written", TIMEOUT, || {
            rate = administrator.writes()?;
            Ok(rate > if checks_speed() { 10 } else { 0 })
        })?;
        let is_noticed = |is_wrong: bool| {
            shell::wait_until(&format!("a wrong clock is reported: {is_wrong}"), TIMEOUT, || {
                Ok(administrator.rows(&["alert", "list"])?.is_empty() != is_wrong)
            })
        };
        // One manager is outvoted, though it leads: the session goes on.
        let leader = system.leader()?;
        for days in [100, -100, 0] {
            clocks.set(&[&leader], days)?;
            is_noticed(days != 0)?;
        }
        // The time goes with most of them. Further back than a certificate lasts, a renewed one would be expired for the other hosts.
        for days in [100, -60] {
            clocks.set(&MANAGERS, days)?;
            administrator.wait_for(days.into())?;
            is_noticed(true)?;
            // What clears within three seconds is not recorded.
            shell::wait_until("it is recorded", TIMEOUT, || Ok(!administrator.rows(&["event", "list"])?.is_empty()))?;
            system.kill("sds2")?;
            clocks.start("sds2")?;
            shell::wait_until("nothing is wrong but the clocks", TIMEOUT, || {
                Ok(administrator.rows(&["alert", "list"])?.iter().all(|alert| alert["code"] == "clocks_apart"))
            })?;
            clocks.set(&MANAGERS, 0)?;
            if days > 0 {
                shell::wait_until("a session of a time to come is over", TIMEOUT, || {
                    let listed = system.try_scli(&["volume", "list"])?;
                    Ok(String::from_utf8_lossy(&listed.stderr).contains("Invalid session"))
                })?;
            }
            administrator.wait_for(0)?;
            is_noticed(false)?;
        }
        let mut events = Vec::new();
        // A new leader watches for a minute before it says that something is over, and another one may follow it.
        let ended = shell::wait_until("each event has its end after it", 4 * TIMEOUT, || {
            events = administrator.rows(&["event", "list"])?;
            let mut open = Vec::new();
            for event in &events {
                let alert = (&event["code"], &event["object"]);
                match event["state"].as_str() {
                    Some("begun") => open.push(alert),
                    _ => open.retain(|known| *known != alert),
                }
            }
            Ok(open.is_empty() && events.len() > 1)
        });
        ended.with_context(|| format!("{events:#?}"))?;
        // What was recorded while most clocks were behind has a date of then.
        let hour_ago_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() - 3600;
        let newest = administrator.rows(&["event", "list", "--since", "1h"])?;
        // An event with a future date is as old as the next one.
        let last_old = events.iter().rposition(|event| event["at_s"].as_u64().is_some_and(|at_s| at_s < hour_ago_s));
        events.drain(..last_old.map_or(0, |place| place + 1));
        ensure!(!events.is_empty() && events == newest, "{events:#?}, and since an hour ago {newest:#?}");
        let now = administrator.writes()?;
        // A rate that is computed over a jump of months is zero, or far too high.
        let expected = if checks_speed() { rate / 4..rate * 4 } else { 1..1000 };
        ensure!(expected.contains(&now), "{now} writes a second, and {rate} before");
        let mut hour = Vec::new();
        shell::wait_until("the console's chart shows writes", TIMEOUT, || {
            hour = administrator.hour()?;
            Ok(hour.iter().any(|rate| *rate > 0.0))
        })?;
        let minutes = usize::try_from(begun.elapsed().as_secs() / 60 + 2)?;
        let shown = hour.iter().filter(|rate| **rate > 0.0).count();
        let is_whole = hour.iter().rev().skip(1).take(shown.saturating_sub(1)).all(|rate| *rate > 0.0);
        ensure!(is_whole && shown <= minutes, "after {minutes} minutes: {hour:?}");
        shell::wait_until("the certificates are of this time", TIMEOUT, || {
            let days = administrator.certificates()?;
            ensure!(days.len() == 3 && days.iter().all(|days| (44..=90).contains(days)), "{days:?}");
            Ok(true)
        })?;
        let longest = writer.longest_since(begun);
        // Where all clocks jump, all certificates expire at once. Until they are renewed, that is a pause.
        ensure!(longest < time_limit(TIMEOUT / 3), "nobody could write for {longest:?}");
        writer.finish()?;
        for (node, _) in system.processes()? {
            system.stop(&node)?;
        }
        system.start("all")?;
        system.wait_healthy(TIMEOUT).map(drop)
    })
    .unwrap();
}
