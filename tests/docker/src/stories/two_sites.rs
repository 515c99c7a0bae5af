//! A Compose project with PostgreSQL, whose data and log are two volumes of one replication group. Its site is lost again and again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::database::{POSTGRES, SUMS, image, sql};
use crate::host::Daemon;
use crate::shell::{self, wait_until};
use crate::site::{Plan, Site, with_site};

/// The server, a light load, and a client that notes each row with the second in which its commit was answered.
const SERVE: &str = "export PATH=$PATH:/usr/lib/postgresql/15/bin PGDATA=/d/pg PGHOST=/tmp PGDATABASE=postgres; \
    [ -f $PGDATA/PG_VERSION ] || initdb --auth=trust --encoding=UTF8 --locale=C --waldir=/w/wal >/tmp/initdb.log 2>&1; \
    rm -f $PGDATA/postmaster.pid /tmp/.s.PGSQL.5432.lock; \
    postgres -c listen_addresses= -c unix_socket_directories=/tmp -c max_wal_size=64MB -c checkpoint_timeout=30s 2>&1 & \
    until psql -qc 'create table if not exists t (n bigint primary key)' >/dev/null 2>&1; do sleep 0.2; done; \
    psql -qc 'select 1 from pgbench_history limit 1' >/dev/null 2>&1 || pgbench -i >/tmp/init.log 2>&1; \
    pgbench -n -c 2 -R 30 -T 3600 >/tmp/bench.log 2>&1 & \
    n=$(psql -qAtc 'select coalesce(max(n), 0) from t'); \
    while sleep 0.2; do n=$((n+1)); psql -qc \"insert into t values ($n)\" && echo $n $(date +%s) >>/notes/rows; done";
const VOLUMES: [&str; 2] = ["shop_data", "shop_log"];
const RPO_S: u64 = 25;
const ROUNDS: u64 = 10;
const TIMEOUT: Duration = Duration::from_secs(180);

fn with_two_sites(body: impl FnOnce(&mut Site, &mut Site) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if !Path::new(POSTGRES).exists() || shell::succeed("docker-compose", &["version"]).is_err() {
        harness::skip("PostgreSQL 15 or docker-compose is not installed");
        return Ok(());
    }
    let plan = |first_host| Plan { mdm: 1, sds: 3, hosts: 1, first_host, replicators: 1, ..super::plan(&[]) };
    with_site(&plan(11), |a| {
        with_site(&plan(12), |b| {
            a.dev(&["peer", &b.directory().display().to_string()])?;
            prepare(a).and_then(|()| prepare(b))?;
            // The volumes join the group before their first mount.
            compose(a, "create")?;
            scli(a, &format!("replication add shop {} --period 10s --rpo {RPO_S}s", VOLUMES.join(" ")))?;
            scli(a, "replication sync shop")?;
            up(a)?;
            scli(a, "replication sync shop")?;
            body(a, b)
        })
    })
}

fn notes(site: &Site) -> PathBuf {
    site.hosts[0].home().join("notes/rows")
}

/// Both sites get the same project.
fn prepare(site: &Site) -> anyhow::Result<()> {
    let host = &site.hosts[0];
    image(site, host)?;
    host.bash(&format!("mkdir -m 777 {}/notes", host.home().display()))?;
    let volume =
        json!({ "driver": "ashlar", "driver_opts": { "size": "4GiB", "uid": "999", "gid": "999", "mode": "0700" } });
    let service = json!({
        "image": "pg:1", "container_name": "pg", "user": "999:999", "network_mode": "none", "shm_size": "64m", "stop_grace_period": "1s",
        "command": ["sh", "-c", SERVE.replace('$', "$$")],
        "volumes": ["data:/d", "log:/w", "./notes:/notes"],
    });
    let project =
        json!({ "name": "shop", "services": { "db": service }, "volumes": { "data": volume, "log": volume } });
    Ok(std::fs::write(host.home().join("compose.yaml"), project.to_string())?)
}

fn compose(site: &Site, line: &str) -> anyhow::Result<String> {
    let host = &site.hosts[0];
    let mut command = host.inside("docker-compose");
    command.env("DOCKER_HOST", host.engine_socket()).arg("--file").arg(host.home().join("compose.yaml"));
    shell::run(command.args(line.split(' ')))
}

fn scli(site: &Site, line: &str) -> anyhow::Result<String> {
    site.scli(&Vec::from_iter(line.split(' ')))
}

fn group(site: &Site) -> anyhow::Result<Value> {
    site.list("replication")?.pop().context("there is no group")
}

/// The rows that were noted since the last start, each with its second.
fn committed(site: &Site) -> anyhow::Result<Vec<(u64, u64)>> {
    let row =
        |line: &str| line.split_once(' ').and_then(|(row, second)| Some((row.parse().ok()?, second.parse().ok()?)));
    Ok(std::fs::read_to_string(notes(site))?.lines().filter_map(row).collect())
}

/// Starts the project, and returns the first row that it commits.
fn up(site: &Site) -> anyhow::Result<u64> {
    site.hosts[0].bash(&format!("rm -f {}", notes(site).display()))?;
    compose(site, "up --detach")?;
    let waited = wait_until("the database commits", TIMEOUT, || Ok(committed(site)?.len() > 3));
    waited.with_context(|| format!("{:?}", compose(site, "logs")))?;
    Ok(committed(site)?[0].0)
}

/// These rows were there when the database started, and it is intact.
fn check(site: &Site, first_new: u64, rows: impl Iterator<Item = u64>) -> anyhow::Result<()> {
    let host = &site.hosts[0];
    let there: BTreeSet<u64> =
        sql(host, &format!("select n from t where n < {first_new}"))?.lines().flat_map(str::parse).collect();
    let lost = Vec::from_iter(rows.filter(|row| !there.contains(row)));
    ensure!(lost.is_empty(), "committed and lost: {lost:?}");
    let sums = sql(host, SUMS)?;
    ensure!(BTreeSet::from_iter(sums.split('|').take(4)).len() == 1, "the sums differ: {sums}");
    let amcheck = format!("{POSTGRES}/bin/pg_amcheck");
    host.docker(&["exec", "pg", &amcheck, "-h", "/tmp", "--install-missing", "--heapallindexed", "postgres"]).map(drop)
}

pub fn a_database_survives_its_site(_: &mut Site) -> anyhow::Result<()> {
    with_two_sites(|a, b| (0..ROUNDS).try_for_each(|round| lose_site(a, b, round)))
}

fn lose_site(a: &mut Site, b: &mut Site, round: u64) -> anyhow::Result<()> {
    const DAEMONS: [Daemon; 3] = [Daemon::Sdc, Daemon::Plugin, Daemon::Engine];
    // Each round strikes at another moment of a period.
    wait_until("a period has passed", TIMEOUT, || Ok(committed(a)?.len() as u64 > 50 + 5 * round))?;
    let container = a.hosts[0].docker(&["inspect", "--format", "{{.State.Pid}}", "pg"])?;
    a.dev(&["kill", "all"])?;
    let lost_s = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    shell::succeed("kill", &["-KILL", &container])?;
    DAEMONS.into_iter().try_for_each(|daemon| a.hosts[0].kill(daemon))?;

    let point_s = group(b)?["recovery_point_s"].as_u64().context("no recovery point")?;
    let started = Instant::now();
    scli(b, "replication failover shop --yes")?;
    b.hosts[0].container(&["-v", "shop_data:/d", "-v", "shop_log:/w"], "test -d /d/pg -a -d /w/wal")?;
    let usable = started.elapsed();
    let (first_new, noted) = (up(b)?, committed(a)?);
    check(b, first_new, noted.iter().filter(|(_, second)| *second < point_s).map(|(row, _)| *row))?;
    let missing = noted.iter().filter(|(row, _)| *row >= first_new).count();
    println!(
        "docker:   round {round}: mounted after {usable:.1?}; the data is {} s old; {missing} of {} rows are missing",
        lost_s - point_s,
        noted.len()
    );
    ensure!(usable < harness::time_limit(Duration::from_secs(5)), "usable after {usable:?}");
    ensure!(lost_s - point_s <= harness::time_limit(Duration::from_secs(RPO_S)).as_secs(), "the objective was missed");

    a.dev(&["start", "all"])?;
    DAEMONS.into_iter().try_for_each(|daemon| a.hosts[0].start(daemon))?;
    compose(a, "down")?;
    wait_until("site A follows", TIMEOUT, || scli(a, "replication follow shop --yes --force").map(|_| true))?;
    scli(b, "replication sync shop")?;
    compose(b, "down")?;
    wait_until("site B hands over", TIMEOUT, || scli(b, "replication switchover shop").map(|_| true))?;
    check(a, up(a)?, committed(b)?.into_iter().map(|(row, _)| row))
}

/// The 99th percentile of 500 writes a second to a file beside the database, in nanoseconds.
fn write_for(site: &Site, seconds: u64) -> anyhow::Result<u64> {
    let host = &site.hosts[0];
    let folder = host.inspect(VOLUMES[0])?["Mountpoint"].as_str().context("it is not mounted")?.to_owned();
    let job = "--name=load --size=1G --rw=randwrite --bs=4k --direct=1 --rate_iops=500 --norandommap --refill_buffers --time_based";
    let report: Value = serde_json::from_str(
        &host.bash(&format!("fio {job} --directory={folder} --runtime={seconds} --output-format=json"))?,
    )?;
    let writes = &report["jobs"][0]["write"];
    ensure!(
        !harness::checks_speed() || writes["iops"].as_f64() > Some(490.0),
        "only {} writes a second",
        writes["iops"]
    );
    writes["clat_ns"]["percentile"]["99.000000"].as_u64().context("fio reports no percentile")
}

/// Ten minutes, with a test of the failover in the middle.
pub fn a_busy_database_keeps_its_objective(_: &mut Site) -> anyhow::Result<()> {
    with_two_sites(|a, b| {
        scli(a, "replication pause shop")?;
        let alone_ns = write_for(a, 90)?;
        scli(a, "replication resume shop")?;
        scli(a, "replication sync shop")?;
        let (a, b, mut ages) = (&*a, &*b, Vec::new());
        let replicated_ns = std::thread::scope(|scope| {
            let (load, mut test) = (scope.spawn(|| write_for(a, 600)), None);
            while !load.is_finished() {
                ages.push(group(b)?["age_s"].as_u64().context("no age")?);
                test = test.or_else(|| (ages.len() == 250).then(|| scope.spawn(|| test_failover(b))));
                std::thread::sleep(Duration::from_secs(1));
            }
            test.context("no test was made")?.join().ok().context("the test panics")??;
            load.join().ok().context("the load panics")?
        })?;
        let oldest_s = ages.into_iter().max().unwrap_or_default();
        println!(
            "docker:   the oldest recovery point: {oldest_s} s; p99 of writes: {} us, without cuts {} us",
            replicated_ns / 1000,
            alone_ns / 1000
        );
        ensure!(oldest_s < harness::time_limit(Duration::from_secs(RPO_S)).as_secs(), "the objective was missed");
        ensure!(!harness::checks_speed() || replicated_ns <= 2 * alone_ns, "the writes are too slow");
        Ok(())
    })
}

fn test_failover(site: &Site) -> anyhow::Result<()> {
    scli(site, "replication test shop")?;
    site.hosts[0].container(
        &["--volume-driver", "ashlar", "-v", "shop_data-test:/d", "-v", "shop_log-test:/w"],
        "test -d /d/pg -a -d /w/wal",
    )?;
    wait_until("the test ends", TIMEOUT, || scli(site, "replication test shop --end").map(|_| true))?;
    let is_clone = |volume: &Value| volume["name"].as_str().is_some_and(|name| name.ends_with("-test"));
    wait_until("the clones are gone", TIMEOUT, || Ok(!site.list("volume")?.iter().any(is_clone))).map(drop)
}
