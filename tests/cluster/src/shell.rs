//! Running commands, with their words in the error.

use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use harness::{DEADLINE_MIN, checks_speed};

/// A command line in words, for messages.
pub fn words(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&argument.to_string_lossy());
    }
    text
}

/// Runs it to its end; nothing is read from this program's input.
pub fn output(command: &mut Command) -> anyhow::Result<Output> {
    let said = words(command);
    command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {said}"))
}

/// Runs it, demands success and gives what it printed.
pub fn run(command: &mut Command) -> anyhow::Result<String> {
    let said = words(command);
    let output = output(command)?;
    if !output.status.success() {
        bail!(
            "{said}: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a program with arguments and demands success.
pub fn succeed(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    run(Command::new(program).args(arguments))
}

/// Runs somebody else's program and demands success within a time: what hangs is ended.
pub fn succeed_within(limit: Duration, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    run(&mut limited(limit, program, arguments))
}

/// A command that ends, one way or the other, within a time.
pub fn limited(limit: Duration, program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    command.arg("--signal=KILL").arg(limit.as_secs().to_string()).arg(program).args(arguments);
    command
}

/// Looks again and again until something holds; says what it waited for when it does not. Outside `tests/run speed`, it waits for a
/// minute at least.
pub fn wait_until(what: &str, timeout: Duration, holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait_at_most(what, if checks_speed() { timeout } else { timeout.max(DEADLINE_MIN) }, holds)
}

/// The same for a caller that does something else when the time is up.
pub fn wait_at_most(
    what: &str,
    timeout: Duration,
    mut holds: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    let mut last = None;
    loop {
        let looked = Instant::now();
        match holds() {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => last = Some(error),
        }
        if Instant::now() > deadline {
            let why = last.map(|error| format!(" ({error:#})")).unwrap_or_default();
            bail!("after {} s still not so: {what}{why}", timeout.as_secs());
        }
        // Most looks start a program. On a busy machine they must leave time for what they wait for.
        let pause = if checks_speed() { Duration::ZERO } else { 3 * looked.elapsed() };
        std::thread::sleep(pause.clamp(Duration::from_millis(50), Duration::from_secs(1)));
    }
}
