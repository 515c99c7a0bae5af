//! A process of the driver: started, called over gRPC, and killed when it logs a certain step.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::{BufMut, Bytes};
use cluster::shell::wait_until;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rustix::process::{Pid, Signal, kill_process_group};
use tonic::{Code, Status};

/// How long a call may take, and how long it is repeated.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the steps of all drivers down. The one whose step brings it to zero is killed.
pub type Countdown = Arc<AtomicI64>;

pub struct Driver {
    pub socket: PathBuf,
    log: PathBuf,
    countdown: Countdown,
    /// The command, and its process while it runs.
    process: Mutex<(Command, Option<Child>)>,
}

impl Driver {
    /// `command` lacks only its endpoint. The socket and the log are in `folder`.
    pub fn start(mut command: Command, folder: &Path, countdown: &Countdown) -> anyhow::Result<Self> {
        let (socket, log) = (folder.join("csi.sock"), folder.join("csi.log"));
        command.env("CSI_ENDPOINT", format!("unix://{}", socket.display()));
        command.env("ASHLAR_LOG", "info,csi=debug,plugin_volumes=debug");
        command.stdin(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let driver = Self { socket, log, countdown: countdown.clone(), process: Mutex::new((command, None)) };
        driver.revive()?;
        Ok(driver)
    }

    /// Starts it unless it runs.
    pub fn revive(&self) -> anyhow::Result<()> {
        let (command, child) = &mut *self.process.lock().unwrap_or_else(PoisonError::into_inner);
        wait_until("the driver listens", TIMEOUT, || {
            if child.as_mut().map(Child::try_wait).transpose()?.is_none_or(|ended| ended.is_some()) {
                *child = Some(self.spawn(command)?);
            }
            Ok(UnixStream::connect(&self.socket).is_ok())
        })
    }

    fn spawn(&self, command: &mut Command) -> anyhow::Result<Child> {
        let mut log = File::options().create(true).append(true).open(&self.log)?;
        let mut child = command.spawn().context("cannot start the driver")?;
        let (said, group) = (child.stderr.take().context("no pipe")?, Pid::from_child(&child));
        let countdown = self.countdown.clone();
        std::thread::spawn(move || -> std::io::Result<()> {
            for line in BufReader::new(said).lines() {
                let line = line?;
                // Steps that only look change nothing: a kill there is like one after the step before.
                let is_step =
                    line.contains("step finished") && !line.contains("GatherFacts") && !line.contains("Probe");
                if is_step && countdown.fetch_sub(1, Ordering::SeqCst) == 1 {
                    // With the tools that it runs, as in a container.
                    kill_process_group(group, Signal::KILL)?;
                }
                writeln!(log, "{line}")?;
            }
            Ok(())
        });
        Ok(child)
    }

    /// Kills it where it stands.
    pub fn kill(&self) -> anyhow::Result<()> {
        let Some(mut child) = self.process.lock().unwrap_or_else(PoisonError::into_inner).1.take() else {
            return Ok(());
        };
        if child.try_wait()?.is_none() {
            kill_process_group(Pid::from_child(&child), Signal::KILL)?;
        }
        child.wait().map(drop).context("cannot wait for the driver")
    }

    /// One call, such as `Node/NodeGetInfo`. A broken connection is `UNAVAILABLE`.
    pub fn call_within<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<A, Status> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let body = runtime.block_on(exchange(&self.socket, method, request.encode_to_vec(), timeout));
        let body = body.map_err(|error| Status::unavailable(format!("no connection: {error:#}")))??;
        A::decode(body.get(5..).unwrap_or_default()).map_err(|error| Status::data_loss(error.to_string()))
    }

    /// A call that must succeed. As orchestrators do, it is repeated while its outcome is open; a driver that died is started again.
    pub fn call<A: Message + Default>(&self, method: &str, request: &impl Message) -> anyhow::Result<A> {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.call_within(method, request, TIMEOUT) {
                Err(error) if matches!(error.code(), Code::Unavailable | Code::Aborted) && Instant::now() < end => {
                    self.revive()?
                }
                Err(error) => bail!("{method}: {:?}: {}", error.code(), error.message()),
                Ok(answer) => return Ok(answer),
            }
        }
    }

    /// The same, where the response does not matter.
    pub fn ask(&self, method: &str, request: &impl Message) -> anyhow::Result<()> {
        self.call(method, request)
    }

    /// A call that must fail with this code, and with these words in its message.
    pub fn refuses(&self, method: &str, request: &impl Message, code: Code, words: &str) -> anyhow::Result<()> {
        // Whoever expects it to run out of time does not want to wait long.
        let timeout = if code == Code::Unavailable { Duration::from_secs(1) } else { TIMEOUT };
        match self.call_within::<()>(method, request, timeout) {
            Err(error) if error.code() == code && error.message().contains(words) => Ok(()),
            Err(error) => bail!("{method}: {:?}: {}; expected {code:?} with {words:?}", error.code(), error.message()),
            Ok(()) => bail!("{method} succeeded; expected {code:?} with {words:?}"),
        }
    }

    /// Shows the end of its log, and of the data client's beside it.
    pub fn complain(&self) {
        for log in [self.log.clone(), self.log.with_file_name("sdc.log")] {
            let Ok(text) = std::fs::read_to_string(&log) else { continue };
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("---- {} ----\n{}", log.display(), lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// Sends one gRPC message, and gives the body of the response or its status.
async fn exchange(
    socket: &Path,
    method: &str,
    message: Vec<u8>,
    timeout: Duration,
) -> anyhow::Result<Result<Bytes, Status>> {
    let stream = TokioIo::new(tokio::net::UnixStream::connect(socket).await?);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
    tokio::spawn(connection);
    let mut frame = vec![0];
    frame.put_u32(message.len().try_into()?);
    frame.extend(message);
    let request = hyper::Request::post(format!("http://localhost/csi.v1.{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", format!("{}m", timeout.as_millis()))
        .body(Full::new(Bytes::from(frame)))?;
    let response = tokio::time::timeout(timeout + TIMEOUT, sender.send_request(request)).await??;
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).context("no status")?;
    Ok(if status.code() == Code::Ok { Ok(body.to_bytes()) } else { Err(status) })
}
