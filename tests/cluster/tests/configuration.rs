//! An administrator tries a configuration before relying on it: `check` of each daemon, and `scli event test`.

use std::io::read_to_string;
use std::net::TcpListener;
use std::process::{Command, Output};
use std::time::Duration;

use cluster::programs;
use cluster::system::{Options, with_system};
use serde_json::Value;

const MDM: &str = "name = 'm'\ndata_directory = 'data'\nlisten = '127.0.0.1:6611'\npeer_listen = '127.0.0.1:9011'\n";
const SDS: &str = "name = 's'\ndata_directory = 'data'\nlisten = '127.0.0.1:7072'\n";
const SDC: &str = "data_directory = 'data'\n";

/// The exit code, the standard output and the standard error.
fn parts(output: Output) -> (Option<i32>, String, String) {
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    (output.status.code(), out, errors)
}

fn check(program: &str, config: &str) -> (Option<i32>, String, String) {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("file.toml"), config).expect("written");
    let mut command = Command::new(programs::path(program).expect("built"));
    let output = command.args(["check", "--config", "file.toml"]).current_dir(&folder).output().expect("starts");
    assert_eq!(folder.path().read_dir().expect("a folder").count(), 1, "{program} check created something");
    parts(output)
}

#[test]
fn check_prints_the_defaults_as_a_valid_file() {
    for (program, config, defaults) in [
        ("mdm", MDM, ["\naddress = \"127.0.0.1:6611\"", "peer_address = \"127.0.0.1:9011\""]),
        ("sds", SDS, ["disk_engine = \"auto\"", "scrub_period_s = 604800"]),
        ("sdt", SDC, ["name = \"", "[encryption]"]),
        ("replicator", SDC, ["name = \"replicator-", "listen = \"0.0.0.0:11088\""]),
        ("sdc", SDC, ["nbd_mode = \"0600\"", "run_directory = \"/run/ashlar/nbd.devices\""]),
    ] {
        let (code, out, errors) = check(program, config);
        assert!(code == Some(0) && defaults.iter().all(|line| out.contains(line)), "{out}{errors}");
        assert_eq!(check(program, &out), (Some(0), out, String::new()));
    }
}

#[test]
fn check_hides_secrets_and_warns_of_files_that_are_needed_later() {
    let events = "[events]\nwebhook = 'http://s3cret:s3cret@localhost/s3cret?s3cret'\n[events.mail]\nhost = 'localhost'\n\
                  user = 'u'\npassword_file = 'missing'\nfrom = 'a@example.org'\nto = ['b@example.org']";
    let directory = "[directory]\nurl = 'ldaps://localhost'\nauthority = 'a'\nbind_name = 'cn=a'\nbase = 'dc=b'\n\
                     bind_password_file = 'missing'\ngroups = [{ name = 'cn=g', role = 'monitor' }]";
    let keys = "[encryption.keys]\none.command = ['touch', 's3cret']\ntwo.file = 'missing'";
    for (program, config, shown) in [
        ("mdm", [MDM, events], "port = 587"),
        ("mdm", [MDM, directory], "role = \"Monitor\""),
        ("sdc", [SDC, keys], "[\"touch\", \"(hidden)\"]"),
    ] {
        let (code, out, errors) = check(program, &config.concat());
        assert!(code == Some(0) && out.contains(shown) && !out.contains("s3cret"), "{out}{errors}");
        assert!(errors.starts_with("warning: ") && errors.contains("cannot read missing"), "{errors}");
    }
}

#[test]
fn check_refuses_in_one_line_what_would_keep_a_daemon_from_starting() {
    let network = "[nbd_network]\nlisten = '127.0.0.1:10809'\ncertificate = 'c'\nkey = 'k'\nauthority = 'a'";
    for (program, config, said) in [
        ("mdm", [MDM, "gateway_key = 'k'"], "gateway_certificate"),
        ("mdm", [MDM, "metrics_listen = '0.0.0.0:9011'"], "peer_listen and metrics_listen both use port 9011"),
        ("sds", [SDS, "metrics_listen = '127.0.0.1:7072'"], "both use port 7072"),
        ("sdc", [SDC, &format!("metrics_listen = '[::]:10809'\n{network}")], "both use port 10809"),
        ("sds", [SDS, "lisen = 1"], "line 4: unknown key `lisen`"),
        ("sdt", [SDC, "[encryption.volumes]\ndb = 'none'"], "only encryption.keys"),
        ("replicator", [SDC, "metrics_listen = '0.0.0.0:11088'"], "both use port 11088"),
        ("sdc", [SDC, "data_threads = 9"], "data_threads"),
        ("sdc", [SDC, "metrics_listen = '9100'"], "ip:port"),
        ("sdc", [SDC, "nbd_group = 'no such group'"], "nbd_group"),
        ("sdc", [SDC, network], "nbd_network"),
    ] {
        let (code, out, errors) = check(program, &config.concat());
        assert_eq!((code, out.as_str(), errors.lines().count()), (Some(1), "", 1), "{errors}");
        assert!(errors.contains(said), "{errors}");
    }
}

#[test]
fn event_test_succeeds_only_if_there_are_receivers_and_they_accept_the_message() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let (code, _, errors) = parts(system.try_scli(&["event", "test"])?);
        assert!(code == Some(1) && errors.contains("MDM mdm1 has no receiver of events"), "{errors}");
        let file = system.directory().join("mdm1.toml");
        let configure = |more: String| {
            std::fs::write(&file, std::fs::read_to_string(&file)? + &more)?;
            system.stop("mdm1")?;
            system.start("mdm1")
        };

        let log_server = TcpListener::bind("127.0.0.1:0")?;
        configure(format!("\n[events]\nsyslog = 'tcp://{}'\n", log_server.local_addr()?))?;
        let (log, logged) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            log_server.incoming().try_for_each(|stream| log.send(stream.and_then(read_to_string)))
        });
        assert_eq!(
            system.scli(&["event", "test"])?.trim_end(),
            "Test message from MDM mdm1:\n  syslog   OK      127.0.0.1 accepted it"
        );
        while !logged.recv_timeout(Duration::from_secs(60))??.contains("ashlar - test - Test message") {}

        let hangs_up = TcpListener::bind("127.0.0.1:0")?;
        configure(format!("webhook = 'http://{}/s3cret'\n", hangs_up.local_addr()?))?;
        std::thread::spawn(move || hangs_up.incoming().for_each(drop));
        let (code, out, _) = parts(system.try_scli(&["--output", "json", "event", "test"])?);
        let results = &serde_json::from_str::<Value>(&out)?["results"];
        assert!(results[0]["error"].is_null() && results[1]["error"].is_string(), "{out}");
        assert!(code == Some(1) && !out.contains("s3cret"), "{code:?} {out}");
        Ok(())
    })
    .unwrap();
}
