//! `ashlar-docker import`: data moves in from other drivers and from directories, and nothing is lost on the way.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Lines};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::fs::{major, minor};
use rustix::process::Signal;

use crate::host::{Daemon, Host};
use crate::other_driver;
use crate::shell::{self, wait_until};
use crate::site::Site;
use crate::stories::checklist::sleeper;
use crate::stories::rollback::remove_snapshots;
use crate::stories::walk::first;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Files with all that an import keeps.
const FURNISH: &str = "mkdir -p inner/empty; echo one >plain; echo two >'inner/a: b*'; ln plain inner/twin; ln plain parted\n\
    ln -s nowhere link; mkfifo pipe; truncate -s 32M holes; echo end >>holes; echo old >forged; echo x >deleted\n\
    chown -h 70:71 . link plain; chmod 4751 plain; chmod 2750 .; setfattr -n user.colour -v blue plain .\n\
    setfattr -n user.rsync.%stat -v '104750 0,0 999:998' holes\n\
    setfacl -m u:72:r holes; setfacl -d -m g:73:rx inner; touch -d '2001-02-03 04:05:06.789' forged inner";
/// Changes that size and time do not show, and some that they do.
const CHANGE: &str = "echo new >forged; touch -d '2001-02-03 04:05:06.789' forged\n\
    cp -a parted own; mv own parted; rm deleted; echo three >added";
/// All of that, as text.
const DESCRIBE: &str = "find . -printf '%p %y %U %G %m %T@ %l\\n' -type f -printf '%p %n %s\\n' | sort\n\
    find . -type f -exec md5sum {} + | sort; find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex";

fn import(host: &Host, line: &str) -> Command {
    let mut command = host.plugin_command();
    command.arg("import").args(line.split(' '));
    command
}

fn refused(host: &Host, line: &str, words: &str) -> anyhow::Result<()> {
    let why = shell::refused(&mut import(host, line))?;
    ensure!(why.contains(words), "import {line}: {why}");
    Ok(())
}

/// An import in the background.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { child, lines })
    }

    /// Reads on until a line has these words.
    fn says(&mut self, words: &str) -> anyhow::Result<String> {
        let mut before = Vec::new();
        for line in &mut self.lines {
            match line? {
                line if line.contains(words) => return Ok(line),
                line => before.push(line),
            }
        }
        bail!("the import ended without '{words}': {before:?}")
    }

    fn succeeds(mut self) -> anyhow::Result<()> {
        self.says("The old data is")?;
        ensure!(self.child.wait()?.success(), "the import failed");
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("docker: cannot end an import: {error}");
        }
    }
}

/// Runs lines of this machine's shell in a volume that is local or mounted.
fn within(host: &Host, volume: &str, lines: &str) -> anyhow::Result<String> {
    let folder = host.docker(&["volume", "inspect", "--format", "{{.Mountpoint}}", volume])?;
    ensure!(!folder.is_empty(), "{volume} is not mounted");
    host.bash(&format!("cd {folder}\n{lines}"))
}

/// The file `f` of an Ashlar volume, as a container sees it that names no driver.
fn read(host: &Host, volume: &str) -> anyhow::Result<String> {
    ensure!(host.inspect(volume)?["Driver"] == "ashlar", "{volume} is not in Ashlar");
    host.container(&["-v", &format!("{volume}:/d")], "cat /d/f")
}

/// Removes these volumes, and fails if an import has left another volume or a container.
fn clean_up(host: &Host, volumes: &str) -> anyhow::Result<()> {
    host.docker(&Vec::from_iter(["volume", "rm"].into_iter().chain(volumes.split(' '))))?;
    let left =
        host.docker(&["volume", "ls", "--quiet"])? + &host.docker(&["ps", "--all", "--format", " {{.Names}}"])?;
    ensure!(!left.contains("import") && !left.contains("before-ashlar"), "left: {left}");
    Ok(())
}

pub fn a_local_volume_moves_in_with_all_that_it_holds(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    let labels = ["--label", "com.docker.compose.project=shop", "--label", "com.docker.compose.config-hash=12"];
    host.docker(&[&["volume", "create", "files"][..], &labels].concat())?;
    within(host, "files", FURNISH)?;
    sleeper(host, "app", &["-v", "files:/d"])?;
    let mut running = Running::start(import(host, "files -o mount-opts=noatime"))?;
    ensure!(running.says("Waiting")?.contains("docker rm app"));
    refused(host, "files", "another import of 'files' is running")?;
    within(host, "files", CHANGE)?;
    let described = within(host, "files", DESCRIBE)?;
    // A stopped container would start on the old volume again.
    host.docker(&["kill", "app"])?;
    drop(running);
    refused(host, "files --no-wait", "docker rm app")?;
    refused(host, "files -o fstype=xfs", "with other options is unfinished")?;
    let mut running = Running::start(import(host, "files"))?;
    running.says("Waiting")?;
    host.docker(&["rm", "app"])?;
    ensure!(running.says("The copy differs")?.contains("forged"));
    running.succeeds()?;

    let volume = host.inspect("files")?;
    ensure!(volume["Driver"] == "ashlar" && volume["Status"]["system-name"] == "files", "{volume}");
    ensure!(volume["Labels"] == serde_json::json!({ "com.docker.compose.project": "shop" }), "{volume}");
    sleeper(host, "app", &["-v", "files:/d"])?;
    for volume in ["files", "files-before-ashlar"] {
        let found = within(host, volume, DESCRIBE)?;
        ensure!(found == described, "{volume} has\n{found}\ninstead of\n{described}");
    }
    within(host, "files", "(($(stat -c %b holes) < 1024)); findmnt -no OPTIONS -T . | grep noatime")?;
    ensure!(shell::run(&mut import(host, "files"))?.contains("is in Ashlar already"));
    host.docker(&["rm", "--force", "app"])?;
    clean_up(host, "files files-before-ashlar")
}

/// What the block device under this file has been given to write.
fn written_bytes(file: &File) -> anyhow::Result<u64> {
    let device = file.metadata()?.dev();
    let counts = std::fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))?;
    Ok(512 * counts.split_whitespace().nth(6).context("no count of written sectors")?.parse::<u64>()?)
}

/// Changes every hundredth page of four large files between the passes, and counts what the last one writes.
fn last_pass_is_small(site: &Site, mib: u64) -> anyhow::Result<()> {
    let host = first(site)?;
    sleeper(host, "app", &["-v", "large:/d"])?;
    within(host, "large", &format!("for f in a b c d; do head -c {}M /dev/urandom >$f; done", mib / 4))?;
    // The kernel would zero the new inode tables at a random moment, and that would count as written.
    let mut running = Running::start(import(host, "large -o mount-opts=noinit_itable"))?;
    running.says("Waiting")?;
    let pages = format!("$(seq 0 100 {})", mib * 32 - 1);
    let change = "dd if=/dev/urandom of=$f bs=8K count=1 seek=$page conv=notrunc status=none";
    let sums =
        within(host, "large", &format!("for f in *; do for page in {pages}; do {change}; done; done; md5sum *"))?;
    // While this is open, the volume keeps its block device.
    let mounted = File::open(host.path(&format!("{}/volumes/large.importing", host.home().display())))?;
    let before = written_bytes(&mounted)?;
    host.docker(&["rm", "--force", "app"])?;
    running.says("Comparing")?;
    let written = written_bytes(&mounted)? - before;
    drop(mounted);
    running.succeeds()?;
    println!("docker: of {mib} MiB with 1 % changed, the last pass wrote {} KiB", written >> 10);
    ensure!(((mib << 20) / 100..=(mib << 20) / 10).contains(&written), "{written} bytes were written");
    ensure!(host.container(&["-v", "large:/d"], "cd /d; md5sum *")? == sums);
    clean_up(host, "large large-before-ashlar")
}

pub fn the_last_pass_writes_only_what_has_changed(site: &mut Site) -> anyhow::Result<()> {
    last_pass_is_small(site, 16)
}

pub fn the_last_pass_of_a_gibibyte_writes_at_most_a_tenth(site: &mut Site) -> anyhow::Result<()> {
    last_pass_is_small(site, 1024)
}

/// After each kill, a container writes another line if it can start at all. No line is lost.
pub fn a_killed_import_is_repeated_and_no_container_gets_an_empty_volume(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    host.container(&["-v", "notes:/d"], "echo begun >/d/f")?;
    let mut expected = "begun".to_owned();
    for step in ["Creating", "Last pass", "Comparing", "Giving the copy the name", "Moving the old data to", "Removing"]
    {
        Running::start(import(host, "notes"))?.says(step)?;
        let append = format!("cat /d/f; echo {step} >>/d/f");
        match host.container(&["-v", "notes:/d"], &append) {
            Ok(found) => ensure!(found == expected, "after a kill at '{step}', a container found '{found}'"),
            Err(_) => continue,
        }
        expected += &format!("\n{step}");
        if host.inspect("notes")?["Driver"] == "ashlar" {
            break;
        }
    }
    shell::run(&mut import(host, "notes"))?;
    ensure!(read(host, "notes")? == expected);
    ensure!(within(host, "notes-before-ashlar", "cat f")?.starts_with("begun\nCreating"));
    clean_up(host, "notes notes-before-ashlar")
}

/// The two states of the switch last only a moment. An obstacle holds the first, and the second is made by hand.
pub fn no_container_starts_in_the_middle_of_a_switch(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    sleeper(host, "app", &["-v", "half:/d"])?;
    let folder = within(host, "half", "echo whole >f; pwd")?;
    refused(host, "half --no-wait", "the first pass is done")?;
    host.docker(&["volume", "create", "--label", "ashlar.import=half", "half-before-ashlar"])?;
    let kept = within(host, "half-before-ashlar", "touch obstacle; pwd")?;
    host.docker(&["rm", "--force", "app"])?;
    refused(host, "half", "cannot replace")?;
    let elsewhere = read(&site.hosts[1], "half").err().context("another host can use the copy")?;
    ensure!(format!("{elsewhere:#}").contains("unfinished import"), "{elsewhere:#}");
    host.bash(&format!("rm -r {kept}; mv {folder} {kept}"))?;
    ensure!(host.container(&["-v", "half:/d"], "true").is_err(), "a container starts without the old data");
    site.hosts[0].signal(Daemon::Engine, Signal::TERM)?;
    site.hosts[0].start(Daemon::Engine)?;
    let host = first(site)?;
    ensure!(host.container(&["-v", "half:/d"], "true").is_err(), "it does after a restart of the engine");
    shell::run(&mut import(host, "half --cancel"))?;
    ensure!(host.container(&["-v", "half:/d"], "cat /d/f")? == "whole" && host.inspect("half")?["Driver"] == "local");
    clean_up(host, "half")
}

pub fn volumes_of_other_drivers_move_in_and_are_deleted_only_on_request(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    other_driver::start(host)?;
    host.container(&["--volume-driver", "other", "-v", "foreign:/d"], "echo theirs >/d/f")?;
    refused(host, "foreign", "add --remove-old")?;
    shell::run(&mut import(host, "beside --from foreign -o read-only=true"))?;
    ensure!(read(host, "beside")? == "theirs" && host.inspect("beside")?["Status"]["read-only"] == true);
    ensure!(host.inspect("foreign")?["Driver"] == "other");
    shell::run(&mut import(host, "foreign --remove-old"))?;
    ensure!(read(host, "foreign")? == "theirs");

    let device =
        host.bash(&format!("cd {}; mkdir device; echo bound >device/f; realpath device", host.home().display()))?;
    host.docker(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &format!("device={device}"), "bound"])?;
    ensure!(shell::run(&mut import(host, "bound"))?.contains(&format!("still in {device}")));
    ensure!(read(host, "bound")? == "bound" && host.bash(&format!("cat {device}/f"))? == "bound");
    clean_up(host, "foreign beside bound")
}

pub fn an_import_waits_for_containers_that_reach_its_source_by_any_path(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    let top = host.bash(&format!(
        "cd {}; mkdir -p paths/{{disk/db/wal,disk/db2,bound}}; cd paths; echo kept >disk/db/f\n\
         ln -s disk/db link; mount --bind disk/db bound; pwd -P",
        host.home().display()
    ))?;
    host.docker(&[
        "volume",
        "create",
        "-o",
        "type=none",
        "-o",
        "o=bind",
        "-o",
        &format!("device={top}/link"),
        "device",
    ])?;
    let writers = [("link", "link"), ("bound", "bound"), ("parent", "disk"), ("child", "link/wal")];
    for (name, path) in writers.into_iter().chain([("neighbour", "disk/db2")]) {
        sleeper(host, name, &["-v", &format!("{top}/{path}:/d")])?;
    }
    sleeper(host, "device", &["-v", "device:/d"])?;
    sleeper(host, "reader", &["-v", &format!("{top}/link:/d:ro")])?;
    let line = format!("reached --from {top}/disk/db --no-wait");
    let why = shell::refused(&mut import(host, &line))?;
    let named = why.split_once("`docker stop ").and_then(|(_, rest)| rest.split('`').next()).context(why.clone())?;
    ensure!(BTreeSet::from_iter(named.split(' ')) == ["bound", "child", "device", "link", "parent"].into(), "{why}");
    host.docker(&["rm", "--force", "bound", "child", "device", "parent"])?;
    // The same files as a volume.
    refused(host, "device --no-wait", "Stop them: `docker stop link`")?;
    shell::run(&mut import(host, "device --cancel"))?;
    host.docker(&["rm", "--force", "link"])?;
    shell::run(&mut import(host, &line))?;
    ensure!(read(host, "reached")? == "kept");
    host.docker(&["rm", "--force", "neighbour", "reader"])?;
    host.bash(&format!("umount {top}/bound"))?;
    clean_up(host, "reached device")
}

pub fn a_directory_moves_in_only_when_it_has_stopped_changing(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    let folder = host.bash(&format!("cd {}; mkdir tree; echo first >tree/f; realpath tree", host.home().display()))?;
    refused(host, &folder, "import NAME --from")?;
    refused(host, "tree", "Docker has no volume 'tree'")?;
    refused(host, "tree --from /", "where the new volume is mounted")?;
    refused(host, &format!("tree --from {folder} -o uid=7"), "keeps the owner")?;
    refused(host, &format!("tree --from {folder} -o size=1MiB -o fstype=xfs"), "at least 300 MiB")?;
    sleeper(host, "app", &["-v", &format!("{folder}:/d")])?;
    refused(host, &format!("tree --from {folder} --no-wait"), "docker stop app")?;
    host.docker(&["rm", "--force", "app"])?;

    // The source changes after every run of rsync, and no container does it.
    let changing = host.home().join("changing");
    let script = format!("#!/bin/sh\n$(command -pv rsync) \"$@\" && echo more >>{folder}/f");
    host.bash(&format!("install -D /dev/stdin {}/rsync <<'END'\n{script}\nEND", changing.display()))?;
    let path = format!("{}:{}", changing.display(), std::env::var("PATH")?);
    let why = shell::refused(import(host, "tree").env("PATH", path))?;
    ensure!(why.contains("nothing was switched") && host.inspect("tree").is_err(), "{why}");
    host.bash(&format!("rm {folder}/f"))?;
    refused(host, "tree", "the source is empty now")?;
    host.bash(&format!("echo last >{folder}/f"))?;
    host.docker(&["volume", "create", "tree"])?;
    refused(host, "tree", "would hide the copy")?;
    host.docker(&["volume", "rm", "tree"])?;
    shell::run(&mut import(host, "tree"))?;
    ensure!(read(host, "tree")? == "last" && host.bash(&format!("cat {folder}/f"))? == "last");
    refused(host, &format!("tree --from {folder}"), "Ashlar already has a volume 'tree'")?;
    clean_up(host, "tree")
}

/// XFS shows each ACL a second time, as an attribute of its own.
pub fn acls_move_into_xfs_and_can_change_between_the_passes(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    host.docker(&["volume", "create", "acls"])?;
    within(host, "acls", &format!("{FURNISH}\ntruncate -s 2M long; setfacl -m u:66:rw long forged"))?;
    sleeper(host, "app", &["-v", "acls:/d"])?;
    refused(host, "acls -o fstype=xfs --no-wait", "docker rm app")?;
    host.docker(&["rm", "--force", "app"])?;
    let acls = "getfacl --numeric long holes forged inner inner/new";
    let wanted =
        within(host, "acls", &format!("setfacl -b long; truncate -s 2M inner/new; setfacl -b inner/new; {acls}"))?;
    shell::run(&mut import(host, "acls"))?;
    sleeper(host, "app", &["-v", "acls:/d"])?;
    let found = within(host, "acls", acls)?;
    ensure!(found == wanted, "{found}");
    host.docker(&["rm", "--force", "app"])?;
    clean_up(host, "acls acls-before-ashlar")
}

/// A thick volume takes all of the pool but 256 MiB.
fn reserve_pool(site: &Site) -> anyhow::Result<()> {
    let free_mib = || -> anyhow::Result<u64> {
        Ok(site.list("storage-pool")?[0]["data_free_bytes"].as_u64().context("a pool has free space")? >> 20)
    };
    site.scli(&["volume", "add", "--name", "filler", "--size", "1MiB", "--thick"])?;
    let mut size_mib = 1;
    // The space of volumes that earlier stories have removed may still be coming back.
    let reserved = wait_until("the pool is nearly full", TIMEOUT, || {
        let more_mib = free_mib()?.saturating_sub(256);
        if more_mib > 8 {
            site.scli(&["volume", "resize", "filler", "--size", &format!("{}MiB", size_mib + more_mib)])?;
            size_mib += more_mib;
        }
        Ok(more_mib <= 8)
    });
    reserved.map(drop)
}

fn release_pool(site: &Site) -> anyhow::Result<()> {
    site.scli(&["volume", "set-provisioning", "filler", "--provisioning", "thin"])?;
    site.scli(&["volume", "remove", "filler"]).map(drop)
}

/// Under a snapshot, changed blocks need space that no check before the pass can foresee.
pub fn an_import_says_that_its_pool_has_filled_up_and_continues_with_space(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    sleeper(host, "app", &["-v", "stuck:/d"])?;
    let fill = "head -c 400M /dev/urandom >f; md5sum f";
    within(host, "stuck", fill)?;
    // XFS, because root cannot grow a mounted ext4 on every test machine.
    refused(host, "stuck -o fstype=xfs -o size=420MiB --no-wait", "scli volume resize stuck.importing")?;
    site.scli(&["volume", "resize", "stuck.importing", "--size", "1GiB"])?;
    let mut running = Running::start(import(host, "stuck"))?;
    running.says("Waiting")?;
    site.scli(&["snapshot", "add", "stuck.importing"])?;
    let sum = within(host, "stuck", fill)?;
    reserve_pool(site)?;
    host.docker(&["rm", "--force", "app"])?;
    running.says("is full, so writes hang")?;
    ensure!(host.inspect("stuck")?["Driver"] == "local" && within(host, "stuck", "md5sum f")? == sum);
    release_pool(site)?;
    running.succeeds()?;
    ensure!(host.container(&["-v", "stuck:/d"], "cd /d; md5sum f")? == sum);
    remove_snapshots(site)?;
    clean_up(host, "stuck stuck-before-ashlar")
}

pub fn an_import_that_does_not_fit_its_pool_or_its_volume_switches_nothing(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    sleeper(host, "app", &["-v", "late:/d"])?;
    within(host, "late", "echo early >f; fallocate -l 1G more")?;
    reserve_pool(site)?;
    let did_not_fit = refused(host, "late", "free: add a disk");
    release_pool(site).and(did_not_fit)?;
    refused(host, "late -o size=8MiB", "choose a size above that")?;
    within(host, "late", "rm more")?;
    refused(host, "late -o size=8MiB --no-wait", "the first pass is done")?;
    host.docker(&["rm", "--force", "app"])?;
    within(host, "late", "head -c 9M /dev/urandom >more")?;
    refused(host, "late", "scli volume resize late.importing")?;
    ensure!(host.inspect("late")?["Driver"] == "local");
    within(host, "late", "rm more")?;
    shell::run(&mut import(host, "late"))?;
    ensure!(read(host, "late")? == "early");
    clean_up(host, "late late-before-ashlar")
}

pub fn a_database_moves_in_with_all_its_rows(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    let archive = host.home().join("postgres.tar").display().to_string();
    shell::succeed("sh", &["-c", "tests/docker/image postgres >\"$0\"", &archive])?;
    host.docker(&["import", &archive, "postgres:15"])?;
    let sql = |query: &str| host.docker(&["exec", "pg", "psql", "-U", "postgres", "-qAtc", query]);
    let start = |driver: &str| {
        let run =
            ["run", "--detach", "--name", "pg", "--network", "none", "--stop-signal", "INT", "--volume-driver", driver];
        host.docker(&[&run[..], &["-v", "rows:/var/lib/postgresql/data", "postgres:15", "/start"]].concat())?;
        wait_until("the database responds", TIMEOUT, || sql("select 1").map(|_| true))
    };
    start("local")?;
    sql("create table t (n serial primary key, word text)")?;
    let insert = |rows: u32| format!("insert into t (word) select md5(random()::text) from generate_series(1, {rows})");
    sql(&insert(100_000))?;
    let load = format!("until [ -e /tmp/enough ]; do psql -U postgres -qc '{}; checkpoint'; done", insert(100));
    let mut writer = host.docker_command(&["exec", "pg", "sh", "-c", &load]).spawn()?;
    let mut running = Running::start(import(host, "rows"))?;
    running.says("Waiting")?;
    host.docker(&["exec", "pg", "touch", "/tmp/enough"])?;
    writer.wait()?;
    sql("update t set word = 'late' where n % 50 = 0")?;
    let digest = "select count(*), md5(string_agg(word, '' order by n)) from t";
    let before = sql(digest)?;
    host.docker(&["stop", "pg"])?;
    host.docker(&["rm", "pg"])?;
    running.succeeds()?;
    start("ashlar")?;
    ensure!(sql(digest)? == before, "the rows differ from {before}");
    println!("docker: rows and their digest, before and after the import: {before}");
    host.docker(&["rm", "--force", "pg"])?;
    clean_up(host, "rows rows-before-ashlar")
}
