//! What a share meets when nothing fails: updates of its service, planned handovers, and a full disk.

use std::time::Instant;

use anyhow::{Context, ensure};

use super::{SHARE, Site};

const HANDOVERS: usize = 20;
/// The longest pause during an update, on a machine that has nothing else to do.
const UPDATE_PAUSE_S_MAX: f64 = 1.0;
const AS_USER: &str = "setpriv --reuid 1000 --regid 1000 --clear-groups";
const LET_USER_IN: &str = "chmod o+x /var/lib/ashlar /var/lib/ashlar/docker /var/lib/ashlar/docker/volumes";
/// Prints a tree with all that a handover must keep.
const LIST: &str =
    r"{ find . -mindepth 1 -printf '%p %y %m %U %l\n'; find . -type f -printf '%p %n\n' -exec md5sum {} +; } | sort";

impl Site<'_> {
    /// Returns when a file can be created again, with the seconds until then.
    pub(super) fn hand_over(&mut self, name: &str, path: &str) -> anyhow::Result<f64> {
        let (owner, began) = (self.owner(name)?, Instant::now());
        self.system.scli(&["share", "hand-over", name])?;
        self.wait_for_owner(name, 1 - owner)?;
        self.hosts[owner].run(&format!(": >>{path}"))?;
        Ok(began.elapsed().as_secs_f64())
    }
}

/// Each probe that writes changes the time of the owner's file. The replicas are paused with their files open and locked.
pub(super) fn stay_idle(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    site.on_both(|_| "docker pause $(docker ps --quiet)".to_owned())?;
    site.hosts[owner].run(
        r#"set -e
        written() { stat --format=%Y /proc/$(pidof ganesha.nfsd)/root/run/volume/share/lease; }
        until last=$(written) && [ $(($(date +%s) - last)) -gt 10 ]; do sleep 1; done
        sleep 40
        [ $(written) = $last ] || { echo an idle share has written; exit 1; }"#,
    )?;
    site.on_both(|_| "docker unpause $(docker ps --quiet)".to_owned())?;
    site.check().map(|_| "no probe has written in 40 s, which is longer than the lease of a lock".to_owned())
}

/// Beside the replicas, each host opens a file five times a second while it has the share.
pub(super) fn update_service(site: &mut Site<'_>) -> anyhow::Result<String> {
    let owner = site.owner("uploads")?;
    let server = site.hosts[owner].run("pidof ganesha.nfsd")?;
    site.on_both(|host| {
        format!(
            r#"systemd-run --quiet --collect --unit opener --nice -10 bash -c 'exec 9<> <(:); while :; do
                began=$${{EPOCHREALTIME/./}}; : 2>/dev/null <{SHARE}/host{host} && echo $$(($${{EPOCHREALTIME/./}} - began)) >>/run/opens
                read -t 0.2 -u 9; done'"#
        )
    })?;
    let containers = site.on_both(|_| "docker ps --quiet".to_owned())?;
    site.hosts[0].run("docker service update --quiet --force --no-resolve-image web")?;
    let updated = site.on_both(|_| "docker ps --quiet".to_owned())?;
    ensure!(updated.iter().all(|container| !containers.contains(container)), "a replica was not replaced");
    let open_files = site.check()?;
    let opens = site.on_both(|_| "systemctl stop opener && sort -n /run/opens | tail -n 1".to_owned())?;
    let opens = [opens[0].parse::<f64>()? / 1e6, opens[1].parse::<f64>()? / 1e6];
    ensure!(
        site.owner("uploads")? == owner && site.hosts[owner].run("pidof ganesha.nfsd")? == server,
        "it was handed over"
    );
    let figures = format!("open files paused for {open_files:.2?} s, and opens for {opens:.2?} s");
    let is_quick = open_files.iter().chain(&opens).all(|pause| *pause <= UPDATE_PAUSE_S_MAX);
    ensure!(is_quick || !harness::checks_speed(), figures);
    Ok(figures)
}

/// Each host works as a user other than root. At the end, the other host sees exactly what the model has.
pub(super) fn hand_over_under_load(site: &mut Site<'_>) -> anyhow::Result<String> {
    site.hosts[0].run(&format!(
        "{LET_USER_IN} && install -d -o 1000 {SHARE}/work && {AS_USER} sh -c 'echo 0 >{SHARE}/work/counter'"
    ))?;
    site.on_both(|host| {
        format!(
            "{LET_USER_IN} && install -d -o 1000 /run/model
            systemd-run --quiet --collect sh -c '{AS_USER} guest files {SHARE}/work host{host} /run/model --until /run/end \
            >/run/said 2>&1; touch /run/ended'"
        )
    })?;
    let mut waits = Vec::new();
    for number in 1..=HANDOVERS {
        waits.push(site.hand_over("uploads", &format!("{SHARE}/after-handover"))?);
        // Both work again before the next one. Ganesha has not crashed.
        site.on_both(|host| {
            format!(
                "changed() {{ stat -c %y /run/model; }}; before=$(changed)
                until [ -e /run/ended ] || [ \"$(changed)\" != \"$before\" ]; do sleep 0.5; done
                ! dmesg | grep segfault && [ ! -e /run/ended ] || {{ echo host{host}; cat /run/said; exit 1; }}"
            )
        })
        .with_context(|| format!("handover {number}"))?;
    }
    let said =
        site.on_both(|_| "touch /run/end; until [ -e /run/ended ]; do sleep 0.5; done; cat /run/said".to_owned())?;
    let rounds =
        said.iter().map(|text| text.parse::<u64>().with_context(|| text.clone())).sum::<anyhow::Result<u64>>()?;
    let counter = site.hosts[0].run(&format!("cat {SHARE}/work/counter"))?;
    ensure!(counter == rounds.to_string(), "the hosts have counted {rounds} times, and the counter is {counter}");
    let models = site.on_both(|_| format!("cd /run/model && {LIST}"))?;
    let [second, first] = site.on_both(|host| format!("cd {SHARE}/work/host{} && {LIST}", 1 - host))?;
    ensure!(
        [&first, &second] == models.each_ref(),
        "the share has\n{first}\n{second}\nand the models have\n{models:#?}"
    );
    waits.sort_by(f64::total_cmp);
    let (median, longest, pauses) = (waits[HANDOVERS / 2], waits[HANDOVERS - 1], site.check()?);
    Ok(format!(
        "{} steps; a new file waited {median:.1} s, at most {longest:.1} s; open files at most {pauses:.1?} s",
        10 * rounds
    ))
}

/// The second host gets the share only when it is full.
pub(super) fn fill_up(site: &mut Site<'_>) -> anyhow::Result<String> {
    let small = SHARE.replace("uploads", "small");
    let start = "tar -ch /bin/sleep $(ldd /bin/sleep | grep -o '/[^ ]*') | docker import - sleep &&
        docker run --detach --name small --network none --stop-signal KILL -v small:/d sleep /bin/sleep infinity";
    site.hosts[0].run(&format!(
        "docker volume create -d ashlar -o access=many -o size=16MiB -o 'mkfs-opts=-N 32' small && {start} && cd {small} &&
        touch lock0 lock1 large && while mkdir $((++number)); do :; done && ! dd if=/dev/zero of=large bs=64k conv=fsync"
    ))?;
    site.hosts[1].run(start)?;
    site.on_both(|host| {
        format!(
            "systemd-run --quiet --collect --unit holder flock {small}/lock{host} sh -c 'touch /run/held; exec sleep infinity'
            until [ -e /run/held ]; do sleep 0.5; done"
        )
    })?;
    for _ in 0..2 {
        site.hand_over("small", &format!("{small}/large"))?;
    }
    site.on_both(|host| {
        format!(
            "flock --nonblock --conflict-exit-code 9 {small}/lock{} true; [ $? = 9 ] || ! echo the lock is lost",
            1 - host
        )
    })?;
    site.hosts[1].run(&format!("rm {small}/large && dd if=/dev/zero of={small}/new bs=1M count=1 conv=fsync"))?;
    site.on_both(|_| "systemctl stop holder && docker rm --force small".to_owned())?;
    site.hosts[0].run("until docker volume rm small; do sleep 1; done")?;
    Ok(format!("open files paused for {:.1?} s", site.check()?))
}

/// Git opens a read-only file again while it writes it. That works, or an alert names the owner's Ganesha.
pub(super) fn reopen_read_only_file(site: &mut Site<'_>) -> anyhow::Result<String> {
    let script = format!("umask 222; exec 3>{SHARE}/git/pack; echo x >&3; exec 4<{SHARE}/git/pack");
    site.hosts[0].run(LET_USER_IN)?;
    let said =
        site.hosts[0].run(&format!("install -d -o 1000 {SHARE}/git; {AS_USER} sh -c '{script}' 2>&1 || true"))?;
    let alerts = site.system.scli(&["alert", "list", "--output", "json"])?;
    let is_announced = alerts.contains("share_server_limited") && alerts.contains("git clone");
    ensure!(said.is_empty() != is_announced, "the second open says '{said}', and the alerts are {alerts}");
    Ok(if is_announced { "it fails, and an alert says so" } else { "it works" }.to_owned())
}
