//! How a program reports a wrong command line or a failure.

use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use mdm_api::launcher::{self, Launcher};

use crate::printing::printed;

/// Help and version are printed as they are; a wrong line gets one line, as everything else that is refused.
pub fn wrong_line(program: &str, error: &clap::Error) -> ExitCode {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return match printed(error.print()) {
            Ok(()) => ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)),
            Err(error) => {
                eprintln!("{program}: {error}");
                ExitCode::FAILURE
            }
        };
    }
    let text = error.to_string();
    let first: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
    let what = first.join(" ");
    eprintln!("{program}: {}: see '{program} --help'", what.trim_start_matches("error: "));
    ExitCode::from(2)
}

/// What has started the daemons, as the environment of this process says.
pub fn launcher() -> Launcher {
    Launcher::parse(&std::env::var(launcher::VARIABLE).unwrap_or_default())
}

/// The whole `main` of a program. A failure gets one line.
pub fn main<A: Parser>(program: &str, run: impl FnOnce(A) -> anyhow::Result<()>) -> ExitCode {
    end_at_panic();
    match A::try_parse().map(run) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            eprintln!("{program}: {}", format!("{error:#}").replace('\n', " "));
            ExitCode::FAILURE
        }
        Err(error) => wrong_line(program, &error),
    }
}

/// From now on a panic in any thread or task ends the process, so that it is restarted. Tokio would end only the task.
fn end_at_panic() {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const SIGABRT: i32 = 6;

    #[tokio::test]
    async fn a_panic_in_a_task_ends_the_process() {
        if std::env::var_os("ASHLAR_TEST_PANICS").is_some() {
            super::end_at_panic();
            assert!(tokio::spawn(async { panic!("in a task") }).await.is_err());
            return;
        }
        let mut again = Command::new("sh");
        again.args(["-c", "ulimit -c 0; exec \"$0\" a_panic_in_a_task"]).arg(std::env::current_exe().unwrap());
        assert_eq!(again.env("ASHLAR_TEST_PANICS", "1").output().unwrap().status.signal(), Some(SIGABRT));
    }
}
