//! Whoever has not shown who he is gets seconds, few places and little memory, on every port; and nobody else notices.

#![allow(clippy::unwrap_used)] // a helper that fails fails its test

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cluster::hostile::{Silent, receive};
use cluster::shell;
use cluster::system::{Options, System, with_system};
use cluster::worker::Worker;
use harness::{checks_speed, time_limit};
use mdm_api::control::PeerRole;
use mdm_api::frame::{self, FrameKind};
use mdm_api::ids::SdcId;
use mdm_api::model::Transport;
use mdm_client::{Connection, Connector, pki};
use sds_api::open::{OPEN_VERSION, OpenMessage};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Whoever says nothing is gone after this.
const SILENCE: Duration = Duration::from_secs(5);

fn small() -> Options {
    Options { mdm: 1, sds: 3, devices: 1, device_size: "512MiB", volumes: vec!["demo:64MiB"], ..Options::default() }
}

/// Greets a data server as some client, which proves nothing.
fn call(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let Some(OpenMessage::Challenge { system, .. }) = receive(&stream) else { panic!("no challenge") };
    let (version, sdc, nonce, transport) = (OPEN_VERSION, SdcId(1), Default::default(), Transport::Crc);
    let hello = OpenMessage::ClientHello { version, system, sdc, nonce, transport };
    (&stream).write_all(&frame::encode(FrameKind::DataOpen, &hello.encode())).unwrap();
    stream
}

/// What a server still says, and how long it takes to hang up.
fn ends(stream: &TcpStream) -> (String, Duration) {
    let started = Instant::now();
    let mut words = String::new();
    while let Some(message) = receive(stream) {
        let OpenMessage::Refused { text } = message else { panic!("{message:?}") };
        words = text;
    }
    (words, started.elapsed())
}

#[test]
fn a_data_server_reads_nothing_but_an_opening_from_whoever_has_no_ticket() {
    with_system(&small(), |system| {
        // Elsewhere it would not come so far without a ticket.
        system.scli(&["protection-domain", "set-transport", "domain1", "--transport", "crc"])?;
        system.wait_healthy(TIMEOUT)?;
        let address = system.addresses("sds1")?.0.parse()?;
        let (_, took) = ends(&call(address));
        assert!(took < time_limit(SILENCE), "greeted and said nothing: held for {took:?}");
        // The front of a write with 1 MiB, which never comes.
        let stream = call(address);
        let header = [0; 64];
        (&stream).write_all(&frame::encode_front(FrameKind::ClientRequest, &header, 1 << 20))?;
        (&stream).write_all(&header)?;
        let (words, took) = ends(&stream);
        assert!(
            took < time_limit(Duration::from_secs(1)) && !words.is_empty(),
            "a request before a volume was open: {took:?}"
        );
        let stream = call(address);
        (&stream).write_all(&frame::encode(FrameKind::ClientRequest, &header))?;
        let (words, took) = ends(&stream);
        assert!(took < time_limit(Duration::from_secs(1)) && words.contains("before a volume was opened"), "{words}");
        // It agrees to TLS, and then nothing comes.
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        assert!(matches!(receive(&stream), Some(OpenMessage::Challenge { .. })));
        (&stream).write_all(&frame::encode(FrameKind::DataOpen, &OpenMessage::StartTls.encode()))?;
        assert_eq!(receive(&stream), Some(OpenMessage::StartTls));
        let (_, took) = ends(&stream);
        assert!(took < time_limit(SILENCE), "began TLS and said nothing: held for {took:?}");
        Ok(())
    })
    .unwrap();
}

/// Until the system is healthy again after a server was killed and started.
fn returns(system: &System) -> anyhow::Result<Duration> {
    system.wait_healthy(TIMEOUT)?;
    system.kill("sds2")?;
    let started = Instant::now();
    system.start("sds2")?;
    system.wait_healthy(TIMEOUT)?;
    Ok(started.elapsed())
}

#[test]
fn servers_find_each_other_again_among_silent_callers_as_fast_as_without() {
    with_system(&small(), |system| {
        let alone = returns(system)?;
        let servers = ["sds1", "sds2", "sds3"].map(|name| system.addresses(name).unwrap().0.parse().unwrap());
        let most = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&most);
        let others = Worker::start(move |stop| {
            let mut silent: [Silent; 3] = Default::default();
            while !stop.load(Ordering::Relaxed) {
                for (silent, address) in silent.iter_mut().zip(servers) {
                    // One of them is away for a moment.
                    let _ = silent.fill(address, 300);
                    counted.fetch_max(silent.held(), Ordering::Relaxed);
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        shell::wait_until("200 callers are silent", TIMEOUT, || Ok(most.load(Ordering::Relaxed) >= 200))?;
        let crowded = returns(system)?;
        others.finish()?;
        let most = most.load(Ordering::Relaxed);
        println!("healthy after {alone:?} without, {crowded:?} with {most} silent connections to each server");
        assert!(crowded < time_limit(2 * alone + Duration::from_secs(2)), "{crowded:?} instead of {alone:?}");
        Ok(())
    })
    .unwrap();
}

/// Tools that are greeted and do not log in.
fn idle_tools(system: &System, address: &str, count: usize) -> anyhow::Result<Vec<Connection>> {
    let authority = std::fs::read_to_string(system.variable("ASHLAR_CA")?)?;
    let connector = Connector::new(pki::client_config(&authority, None)?, PeerRole::Tool, None);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let connected = runtime.block_on(async {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(connector.connect(address).await?);
        }
        anyhow::Ok(all)
    });
    // The connections stay as they are.
    std::mem::forget(runtime);
    connected
}

#[test]
fn a_manager_with_few_files_serves_among_300_idle_tools() {
    with_system(&small(), |system| {
        system.wait_healthy(TIMEOUT)?;
        system.kill("mdm1")?;
        let start = system.dev_command(&["start", "mdm1"])?;
        let mut limited = Command::new("bash");
        limited.args(["-c", "ulimit -n 256; exec \"$0\" \"$@\""]).arg(start.get_program()).args(start.get_args());
        shell::run(limited.env_remove("CARGO").env_remove("CARGO_MANIFEST_DIR"))?;
        system.wait_healthy(TIMEOUT)?;
        let before = system.processes()?;
        let (_, manager) = before.iter().find(|(name, _)| name == "mdm1").unwrap();
        let (address, _) = system.addresses("mdm1")?;
        let idle = idle_tools(system, &address, 300)?;
        let files = std::fs::read_dir(format!("/proc/{manager}/fd"))?.count();
        assert!(files <= 256 - 16, "{files} of 256 files are open");
        system.scli(&["volume", "add", "--name", "more", "--size", "8MiB"])?;
        system.kill("sds1")?;
        system.start("sds1")?;
        system.wait_healthy(TIMEOUT)?;
        let after = system.processes()?;
        assert!(after.contains(&("mdm1".to_owned(), *manager)), "the manager is another process");
        drop(idle);
        Ok(())
    })
    .unwrap();
}

/// The kernel counts the processor's time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

/// Seconds of the processor that a process has used.
fn used(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: f64 = fields[11..13].iter().map(|field| field.parse::<f64>().unwrap()).sum();
    ticks / TICKS_PER_SECOND
}

#[test]
fn a_scrape_is_answered_among_100_silent_connections_to_each_daemon() {
    with_system(&small(), |system| {
        system.wait_healthy(TIMEOUT)?;
        for (name, pid) in system.processes()? {
            let (_, address) = system.addresses(&name)?;
            let mut silent = Silent::connect(address, 100)?;
            let started = Instant::now();
            let mut stream = TcpStream::connect(address)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\n\r\n")?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            let took = started.elapsed();
            assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("ashlar_"), "{name}: {answer}");
            assert!(took < time_limit(Duration::from_secs(10)), "{name}: answered after {took:?}");
            assert!(silent.held() <= 16, "{name} holds {} silent connections", silent.held());
            let (before, since) = (used(pid), Instant::now());
            std::thread::sleep(Duration::from_secs(1));
            let busy = (used(pid) - before) / since.elapsed().as_secs_f64();
            assert!(!checks_speed() || busy < 0.6, "{name} keeps the processor busy at {busy}");
        }
        Ok(())
    })
    .unwrap();
}
