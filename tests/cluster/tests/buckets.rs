//! Backups to real S3 servers: Debian's Ceph gateway, and MinIO. Each runs on loopback, in the test's sandbox.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};

const CEPH_URL: &str = "http://127.0.0.1:7480";
const MINIO_URL: &str = "http://127.0.0.1:9000";
const USER: &str = "test-user";
const SECRET: &str = "test-secret";
const TIMEOUT: Duration = Duration::from_secs(240);

/// One monitor, one OSD in memory, and the gateway.
const CEPH: &str = r#"
set -eu
id=$(cat /proc/sys/kernel/random/uuid)
mkdir mon osd rgw
cat >ceph.conf <<END
[global]
fsid = $id
mon host = v2:127.0.0.1:3300
public addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = $PWD
log file = $PWD/\$name.log
mon cluster log file = $PWD/cluster.log
mon data = $PWD/mon
mon data avail crit = 0
osd data = $PWD/osd
osd objectstore = memstore
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 1
osd pool default pgp num = 1
osd pool default pg autoscale mode = off
rgw data = $PWD/rgw
rgw frontends = beast endpoint=127.0.0.1:7480
rgw thread pool size = 32
rgw bucket quota ttl = 0
END
monmaptool --create --fsid "$id" --addv a '[v2:127.0.0.1:3300]' monmap
ceph-mon --id a --mkfs --monmap monmap
ceph-mon --id a >/dev/null 2>&1
/usr/bin/python3 /usr/bin/ceph osd create
ceph-osd --id 0 --mkfs
ceph-osd --id 0 >/dev/null 2>&1
radosgw-admin user create --uid test --display-name test --access-key "$1" --secret "$2"
radosgw --name client.admin >/dev/null 2>&1
"#;

/// A signed `PUT` with this header and body.
fn put(url: &str, header: &str, body: &str) -> anyhow::Result<()> {
    let script = r#"curl -sS --fail-with-body --noproxy '*' -X PUT --aws-sigv4 aws:amz:us-east-1:s3 --user "$1" "$2" -H "$3" \
        -H "x-amz-content-sha256: $(printf %s "$4" | sha256sum | cut -d' ' -f1)" \
        -H "content-md5: $(printf %s "$4" | openssl md5 -binary | base64)" --data-binary "$4""#;
    let arguments = ["-c", script, "put", &format!("{USER}:{SECRET}"), url, header, body];
    shell::succeed("bash", &arguments).map(drop)
}

/// A bucket with Object Lock and one lifecycle rule.
fn add_bucket(url: &str, action: &str) -> anyhow::Result<()> {
    let create = || put(url, "x-amz-bucket-object-lock-enabled: true", "").map(|()| true);
    shell::wait_until("the server makes a bucket", TIMEOUT, create)?;
    let rule = format!("<Rule><ID>r</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>{action}</Rule>");
    let rules = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
    put(&format!("{url}?lifecycle="), "content-type: application/xml", &rules)
}

/// Runs `scli backup` on a bucket of the server at this URL.
fn backup(system: &System, (server, bucket): (&str, &str), line: &str) -> anyhow::Result<String> {
    let mut command = system.scli_command(&Vec::from_iter(["backup"].into_iter().chain(line.split(' '))))?;
    command.envs([("AWS_ENDPOINT_URL", server), ("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
    shell::run(command.env("NO_PROXY", "*").env("ASHLAR_BACKUPS", format!("s3://{bucket}/ashlar")))
}

fn change_and_back_up(system: &System, bucket: (&str, &str), value: u8, line: &str) -> anyhow::Result<String> {
    Client::connect(&system.nbd("data")?)?.write(0, &vec![value; 1 << 20])?;
    backup(system, bucket, line)
}

/// What every server must do. `more` goes on with the bucket `advised`.
fn try_server(server: &str, more: impl FnOnce(&System) -> anyhow::Result<()>) -> anyhow::Result<()> {
    add_bucket(
        &format!("{server}/advised"),
        "<NoncurrentVersionExpiration><NoncurrentDays>30</NoncurrentDays></NoncurrentVersionExpiration>",
    )?;
    add_bucket(&format!("{server}/expiring"), "<Expiration><Days>30</Days></Expiration>")?;
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        (1..=3).try_for_each(|value| {
            change_and_back_up(system, (server, "advised"), value, "add data --keep 2").map(drop)
        })?;
        ensure!(backup(system, (server, "advised"), "list")?.matches("data/").count() == 2);
        backup(system, (server, "advised"), "verify data")?;
        backup(system, (server, "advised"), "check")?;
        let refusal = format!("{:?}", backup(system, (server, "expiring"), "add data"));
        ensure!(refusal.contains("a lifecycle rule 'r'"), "{refusal}");
        more(system)
    })
}

fn with_ceph(folder: &Path, script: &str) -> anyhow::Result<()> {
    let mut command = shell::limited(TIMEOUT, "bash", &["-c", script, "ceph", USER, SECRET]);
    shell::run(command.current_dir(folder).env("CEPH_CONF", folder.join("ceph.conf"))).map(drop)
}

#[test]
#[ignore = "long: starts a Ceph cluster"]
fn cephs_gateway_takes_the_advised_rule_and_a_bucket_over_its_quota_can_be_emptied() {
    let folder = tempfile::tempdir().unwrap();
    with_ceph(folder.path(), CEPH).unwrap();
    try_server(CEPH_URL, |system| {
        let quota =
            "radosgw-admin quota set --bucket advised --max-objects 1 && radosgw-admin quota enable --bucket advised";
        with_ceph(folder.path(), quota)?;
        let is_full = || Ok(format!("{:?}", backup(system, (CEPH_URL, "advised"), "check")).contains("short of space"));
        shell::wait_until("the quota holds", TIMEOUT, is_full)?;
        let removed = backup(system, (CEPH_URL, "advised"), "remove data")?;
        ensure!(removed.contains("KiB freed"), "{removed}");
        backup(system, (CEPH_URL, "advised"), "verify data").map(drop)
    })
    .unwrap();
}

#[test]
#[ignore = "long: needs MinIO"]
fn minio_takes_the_advised_rule() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("minio");
    command
        .args(["server", "--address", "127.0.0.1:9000", "--certs-dir"])
        .args([folder.path(), &folder.path().join("data")]);
    command.envs([
        ("MINIO_ROOT_USER", USER),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let mut server = command.stdout(Stdio::null()).spawn().unwrap();
    let tried = try_server(MINIO_URL, |_| Ok(()));
    server.kill().and_then(|()| server.wait()).unwrap();
    tried.unwrap();
}
