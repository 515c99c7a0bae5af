//! What the users of a share keep when its server changes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use cluster::shell::wait_until;

use super::shares::{publish, served_by};
use crate::calls::{ATTACH, DETACH, Pod, shared_claim};
use crate::nfs::{Client, DENIED, Kind, NO_GRACE, NOSPC, OK, PERM};
use crate::site::{Node, Site, TIMEOUT};

fn hand_over(site: &Site, share: &str, to: &Node) -> anyhow::Result<()> {
    site.json(&["share", "hand-over", share, "--sdc", &to.machine.name])?;
    served_by(site, to).map(drop)
}

fn leave(site: &Site, pods: &[Pod<'_>]) -> anyhow::Result<()> {
    pods.iter().try_for_each(|pod| site.controller.ask(DETACH, &pod.detach()).map(drop))
}

fn wait_for_alert(site: &Site, code: &str, text: &str) -> anyhow::Result<()> {
    let mut alerts = serde_json::Value::Null;
    let waited = wait_until("the alert begins", TIMEOUT, || {
        alerts = site.json(&["alert", "list"])?;
        let mut own = alerts.as_array().into_iter().flatten().filter(|alert| alert["code"] == code);
        Ok(own.any(|alert| alert["message"].as_str().is_some_and(|message| message.contains(text))))
    });
    waited.with_context(|| alerts.to_string())
}

/// A rename that is sent again after it was carried out fails, because its file is gone.
fn rename_until(node: &Node, count: &AtomicUsize, ends: &AtomicBool) -> anyhow::Result<()> {
    let (mut client, name) = (Client::connect(node, &node.machine.name)?, |at| format!("{}-{at}", node.machine.name));
    ensure!(client.create(&name(0), Kind::Pipe)? == OK);
    for at in (0..).take_while(|_| !ends.load(Ordering::Relaxed)) {
        let status = client.rename(&name(at), &name(at + 1))?;
        ensure!(status == OK, "rename {at} on {} gives {status}", node.machine.name);
        count.store(at, Ordering::Relaxed);
    }
    Ok(())
}

pub fn no_rename_fails_in_a_planned_handover_or_a_restart_of_the_owner(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&shared_claim("renamed", 64))?;
    let pods = publish(site, &volume, false)?;
    let [one, other] = pods.each_ref().map(|pod| pod.node);
    let (counts, ends) = ([0, 0].map(AtomicUsize::new), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let users = [(one, &counts[0]), (other, &counts[1])]
            .map(|(node, count)| scope.spawn(move || rename_until(node, count, ends)));
        let go_on = || {
            let before = counts.each_ref().map(|count| count.load(Ordering::Relaxed));
            let has_gone_on =
                |at: usize| users[at].is_finished() || counts[at].load(Ordering::Relaxed) > before[at] + 3;
            wait_until("both go on", TIMEOUT, || Ok(has_gone_on(0) && has_gone_on(1)))
        };
        let disturb = || {
            go_on()?;
            hand_over(site, "renamed", other).and_then(|()| go_on())?;
            other.stop_client().and_then(|()| other.start_client()).and_then(|()| go_on())
        };
        let disturbed = disturb();
        ends.store(true, Ordering::Relaxed);
        users.into_iter().try_for_each(|user| user.join().expect("it does not panic")).and(disturbed)
    })?;
    leave(site, &pods)?;
    site.delete(&volume)
}

pub fn a_full_share_keeps_the_locks_of_a_new_user_and_lost_locks_are_an_alert(site: &Site) -> anyhow::Result<()> {
    let mut claim = shared_claim("full", 16);
    claim.parameters.insert("mkfs-opts".to_owned(), "-N 32".to_owned());
    let volume = site.create(&claim)?;
    let pods = publish(site, &volume, false)?;
    let mut filler = Client::connect(pods[0].node, "filler")?;
    ensure!(filler.create("socket", Kind::Socket)? == PERM, "a socket would break its directory after the handover");
    let file = filler.open("file")?;
    let made = (0..100).map(|number| filler.create(&number.to_string(), Kind::Directory));
    ensure!(made.collect::<anyhow::Result<Vec<_>>>()?.ends_with(&[NOSPC]), "inodes are left");
    let mut offset = 0;
    for length in [256 << 10, 4096] {
        while filler.write(&file, offset, &vec![1; length as usize])? == OK {
            offset += length;
        }
    }
    let mut holder = Client::connect(pods[1].node, "holder")?;
    ensure!(holder.lock("file")? == OK);
    hand_over(site, "full", pods[1].node)?;
    filler.renew()?;
    // This renews its lease until the grace period ends.
    holder.open("file")?;
    ensure!(holder.reclaimed == Some(OK), "the reclaim gives {:?}", holder.reclaimed);
    ensure!(filler.lock("file")? == DENIED);

    // The server has no record of this one, as after the end of its lease.
    let mut forgotten = Client::connect(pods[0].node, "forgotten")?;
    forgotten.locked.clone_from(&holder.locked);
    forgotten.lose_session();
    forgotten.renew()?;
    ensure!(forgotten.reclaimed == Some(NO_GRACE));
    wait_for_alert(site, "share_locks_lost", &format!("SDC {} has lost", pods[0].node.machine.name))?;
    leave(site, &pods)?;
    site.delete(&volume)
}

pub fn the_reason_why_ganesha_does_not_start_is_in_the_alert(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&shared_claim("refused", 16))?;
    let pod = site.pod(0, &volume, "web");
    let (real, wrapper) = (pod.node.own("real-ganesha"), pod.node.own("ganesha"));
    pod.node.machine.bash(&format!(
        r#"cp /usr/bin/ganesha.nfsd {real}
        printf '#!/bin/sh\n[ "$1" = -v ] || echo "}}" >>/run/ganesha.conf\nexec {real} "$@"\n' >{wrapper}
        chmod +x {wrapper}; mount --bind {wrapper} /usr/bin/ganesha.nfsd"#
    ))?;
    site.controller.ask(ATTACH, &pod.attach())?;
    wait_for_alert(site, "share_not_served", "error: syntax error")?;
    pod.node.machine.bash("umount --lazy /usr/bin/ganesha.nfsd")?;
    served_by(site, pod.node)?;
    leave(site, &[pod])?;
    site.delete(&volume)
}
