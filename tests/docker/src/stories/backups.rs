//! Scheduled backups of a container's volumes show one moment, and one command puts them back.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::Value;

use crate::host::{Daemon, Host};
use crate::shell::wait_until;
use crate::site::Site;
use crate::stories::checklist::sleeper;
use crate::stories::database::{self, EXAMINE, POSTGRES, SERVE, SUMS};
use crate::stories::rollback::{remove_snapshots, scli};
use crate::stories::walk::first;

const TIMEOUT: Duration = Duration::from_secs(300);
/// Backups of the database that are restored.
const RUNS: usize = 20;

/// Gives the first host a store, and adds a policy of the same name that is not due during the story.
fn add_policy(site: &mut Site, name: &str) -> anyhow::Result<()> {
    let host = site.hosts.first_mut().context("a site has hosts")?;
    let store = host.home().join(name);
    std::fs::create_dir(&store)?;
    let mut config = std::fs::File::options().append(true).open(host.home().join("sdc.toml"))?;
    writeln!(config, "[backup_stores.{name}]\nurl = \"file://{}\"", store.display())?;
    host.signal(Daemon::Sdc, Signal::TERM)?;
    host.start(Daemon::Sdc)?;
    let keep = RUNS.to_string();
    site.scli(&["policy", "add", "--name", name, "--every", "366d", "--keep", &keep, "--store", name]).map(drop)
}

fn create(host: &Host, volume: &str, options: &[&str]) -> anyhow::Result<()> {
    let options = options.iter().flat_map(|option| ["-o", option]);
    host.docker(&Vec::from_iter(["volume", "create", "-d", "ashlar", volume].into_iter().chain(options))).map(drop)
}

fn run_policy(site: &Site, name: &str) -> anyhow::Result<()> {
    site.scli(&["policy", "run", name])?;
    let policy = || anyhow::Ok(serde_json::from_str::<Value>(&site.scli(&["policy", "show", name, "-o", "json"])?)?);
    wait_until("the run ends", TIMEOUT, || Ok(policy()?["pending"] == 0))?;
    ensure!(policy()?["state"] == "idle", "{}", policy()?);
    Ok(())
}

/// The ids of a volume's backups, the oldest first, once the managers know so many complete sets of two.
fn backups_of(site: &Site, volume: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let ids = || {
        let mut rows = site.list("backup")?;
        rows.retain(|row| row["volume"] == volume && row["state"] == "complete" && row["set_volumes"] == 2);
        anyhow::Ok(Vec::from_iter(rows.iter().filter_map(|row| Some(row["id"].as_str()?.to_owned()))))
    };
    wait_until("the managers list the backups", TIMEOUT, || Ok(ids()?.len() == count))?;
    ids()
}

fn remove_container(site: &Site, host: &Host, name: &str) -> anyhow::Result<()> {
    host.docker(&["rm", "--force", name])?;
    wait_until_unmapped(site)
}

fn wait_until_unmapped(site: &Site) -> anyhow::Result<()> {
    wait_until("the volumes are unmapped", TIMEOUT, || Ok(site.mapped()?.is_empty())).map(drop)
}

fn clean_up(site: &Site, host: &Host, policy: &str, volumes: [&str; 2]) -> anyhow::Result<()> {
    site.scli(&["policy", "remove", policy])?;
    remove_snapshots(site)?;
    host.docker(&[&["volume", "rm"], &volumes[..]].concat()).map(drop)
}

/// The container never syncs what it writes.
pub fn a_policy_saves_what_a_container_has_written_and_one_command_puts_it_back(site: &mut Site) -> anyhow::Result<()> {
    add_policy(site, "nas")?;
    let (host, volumes) = (first(site)?, ["-v", "orders:/o", "-v", "ledger:/l"]);
    ["orders", "ledger"].into_iter().try_for_each(|volume| create(host, volume, &["policy=nas"]))?;
    sleeper(host, "shop", &volumes)?;
    let write = |text: &str| host.docker(&["exec", "shop", "sh", "-c", &format!("echo {text} | tee /o/f >/l/f")]);
    write("saved")?;
    run_policy(site, "nas")?;
    write("spoilt")?;
    let id = backups_of(site, "orders", 1)?.remove(0);
    let replace = || scli(site, host, &["backup", "restore", &id, "--replace"]);
    wait_until("the managers know the container", TIMEOUT, || {
        Ok(site.scli(&["volume", "show", "ledger"])?.contains("shop"))
    })?;
    let refusal = format!("{:?}", replace());
    ensure!(refusal.contains("ledger is in use by container shop on "), "{refusal}");
    remove_container(site, host, "shop")?;
    replace()?;
    let found = host.container(&volumes, "cat /o/f /l/f")?;
    ensure!(found.split_whitespace().eq(["saved", "saved"]), "{found}");

    // A copy that gets the name of its original also gets its name in Docker.
    scli(site, host, &["backup", "restore", &id, "--name", "copy"])?;
    wait_until_unmapped(site)?;
    host.docker(&["volume", "rm", "orders"])?;
    site.scli(&["volume", "rename", "copy", "--new-name", "orders"])?;
    let found = host.container(&["--volume-driver", "ashlar", "-v", "orders:/o"], "cat /o/f")?;
    ensure!(found.trim() == "saved", "{found}");
    wait_until_unmapped(site)?;
    clean_up(site, host, "nas", ["orders", "ledger"])
}

/// Its data and its log are on two volumes, and it makes several checkpoints a second.
pub fn a_database_on_two_volumes_starts_from_every_scheduled_backup(site: &mut Site) -> anyhow::Result<()> {
    ensure!(Path::new(POSTGRES).exists(), "install PostgreSQL 15");
    add_policy(site, "nightly")?;
    let host = first(site)?;
    database::image(site, host)?;
    let options = ["size=512MiB", "uid=999", "gid=999", "mode=0700", "policy=nightly"];
    ["tables", "wal"].into_iter().try_for_each(|volume| create(host, volume, &options))?;
    let run = ["run", "--network", "none", "--user", "999:999", "--shm-size", "64m", "-v", "tables:/d", "-v", "wal:/w"];
    let serve = ["--detach", "--name", "pg", "-e", "INITDB=--waldir=/w/wal", "pg:1", "sh", "-c", SERVE];
    host.docker(&[&run[..], &serve].concat())?;
    database::goes_on(site, 90)?;
    let checkpoints = format!("while :; do {POSTGRES}/bin/psql -h /tmp -qc checkpoint postgres; sleep 0.2; done");
    host.docker(&["exec", "--detach", "pg", "sh", "-c", &checkpoints])?;
    (0..RUNS).try_for_each(|_| run_policy(site, "nightly"))?;
    remove_container(site, host, "pg")?;
    let mut transactions = 0;
    for id in backups_of(site, "tables", RUNS)? {
        scli(site, host, &["backup", "restore", &id, "--replace"])?;
        let found = host.docker(&[&run[..], &["--rm", "pg:1", "sh", "-c", EXAMINE, "sh", SUMS]].concat())?;
        let found: Vec<i64> = found.split('|').map(|sum| sum.trim().parse()).collect::<Result<_, _>>()?;
        ensure!(found.len() == 5 && found[..4].iter().all(|sum| *sum == found[0]), "{id}: sums differ: {found:?}");
        ensure!(found[4] > transactions, "{id}: the load stands still at {transactions}");
        transactions = found[4];
        wait_until_unmapped(site)?;
    }
    println!("docker:   {RUNS} backups were restored, the last one after {transactions} transactions");
    clean_up(site, host, "nightly", ["tables", "wal"])
}
