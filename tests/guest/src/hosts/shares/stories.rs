//! What happens to the share and its hosts. Each story begins with two replicas that write.

use std::time::Instant;

use anyhow::ensure;

use super::{PROGRESS, SHARE, Site, TIMEOUT, daily};

/// The longest pause of an open file.
const PAUSE_S_MAX: f64 = 30.0;
/// Swarm tries to pull every image. With this name, it asks nobody but its own host.
const IMAGE: &str = "127.0.0.1:1/writer";

type Story = (&'static str, fn(&mut Site<'_>) -> anyhow::Result<String>);

pub(super) const FIRST: Story = ("a service has replicas with one share on two hosts", start_service);
pub(super) const OTHERS: [Story; 17] = [
    ("a share that both kernels have mounted writes nothing while it is idle", daily::stay_idle),
    ("an update of the service causes no handover", daily::update_service),
    ("a read-only file opens again while it is written, or an alert says why not", daily::reopen_read_only_file),
    ("a planned handover gives no error", hand_over),
    ("no program on either host notices 20 handovers", daily::hand_over_under_load),
    ("a full share keeps its locks through two handovers", daily::fill_up),
    ("an upgrade of the data clients gives no error", upgrade),
    ("killed owners lose no synced line and no lock", kill_owners),
    ("a crashed or hung Ganesha is restarted, also without managers", break_ganesha),
    ("an owner that is cut off from the managers passes no error on", cut_off),
    ("the share grows, and its owner writes more to it than it has memory", fill_memory),
    ("an ext4 volume and a share grow by themselves to three times their size", grow_by_themselves),
    ("a reboot of the owner loses nothing", reboot),
    ("after a power cut of the owner, its lock is freed and the other one stays", cut_power),
    ("a ReadWriteMany claim is written from both hosts, and a removed user gets errors", claim),
    ("the image of the chart serves the share from a pod", serve_from_pod),
    ("a host with a hung share shuts down", shut_down_hung),
];

fn longest(pauses: impl IntoIterator<Item = f64>) -> anyhow::Result<String> {
    let longest = pauses.into_iter().fold(0.0, f64::max);
    ensure!(longest <= PAUSE_S_MAX, "an open file has paused for {longest:.1} s");
    Ok(format!("open files paused for {longest:.1} s at most"))
}

fn start_service(site: &mut Site<'_>) -> anyhow::Result<String> {
    site.hosts.iter_mut().try_for_each(|host| host.start_network())?;
    let token = |name| site.system.scli(&["system", "docker-token", name]);
    let tokens = [token("host0")?, token("host1")?];
    site.on_both(|host| {
        format!(
            "set -e
            echo host{host} | tee /etc/hostname >/proc/sys/kernel/hostname
            echo {} >/run/token && ashlar-docker join --token-file /run/token
            systemctl enable --now docker
            tar -ch /usr/local/bin/guest $(ldd /usr/local/bin/guest | grep -o '/[^ ]*') | docker import - {IMAGE}
            mkdir -p /srv/progress && touch {PROGRESS}
            ! ss -Hltun | grep -E ':(111|2049|7070) '",
            tokens[host].trim()
        )
    })?;
    // An emulated host answers late.
    let join =
        site.hosts[0].run("docker swarm init --advertise-addr eth1 --dispatcher-heartbeat 10m | grep -- --token")?;
    site.hosts[1].run(&join)?;
    let volume = "src=uploads,dst=/uploads,volume-driver=ashlar,volume-opt=access=many,volume-opt=size=256MiB";
    site.on_both(|host| format!("ln -s /uploads/host{host} /srv/progress/file"))?;
    site.hosts[0].run(&format!(
        "docker service create --detach --no-resolve-image --name web --mode global --network host --stop-signal KILL \
         --mount {volume} --mount type=bind,src=/srv/progress,dst=/srv/progress \
         {IMAGE} /usr/local/bin/guest lines /srv/progress/file {PROGRESS}"
    ))?;
    let pauses = site.check()?;
    site.on_both(|_| {
        format!("until grep -x 4096 /sys/class/bdi/$(mountpoint -d {SHARE})/read_ahead_kb; do sleep 1; done")
    })?;
    longest(pauses)
}

fn hand_over(site: &mut Site<'_>) -> anyhow::Result<String> {
    let waited = site.hand_over("uploads", &format!("{SHARE}/after-handover"))?;
    Ok(format!("{}, and a new file for {waited:.1} s", longest(site.check()?)?))
}

/// An emulated host writes slowly, and grows a file system slowly too.
fn grow_by_themselves(site: &mut Site<'_>) -> anyhow::Result<String> {
    site.hosts[0].run("tar -ch /bin/dd $(ldd /bin/dd | grep -o '/[^ ]*') | docker import - dd")?;
    let mut sizes = Vec::new();
    for access in ["one", "many"] {
        let name = format!("growing-{access}");
        site.hosts[0].run(&format!(
            "set -e
            docker volume create -d ashlar -o size=128MiB -o max-size=1GiB -o access={access} {name}
            docker run --rm --network none -v {name}:/d dd /bin/dd if=/dev/zero of=/d/f bs=256K count=1536 oflag=dsync"
        ))?;
        let shown: serde_json::Value =
            serde_json::from_str(&site.system.scli(&["volume", "show", &name, "--output", "json"])?)?;
        sizes.push(format!("access={access} has {} MiB", shown["size_bytes"].as_u64().unwrap_or_default() >> 20));
        site.hosts[0].run(&format!("until docker volume rm {name}; do sleep 1; done"))?;
    }
    Ok(format!("{}; {}", sizes.join(", "), longest(site.check()?)?))
}

fn upgrade(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    for host in [owner, 1 - owner] {
        site.hosts[host].run(
            "main() { systemctl show --property=MainPID --value ashlar-sdc; }
            old=$(main) && dpkg --install /opt/packages/ashlar-sdc_*.deb && [ $(main) != $old ]",
        )?;
    }
    longest(site.check()?)
}

/// Every second owner dies as soon as both replicas write again, which may be within the grace period.
fn kill_owners(site: &mut Site<'_>) -> anyhow::Result<String> {
    let mut pauses = Vec::new();
    for round in (0..site.kills).rev() {
        let owner = site.owner("uploads")?;
        site.hosts[owner]
            .run("systemctl kill --signal=KILL --kill-whom=main ashlar-sdc && systemctl stop ashlar-sdc")?;
        site.wait_for_owner("uploads", 1 - owner)?;
        site.hosts[owner].run("systemctl start ashlar-sdc")?;
        pauses.push(if round % 2 == 0 { site.check()? } else { [site.progress(0)?.1, site.progress(1)?.1] });
    }
    let mut pauses = pauses.concat();
    pauses.sort_by(f64::total_cmp);
    Ok(format!("median {:.1} s; {}", pauses.get(site.kills).unwrap_or(&0.0), longest(pauses.clone())?))
}

fn break_ganesha(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    site.system.kill("mdm1")?;
    let mut figures = Vec::new();
    for signal in ["KILL", "STOP"] {
        site.hosts[owner].run(&format!("kill -{signal} $(pidof ganesha.nfsd)"))?;
        figures.push(format!("{signal}: {}", longest(site.check()?)?));
    }
    site.system.start("mdm1")?;
    Ok(figures.join("; "))
}

/// It keeps its lease until the fence, so Ganesha gets errors while users are still connected.
fn cut_off(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    let manager: std::net::SocketAddr = site.system.addresses("mdm1")?.0.parse()?;
    site.hosts[owner].run(&format!("ip route add blackhole {}", manager.ip()))?;
    site.wait_for("uploads", |share| share["owner"] != format!("host{owner}").as_str() && share["state"] == "serving")?;
    site.hosts[owner].run(&format!("ip route del blackhole {}", manager.ip()))?;
    longest(site.check()?)
}

/// The lines wait behind the large file, so their pause has no limit. A very slow owner may even be replaced.
fn fill_memory(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    site.system.scli(&["volume", "resize", "uploads", "--size", "1GiB"])?;
    site.hosts[owner].run(&format!(
        "set -e
        until [ $(df -m --output=size {SHARE} | tail -n 1) -gt 900 ]; do sleep 1; done
        mount -t tmpfs -o size=100% ballast /mnt
        fallocate -l $(awk '/^MemAvailable/ {{ print $2 - 150000 }}' /proc/meminfo)K /mnt/ballast
        dd if=/dev/zero of={SHARE}/large bs=1M count=300 conv=fsync
        umount /mnt && rm {SHARE}/large"
    ))?;
    site.hosts[owner].heard_nothing_of("out of memory")?;
    Ok(format!("open files paused for {:.1?} s", site.check()?))
}

fn reboot(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    let began = Instant::now();
    site.hosts[owner].machine.end("reboot", TIMEOUT)?;
    let down = began.elapsed().as_secs_f64();
    site.power_on(owner)?;
    Ok(format!("down in {down:.1} s, {}", longest(site.check()?)?))
}

fn cut_power(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    // Docker does not sync its own files.
    site.hosts[owner].machine.end("sync -f /; echo b >/proc/sysrq-trigger", TIMEOUT)?;
    let began = Instant::now();
    site.hosts[1 - owner].run(&format!("until flock --nonblock 3 3>>{SHARE}/host{owner}; do sleep 1; done"))?;
    let freed = began.elapsed().as_secs_f64();
    site.power_on(owner)?;
    Ok(format!("{}, and the lock was free after {freed:.1} s", longest(site.check()?)?))
}

fn claim(site: &mut Site<'_>) -> anyhow::Result<String> {
    let managers = site.system.variable("ASHLAR_MDM")?;
    let pod = |host, event| {
        format!(
            "ASHLAR_CSI_MDM={managers} ASHLAR_CSI_USER=docker-host{host} \
             ASHLAR_CSI_PASSWORD_FILE=/etc/ashlar/docker-password csi-stories --pod {event}"
        )
    };
    site.on_both(|host| format!("{} && echo {host} >/srv/pod/{host} && chmod g+s /srv/pod", pod(host, "start")))?;
    let read = site.on_both(|_| "cat /srv/pod/0 /srv/pod/1".to_owned())?;
    ensure!(read == ["0\n1"; 2], "{read:?}");
    let owner = site.owner("claim")?;
    site.system.scli(&["volume", "unmap", "claim", "--sdc", &format!("host{}", 1 - owner)])?;
    let error = site.hosts[1 - owner].run("! touch /srv/pod/late")?;
    site.hosts[owner].run("[ ! -e /srv/pod/late ]")?;
    site.on_both(|host| pod(host, "stop"))?;
    site.system.scli(&["volume", "remove", "claim"])?;
    site.check()?;
    Ok(error)
}

fn serve_from_pod(site: &mut Site<'_>) -> anyhow::Result<String> {
    let next = 1 - site.owner("uploads")?;
    site.hosts[next].run("systemctl stop ashlar-sdc && pod start client")?;
    site.check()?;
    hand_over(site)?;
    site.hosts[next].run("pod stop client KILL && pod start client")?;
    let pauses = site.check()?;
    site.hosts[next].run("pod stop client TERM && systemctl start ashlar-sdc")?;
    longest(pauses.into_iter().chain(site.check()?))
}

/// Without managers, nobody replaces the owner. This story ends both hosts.
fn shut_down_hung(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    site.system.kill("mdm1")?;
    site.hosts[owner].machine.end("echo b >/proc/sysrq-trigger", TIMEOUT)?;
    let began = Instant::now();
    site.hosts[1 - owner].machine.end("reboot", TIMEOUT)?;
    site.system.start("mdm1")?;
    Ok(format!("down in {:.1} s", began.elapsed().as_secs_f64()))
}
