//! Hosts as people have them: Debian with systemd as its first process, and our package. What they promise is about their
//! beginnings and ends, so each boots several times from its disk. The servers are outside.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::shell;
use cluster::system::{Options, System, with_system};

pub mod disks;
pub mod initiator;
pub mod pods;
pub mod shares;
mod whole;

use crate::initrd;
use crate::machine::Machine;
use crate::network::Tap;
use crate::steps::{Side, on_side};

/// Commands that wait for daemons, or for a boot; everything is emulated, maybe on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(480);

/// A promise and what keeps it; it says what it measured.
type Story = (&'static str, fn(&mut Host<'_>) -> anyhow::Result<String>);

/// Every host begins with this.
const JOIN: Story = ("a host joins and mounts a volume as the guide says it", join);

/// For the first kernel. Each begins where the one before has ended.
const FIRST: [Story; 4] = [
    ("systemd brings the data client back as often as it is killed", kills),
    ("a reboot loses nothing that was written, and the volume is mounted again however late the network comes", reboot),
    ("a volume that is renamed stays mounted", rename),
    ("OpenStack's connector attaches a volume and lets it go", openstack),
];

/// The host is a system of its own from here on. For the last kernel, beside what runs on the first: a whole system, emulated,
/// needs the time of a processor.
const LAST: [Story; 2] = [
    ("a host with all parts of a system is turned off and loses nothing that was written", whole::power_off),
    ("a host with all parts of a system and little memory writes more than that", whole::short_of_memory),
];

/// A host that is on.
struct Host<'a> {
    system: &'a System,
    kernel: &'a Path,
    folder: &'a Path,
    machine: Machine,
}

fn boot(system: &System, kernel: &Path, folder: &Path) -> anyhow::Result<Machine> {
    Machine::boot(kernel, &folder.join("initrd"), folder, Tap::create(system)?, Some(&folder.join("disk")))
}

impl Host<'_> {
    /// Runs a line on the host and demands success.
    fn run(&mut self, line: &str) -> anyhow::Result<String> {
        self.machine.run(line, TIMEOUT)
    }

    /// Gives the host its address, now and at each boot.
    fn start_network(&mut self) -> anyhow::Result<()> {
        // The test's shell is there before the folders that systemd makes at a boot.
        let line = "set -e
        systemctl start sysinit.target
        own=$(sed -n \"s/.*own=\\([^ ]*\\).*/\\1/p\" /proc/cmdline)
        printf \"auto eth1\\niface eth1 inet static\\n    address $own/24\\n\" >>/etc/network/interfaces
        ifup eth1";
        self.run(line).map(drop)
    }

    /// Demands that the kernel has not said what a pattern finds.
    fn heard_nothing_of(&mut self, pattern: &str) -> anyhow::Result<()> {
        let found = self.machine.try_run(&format!("dmesg | grep -iE \"{pattern}\""), TIMEOUT)?;
        ensure!(found.status == 1, "the kernel says: {}", found.text);
        Ok(())
    }

    /// Ends the host by a command and turns it on again.
    fn again(&mut self, line: &str) -> anyhow::Result<String> {
        let started = Instant::now();
        self.machine.end(line, TIMEOUT)?;
        let ended = started.elapsed().as_secs_f64();
        self.machine = boot(self.system, self.kernel, self.folder)?;
        Ok(format!("down in {ended:.1} s, up in {:.1} s", started.elapsed().as_secs_f64() - ended))
    }

    /// Copies [`FILES`] to the volume and says how many MiB on their way to disks are in memory still.
    fn keep(&mut self) -> anyhow::Result<u64> {
        let unwritten = self.run(&format!(
            "set -e
            mkdir /srv/data/kept
            cp -a {FILES} /srv/data/kept
            awk \"/^Dirty/ {{ print int(\\$2 / 1024) }}\" /proc/meminfo"
        ))?;
        let unwritten = unwritten.trim().parse()?;
        ensure!(unwritten >= 4, "only {unwritten} MiB were not written yet");
        Ok(unwritten)
    }

    /// What [`Host::keep`] copied is the same as where it came from.
    fn compare_kept(&mut self) -> anyhow::Result<()> {
        let compare = "diff -r --no-dereference $file /srv/data/kept/${file##*/} || exit 1";
        self.run(&format!("for file in {FILES}; do {compare}; done")).map(drop)
    }

    /// The last words of the host, on the standard error.
    fn complain(&mut self) {
        eprintln!("---- console ----\n{}", self.machine.console());
        for line in [
            "systemctl list-jobs",
            "systemctl --failed",
            "ip -br addr",
            "journalctl -b --no-pager -n 80",
            "tail -n 30 /var/lib/pods/*/log",
        ] {
            match self.machine.try_run(line, Duration::from_secs(60)) {
                Ok(done) => eprintln!("---- {line} ----\n{}", done.text),
                Err(error) => eprintln!("---- {line}: {error:#}"),
            }
        }
    }
}

/// Goes through the stories on each kernel, side by side, with the disk that `tests/guest/image` has made. With `only`, those whose
/// names contain it run on every kernel.
pub fn run(kernels: &[PathBuf], side: Option<Side>, disk: &Path, only: Option<&str>) -> anyhow::Result<()> {
    on_side(side, kernels, |index, kernel| {
        let options = Options {
            mdm: 1,
            sds: 2,
            devices: 1,
            device_size: "2GiB",
            volumes: vec!["spare:64MiB"],
            isolate: true,
            ..Options::default()
        };
        let is_wanted = |story: &Story, is_here: bool| only.map_or(is_here, |only| story.0.contains(only));
        let first = FIRST.into_iter().filter(|story| is_wanted(story, index == 0));
        let last = LAST.into_iter().filter(|story| is_wanted(story, index + 1 == kernels.len()));
        let wanted: Vec<Story> = [JOIN].into_iter().chain(first).chain(last).collect();
        with_system(&options, |system| on_kernel(system, kernel, disk, &wanted, boot))
    })
}

fn on_kernel(
    system: &System,
    kernel: &Path,
    disk: &Path,
    stories: &[Story],
    boot: fn(&System, &Path, &Path) -> anyhow::Result<Machine>,
) -> anyhow::Result<()> {
    let release = initrd::release(kernel)?;
    let folder = tempfile::Builder::new().prefix("ashlar-guest-").tempdir()?;
    let folder = folder.path();
    let own = folder.join("disk");
    shell::succeed("cp", &["--sparse=always", &disk.display().to_string(), &own.display().to_string()])?;
    std::fs::write(folder.join("initrd"), initrd::for_disk(kernel)?).context("cannot write the archive")?;
    let mut host = Host { system, kernel, folder, machine: boot(system, kernel, folder)? };
    for (name, story) in stories {
        let started = Instant::now();
        match story(&mut host) {
            Ok(figures) => println!("{release}: {name}: {:.1} s; {figures}", started.elapsed().as_secs_f64()),
            Err(error) => {
                host.complain();
                let after = started.elapsed().as_secs_f64();
                return Err(error.context(format!("{name}: no, on {release}, after {after:.1} s")));
            }
        }
    }
    Ok(())
}

/// The host gets its address, joins, and has a volume mounted at boot.
fn join(host: &mut Host<'_>) -> anyhow::Result<String> {
    let token = host.system.scli(&["system", "join-token"])?;
    let token = token.lines().last().context("no token")?.trim();
    host.start_network()?;
    host.run(&format!(
        "set -e
        printf \"name = \\\"guest\\\"\\ndata_directory = \\\"/var/lib/ashlar/sdc\\\"\\n\" >/etc/ashlar/sdc.toml
        sdc join --token {token}
        systemctl enable --now ashlar-sdc"
    ))?;
    host.system.scli(&["volume", "add", "--name", "data", "--size", "384MiB"])?;
    host.system.scli(&["volume", "map", "data", "--sdc", "guest"])?;
    let guide = include_str!("../../../docs/guides/create-a-volume.md");
    let line = guide.lines().find(|line| line.starts_with("/dev/ashlar/data "));
    let line = line.context("docs/guides/create-a-volume.md has no line for /etc/fstab")?;
    host.run(&format!(
        "set -e
        until [ -b /dev/ashlar/data ]; do sleep 1; done
        mke2fs -q -t ext4 -b 4096 -N 4096 /dev/ashlar/data
        mkdir -p /srv/data
        echo \"{line}\" >>/etc/fstab
        systemctl daemon-reload
        mount /srv/data"
    ))?;
    // By the device that ScaleIO's module has, as its clients ask it.
    let asked = host.run(
        "python3 -c \"import fcntl, uuid
answer = fcntl.ioctl(open(\\\"/dev/scini\\\", \\\"r+b\\\", 0), 0x610e, bytes(24))
print(str(uuid.UUID(bytes=answer[8:])).upper())\"",
    )?;
    ensure!(asked == host.run("drv_cfg --query_guid")?, "/dev/scini gives another identity: {asked}");
    Ok(line.to_owned())
}

/// os-brick, as it is published, asks the gateway and the host's own device for all that it wants to know.
fn openstack(host: &mut Host<'_>) -> anyhow::Result<String> {
    host.system.scli(&["volume", "add", "--name", "cinder", "--size", "16MiB"])?;
    let volume: serde_json::Value =
        serde_json::from_str(&host.system.scli(&["-o", "json", "volume", "show", "cinder"])?)?;
    let id = volume["id"].as_str().context("a volume has an id")?;
    let (address, _) = host.system.addresses("mdm1")?;
    let gateway = address.rsplit_once(':').context("an address has a port")?.0;
    let authority = std::fs::read_to_string(host.system.variable("ASHLAR_CA")?)?;
    host.run(&format!("echo \"{}\" >/run/authority.pem", authority.trim()))?;
    let password = std::fs::read_to_string(host.system.directory().join("admin-password"))?;
    let told = host.run(&format!("python3 /usr/local/bin/connector.py {gateway} {} {id}", password.trim()))?;
    ensure!(told.contains("/dev/disk/by-id/emc-vol-") && told.contains(&format!(" {}", 16 << 20)), "{told}");
    host.run(&format!("! ls /dev/disk/by-id | grep {id}"))?;
    host.system.scli(&["volume", "remove", "cinder"])?;
    Ok(told.trim().to_owned())
}

/// Six SIGKILLs in a row, each as soon as systemd has started the next process, under a load that compares what it reads.
fn kills(host: &mut Host<'_>) -> anyhow::Result<String> {
    let text = host.run(
        "set -e
        guest churn /srv/data/load --until /run/stop >/run/load 2>&1 & load=$!
        until grep -q begun /run/load; do sleep 0.3; done
        began=$(date +%s)
        # Not by name: a child of the data client has its name too, until it has started its own program.
        main_pid() { systemctl show --property=MainPID --value ashlar-sdc; }
        new=$(main_pid)
        for round in 1 2 3 4 5 6; do
            old=$new
            [ $old -gt 0 ]
            kill -KILL $old
            while [ $new = 0 ] || [ $new = $old ]; do sleep 0.3; new=$(main_pid); done
        done
        echo six in $(($(date +%s) - began)) s
        touch /run/stop
        wait $load || { cat /run/load; exit 1; }
        grep operations /run/load
        guest check /srv/data/load
        rm -r /srv/data/load",
    )?;
    host.heard_nothing_of("i/o error|ext4-fs (error|warning)")?;
    Ok(text.replace('\n', ", "))
}

/// What is written before the reboot and must be there after it: large files and many small ones.
const FILES: &str = "/usr/bin/sdc /usr/local/bin/guest /usr/lib/udev";

/// What is still in memory when the host is told to end is there when it is back. Its network comes after systemd has given up
/// what it waits for with its own patience.
fn reboot(host: &mut Host<'_>) -> anyhow::Result<String> {
    host.run(
        "set -e
        sed -i \"s/^auto eth1//\" /etc/network/interfaces
        echo \"/dev/ashlar/other /mnt ext4 _netdev,nofail 0 0\" >>/etc/fstab
        sync",
    )?;
    let unwritten = host.keep()?;
    let took = host.again("reboot")?;
    host.run(
        "until jobs=$(systemctl list-jobs)
            echo $jobs | grep -q ashlar-data && ! echo $jobs | grep -q ashlar-other
        do sleep 1; done
        ifup eth1",
    )?;
    let up = Instant::now();
    host.run("until mountpoint -q /srv/data; do sleep 1; done")?;
    let mounted = up.elapsed().as_secs_f64();
    host.heard_nothing_of("ext4-fs.*(recovery|error)")?;
    host.compare_kept()?;
    Ok(format!("{unwritten} MiB were unwritten, {took}, mounted {mounted:.1} s after the network was there"))
}

/// By fstab a mount hangs on a name of its device, and systemd unmounts it with that.
fn rename(host: &mut Host<'_>) -> anyhow::Result<String> {
    for (from, to) in [("data", "other-name"), ("other-name", "data")] {
        host.system.scli(&["volume", "rename", from, "--new-name", to])?;
        host.run(&format!("while [ -e /dev/ashlar/{from} ]; do sleep 0.3; done; udevadm settle"))?;
        let unit = host.run(&format!("systemd-escape --path --suffix=device /dev/ashlar/{to}"))?;
        // Once systemd knows the new name, it has begun with what it does about the old one.
        host.run(&format!("until systemctl is-active --quiet \"{}\"; do sleep 0.3; done", unit.trim()))?;
        host.run("while systemctl list-jobs | grep -q srv-data; do sleep 0.3; done; mountpoint /srv/data")?;
    }
    Ok("there and back".to_owned())
}
