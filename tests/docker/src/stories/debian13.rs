//! What needs the programs of Debian 13: Podman's Quadlet, Compose 2, and Docker's containerd image store.
//!
//! They run under systemd in a container on one of the hosts, and use that host's plugin.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::host::Host;
use crate::shell::{self, wait_until};
use crate::site::Site;
use crate::stories::rollback::remove_snapshots;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Unpacks the system. The plugin runs outside it, so its unit there does nothing.
const UNPACK: &str = r#"set -euo pipefail
read -r suite packages <tests/installer/docker-debian
cache=${ASHLAR_GUEST_CACHE:-${CARGO_TARGET_DIR:-target}/guest}
mkdir "$1"
tar -C "$1" -xpf "$(tests/guest/debian "$cache/host-$suite" "$suite" "$packages")" --exclude='./dev/*'
tests/docker/image postgres >"$1/srv/postgres.tar"
cp plugin/examples/shop-db.* "$1/srv"
grep -A8 -m1 '^```toml' docs/guides/use-podman.md | sed '1d; /^```/,$d' >"$1/etc/containers/containers.conf"
mkdir -p "$1"/etc/{docker,containers/containers.conf.d}
cd "$1/etc"
printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n' >systemd/system/ashlar-docker.service
printf '[containers]\nnetns = "none"\ndefault_ulimits = []\npids_limit = 0\n' >containers/containers.conf.d/nested.conf
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n' >containers/storage.conf
echo '{"bridge": "none", "iptables": false, "ip6tables": false, "features": {"containerd-snapshotter": true}}' >docker/daemon.json
rm -f systemd/system/*.wants/{docker,containerd,ssh,networking,nvm,smart,lvm,blk}*"#;

/// Starts it in a control group of its own. It sees the volumes that the plugin mounts later.
const BOOT: &str = r#"set -euo pipefail
root=$1 home=$2
for point in $(findmnt -rno TARGET -t cgroup2) $(findmnt -rno TARGET -t cgroup -O name=systemd || true); do
    mkdir -p "$point$3-debian13"
    echo $$ >"$point$3-debian13/cgroup.procs"
done
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
exec systemd-nspawn --quiet --directory "$root" --machine "debian13-$$" --register=no --keep-unit --boot --console=pipe \
    --capability=all --system-call-filter='bpf @keyring' --bind=/run/docker/plugins --bind="${home%/*}" --bind-ro="$4:/opt/ashlar""#;

struct Debian<'a> {
    site: &'a Site,
    host: &'a Host,
    machine: Child,
}

impl Debian<'_> {
    fn init(&self) -> anyhow::Result<String> {
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.machine.id()))?;
        Ok(children.split(' ').next().unwrap_or_default().to_owned())
    }

    /// Runs lines as its root, with the programs under test.
    fn bash(&self, lines: &str) -> anyhow::Result<String> {
        let home = self.host.home().display();
        let start = format!(
            "set -euxo pipefail; cd /srv; PATH=/opt/ashlar:/usr/sbin:/usr/bin\n\
             ashlar-docker() {{ command ashlar-docker --config {home}/docker.toml \"$@\"; }}\n"
        );
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init()?, "bash", "-c", &(start + lines)]).env_clear();
        let login = self.site.scli_command(&[])?;
        command.envs(login.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("PATH", "/usr/bin").env("HOME", "/srv");
        shell::run(command.env("ASHLAR_SDC_SOCKET", format!("{home}/run/sdc.sock")))
    }

    fn soon(&self, lines: &str) -> anyhow::Result<()> {
        wait_until(lines, TIMEOUT, || self.bash(lines).map(|_| true)).map(drop)
    }
}

fn with_debian(site: &Site, body: impl FnOnce(&Debian) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let host = site.hosts.last().context("a site has hosts")?;
    let (folder, home) = (tempfile::tempdir()?, host.home().display().to_string());
    let root = folder.path().join("root").display().to_string();
    shell::succeed("bash", &["-c", UNPACK, "bash", &root])?;
    host.bash(&format!("mount --bind {home}/volumes {home}/volumes; mount --make-shared {home}/volumes"))?;
    let mut boot = host.inside("bash");
    boot.args(["-c", BOOT, "bash", &root, &home, &host.cgroup()]).arg(site.program(""));
    let mut debian = Debian { site, host, machine: boot.stdin(Stdio::null()).stdout(Stdio::null()).spawn()? };
    let told = debian.soon("systemctl is-active multi-user.target").and_then(|()| body(&debian));
    let told = told.with_context(|| debian.bash("journalctl -n 40 --no-pager").unwrap_or_default());
    let ended = debian.init().and_then(|init| shell::succeed("bash", &["-c", "kill -KILL $0", &init]));
    debian.machine.wait()?;
    host.bash(&format!("umount --recursive --lazy {home}/volumes"))?;
    told.and(ended.map(drop))
}

/// The example and the settings of the manual, as they are written.
pub fn the_quadlet_example_keeps_its_rows(site: &mut Site) -> anyhow::Result<()> {
    with_debian(site, |debian| {
        let sql = |query: &str| format!("podman exec shop-db psql -U postgres -qAtc '{query}'");
        let checked = debian.bash("ashlar-docker check")?;
        ensure!(checked.contains("ok: Podman has the driver 'ashlar'"), "{checked}");
        debian.bash(
            "podman import --change 'CMD [\"/start\"]' --change 'STOPSIGNAL 2' postgres.tar docker.io/library/postgres:15\n\
             cp shop-db.* /etc/containers/systemd; sed -n 's/^#   //p' shop-db.container | bash -e",
        )?;
        debian.soon(&sql("create table kept as select 42 as n"))?;
        let volume = site.hosts[0].inspect("shop-db")?;
        ensure!(
            volume["Status"]["size-bytes"] == 1 << 30 && volume["Status"]["mapped"][0]["host"] == *debian.host.name
        );
        debian.bash("systemctl stop shop-db shop-db-volume")?;
        wait_until("the volume is released", TIMEOUT, || Ok(site.mapped()?.is_empty()))?;
        // As on another host, whose Podman has never heard of the volume.
        debian.bash(
            "podman save -o image.tar postgres:15; podman secret rm shop-db; rm -r /var/lib/containers/storage",
        )?;
        debian.bash("podman load -i image.tar; sed -n 's/^#   //p' shop-db.container | bash -e")?;
        debian.soon(&format!("[[ $({}) == 42 ]]", sql("table kept")))?;
        debian.bash("systemctl stop shop-db; podman volume rm shop-db").map(drop)
    })
}

const COMPOSE_FILE: &str = "name: house\n\
    services: {web: {image: 'web:latest', command: sleep 1000, network_mode: none, stop_grace_period: 0s, volumes: ['pages:/d']}}\n\
    volumes: {pages: {driver: local}}";

pub fn compose_takes_an_imported_volume_and_a_saved_image_outlives_its_tag(site: &mut Site) -> anyhow::Result<()> {
    with_debian(site, |debian| {
        debian.bash(&format!(
            "systemctl start docker; docker info | grep io.containerd.snapshotter; echo \"{COMPOSE_FILE}\" >compose.yaml\n\
             docker import --change 'ENV RELEASE=1' postgres.tar web:latest\n\
             docker compose up --detach; docker compose exec -T web sh -c 'echo old >/d/f'\n\
             if ashlar-docker import house_pages --no-wait; then false; fi\n\
             docker compose down --volumes || true"
        ))?;
        // The switch relies on this: without its directory, a local volume starts no container.
        debian.bash(
            "cd /var/lib/docker/volumes/house_pages; mv _data aside; systemctl restart docker\n\
             if docker run --rm --network none -v house_pages:/d web true; then false; fi; mv -T aside _data\n\
             ashlar-docker import house_pages; systemctl restart docker",
        )?;
        let said = debian.bash("sed -i s/local/ashlar/ compose.yaml; docker compose up --detach 2>&1")?;
        ensure!(!said.to_lowercase().contains("warn"), "{said}");
        let found = debian.bash(
            "{ scli protect web; docker import --change 'ENV RELEASE=2' postgres.tar web:latest; docker compose up --detach\n\
             docker compose exec -T web sh -c 'echo new >/d/f'; docker image prune --force; scli rollback web; } >&2\n\
             docker exec house-web-1 sh -c 'echo $RELEASE $(cat /d/f)'",
        )?;
        ensure!(found == "1 old", "{found}");
        remove_snapshots(site)?;
        let left = debian.bash("docker compose down --volumes >&2; docker volume ls --quiet --filter name=house")?;
        ensure!(left == "house_pages-before-ashlar", "{left}");
        Ok(())
    })
}
