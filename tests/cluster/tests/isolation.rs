//! The sandbox of `tests/isolate`: a test cannot touch a system of its caller, and leaves nothing when it is killed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use cluster::{programs, shell};
use harness::DEADLINE_MIN;
use rustix::process::{Pid, Signal, kill_process};

/// A test that mounts a volume, freezes another file system, adds a link, and never ends. `$1` is `dev`; `$2` is in all its paths.
const TEST: &str = r#"
set -euo pipefail
mkdir -p "/tmp/$2/frozen"
cd "/tmp/$2"
{
    "$1" up --dir "$PWD/system" --mdm 1 --sds 2 --devices 1 --device-size 512MiB --volume data:64MiB
    mountpoint system/mnt/data
    echo unsynced >system/mnt/data/file
    mkfs.ext4 -q disk 16M
    mount -o loop disk frozen
    fsfreeze --freeze frozen
    ip link add leftover type bridge
} >&2
echo ready
exec -a "victim-$2" sleep infinity
"#;

fn isolated(script: &str) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../isolate"));
    command.args(["--script", "bash", "-c", script, "bash"]).env_remove("TEST_TIMES");
    harness::script::remove_package_variables(&mut command);
    command
}

/// The text of the file `name` in each folder of `parent` that has it, if it contains `word`; with the folder's name.
fn search(parent: &str, name: &str, word: &str) -> anyhow::Result<Vec<(String, String)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(parent)? {
        let entry = entry?;
        // Processes and loop devices come and go.
        let Ok(bytes) = std::fs::read(entry.path().join(name)) else { continue };
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if text.contains(word) {
            found.push((entry.file_name().to_string_lossy().into_owned(), text));
        }
    }
    Ok(found)
}

/// How many processes, mount tables and loop devices name `word`.
fn resources(word: &str) -> anyhow::Result<[usize; 3]> {
    let places = [("/proc", "cmdline"), ("/proc", "mountinfo"), ("/sys/block", "loop/backing_file")];
    let [processes, mounts, loops] = places.map(|(parent, name)| search(parent, name, word));
    Ok([processes?.len(), mounts?.len(), loops?.len()])
}

fn assert_nothing_is_left(kill: impl FnOnce(&mut Child, &str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if harness::skip_without_root() {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let word = format!("killed{}", folder.path().file_name().context("a name")?.display());
    let mut command = isolated(TEST);
    command.arg(programs::path("dev")?).arg(&word).env("TMPDIR", folder.path());
    let mut test = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(test.stdout.take().context("a pipe")?).read_line(&mut line)?;
    ensure!(line == "ready\n", "the test did not start: {:?}", test.wait()?);
    let [processes, mounts, loops] = resources(&word)?;
    ensure!(processes > 4 && mounts > 0 && loops == 2, "{processes} processes, {mounts} mounts, {loops} loop devices");
    ensure!(!shell::succeed("ip", &["link"])?.contains("leftover"), "the link is in the caller's network");

    kill(&mut test, &word)?;
    ensure!(!test.wait()?.success(), "a killed test passed");
    shell::wait_until("no process, mount, loop device or file is left", DEADLINE_MIN, || {
        Ok(resources(&word)? == [0; 3] && folder.path().read_dir()?.next().is_none())
    })
}

#[test]
fn a_killed_test_leaves_nothing() -> anyhow::Result<()> {
    assert_nothing_is_left(|_, word| {
        let mut victims = Vec::new();
        shell::wait_until("the test sleeps", DEADLINE_MIN, || {
            victims = search("/proc", "cmdline", &format!("victim-{word}"))?;
            Ok(!victims.is_empty())
        })?;
        Ok(kill_process(Pid::from_raw(victims[0].0.parse()?).context("a process")?, Signal::KILL)?)
    })
}

#[test]
fn a_test_whose_runner_is_killed_leaves_nothing() -> anyhow::Result<()> {
    assert_nothing_is_left(|runner, _| Ok(runner.kill()?))
}

#[test]
fn a_test_sees_neither_the_variables_nor_the_volumes_and_ports_of_its_caller() -> anyhow::Result<()> {
    if harness::skip_without_root() {
        return Ok(());
    }
    let files = ["/dev/ashlar", "/dev/disk", "/dev/shm", "/run", "/tmp"].map(tempfile::NamedTempFile::new_in);
    let files = files.into_iter().collect::<Result<Vec<_>, _>>()?;
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let script = r#"
        echo "${ASHLAR_SDC_SOCKET:-no variable}"
        if (: <>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; then echo "port $1"; fi
        for file in "${@:2}"; do if [[ -e $file ]]; then echo "$file"; fi; done
    "#;
    let mut command = isolated(script);
    command.arg(listener.local_addr()?.port().to_string()).args(files.iter().map(tempfile::NamedTempFile::path));
    let seen = shell::run(command.env("ASHLAR_SDC_SOCKET", "/run/real.sock"))?;
    ensure!(seen.trim() == "no variable", "the test saw: {seen}");
    Ok(())
}
