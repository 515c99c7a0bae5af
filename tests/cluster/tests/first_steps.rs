//! What the README shows on its first page.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cluster::{programs, shell};

/// `up` stays in the foreground only on a terminal, which `script` gives it.
#[test]
fn a_system_can_be_changed_and_ended_while_up_shows_its_health_in_another_terminal() {
    let body = || -> anyhow::Result<()> {
        let (folder, dev) = (tempfile::tempdir()?, programs::path("dev")?);
        let system = folder.path().join("system").display().to_string();
        let line = format!(
            "'{}' up --dir '{system}' --mdm 1 --sds 2 --devices 1 --device-size 1GiB --volume demo:64MiB --no-attach",
            dev.display()
        );
        let mut up = Command::new("script");
        up.args(["--quiet", "--return", "--command", &line, "/dev/null"]).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut up = up.env_remove("CARGO_MANIFEST_DIR").spawn().context("cannot run script")?;
        let run = |words: &[&str]| shell::run(Command::new(&dev).args(words).args(["--dir", &system]));
        let (mut said, mut output) = (String::new(), BufReader::new(up.stdout.take().context("a pipe")?));
        while !said.contains("Following the health") {
            ensure!(output.read_line(&mut said)? > 0, "it does not stay: {said}");
        }
        let changed = run(&["kill", "sds1"]).and_then(|_| run(&["start", "sds1"]));
        // Whatever came of it, nothing may be left.
        run(&["down", "--wipe"])?;
        changed?;
        output.read_to_string(&mut said)?;
        let ended = up.wait()?;
        ensure!(ended.success() && said.contains("The system was stopped."), "{ended}: {said}");
        Ok(())
    };
    body().unwrap();
}
