//! What happens to the share: several faults at once, and single ones for which the manual promises something.

use mdm_api::advice::Plan;
use mdm_api::command::{AdminCommand as Admin, NewSnapshot, ObjectRef};
use mdm_api::share::ShareCommand;

use super::client::{Ganesha, Server};
use super::{ENDS_WITHIN, NAME, Scenario, add_user};
use crate::clock::{SECOND, Time};
use crate::net::NodeId;
use crate::statements::status_lines;

/// The longest pause after the death of an owner.
const FAILOVER: Time = 30 * SECOND;
/// The same for an owner that lives and cannot serve, and the time until an outage is reported.
const SLOW_FAILOVER: Time = 60 * SECOND;
/// After so long without calls, no lease of a write is left.
const COMES_TO_REST: Time = 7 * SECOND;

fn hand_over() -> Admin {
    Admin::Share(ShareCommand::HandOver { volume: NAME.into(), sdc: None })
}

impl Scenario<'_> {
    fn owner(&self) -> Option<NodeId> {
        Some(self.world.core.directory.sdc_ids[&self.share()?.owner?])
    }

    fn cut(&mut self, node: NodeId, others: &[NodeId]) {
        for &other in others.iter().filter(|other| **other != node) {
            self.world.core.with_net(|net, now, out| {
                net.cut(now, node, other, out);
                net.cut(now, other, node, out);
            });
        }
    }

    fn break_server(&mut self, node: NodeId, hangs: bool) {
        if let Some(server) = self.clients.get_mut(&node).and_then(|client| client.process.server.as_mut()) {
            *if hangs { &mut server.is_hung } else { &mut server.is_ending } = true;
        }
    }

    fn set_ganesha(&mut self, node: NodeId, ganesha: Ganesha) {
        self.clients.entry(node).and_modify(|client| client.ganesha = ganesha);
    }

    /// Each fault may come while the one before is still being dealt with.
    pub(super) fn disturb(&mut self) -> Result<(), String> {
        for _ in 0..self.rng.between(2, 7) {
            self.is_idle = self.rng.one_in(3);
            self.pass(if self.is_idle { COMES_TO_REST } else { 0 })?;
            let any = *self.rng.pick(&self.world.core.directory.sdc_nodes);
            let before = self.owner();
            let node = before.filter(|_| !self.rng.one_in(4)).unwrap_or(any);
            self.strike(node, any)?;
            let end = self.world.core.now + self.rng.below(20 * SECOND);
            let ends_early = self.rng.one_in(2);
            let is_replaced = |own: &Self| own.owner().is_some_and(|owner| Some(owner) != before);
            self.wait("time stands still", |own| own.world.core.now >= end || ends_early && is_replaced(own))?;
            let is_replaced = is_replaced(self);
            self.world.core.marks.hit_if("share: an owner is replaced", is_replaced);
            self.world.core.marks.hit_if("share: an idle owner is replaced", is_replaced && self.is_idle);
        }
        self.is_idle = false;
        Ok(())
    }

    /// The owner of an idle share holds a lease all the time without a write, and then serves its users again.
    pub(super) fn check_idle_writes(&mut self) -> Result<(), String> {
        self.is_idle = true;
        self.pass(COMES_TO_REST)?;
        let writes = |own: &Self| {
            let node = own.owner()?;
            let server = own.clients[&node].process.server.as_ref()?;
            server.owner.renewal_lease().contains(&own.world.core.local(node)).then_some(server.written_probes)
        };
        let before = writes(self);
        for _ in 0..20 {
            self.pass(SECOND)?;
            if before.is_none() || writes(self) != before {
                return Err(self.world.wrong("an idle owner has written, or has lost its lease"));
            }
        }
        self.world.core.marks.hit("share: an idle share writes nothing");
        self.is_idle = false;
        self.await_service(FAILOVER, None)
    }

    fn strike(&mut self, node: NodeId, any: NodeId) -> Result<(), String> {
        let directory = self.world.core.directory.clone();
        let choice = self.rng.below(15);
        self.world.core.trace.line(self.world.core.now, || format!("fault {choice} of the share at host {node}"));
        match choice {
            0 => self.world.crash(node, true),
            1 => self.restart(node, false),
            2 => self.world.pause(node),
            3 => self.cut(node, &directory.mdm_nodes),
            4 => self.cut(node, &[directory.mdm_nodes, directory.sds_nodes].concat()),
            5 => {
                // Its last probe comes just before its fence, and it never learns of that.
                self.cut(node, &directory.mdm_nodes);
                self.pass(9 * SECOND)?;
                self.cut(node, &directory.sds_nodes);
            }
            6 => {
                let hangs = self.rng.one_in(2);
                self.break_server(node, hangs);
            }
            7 => self.restart(self.world.leader().map_or(directory.mdm_nodes[0], |(leader, _)| leader), false),
            8 => {
                let server = *self.rng.pick(&directory.sds_nodes);
                self.restart(server, true);
            }
            9 => (0..directory.operator).for_each(|host| self.restart(host, true)),
            10 => drop(self.try_command(hand_over())?),
            11 => self.remove_users(Some(any))?,
            12 => self.remove_users(None)?,
            13 => {
                let name = format!("at{}", self.world.core.now);
                let snapshots = vec![NewSnapshot { volume: NAME.into(), name, labels: Default::default() }];
                self.try_command(Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true })?;
            }
            _ => {
                self.world.heal_links(|_, _| true);
                directory.sdc_nodes.iter().for_each(|host| self.world.resume(*host));
            }
        }
        if matches!(choice, 11 | 12) && self.rng.one_in(2) {
            self.try_command(add_user(self.clients[&any].sdc))?;
        }
        Ok(())
    }

    fn restart(&mut self, node: NodeId, power_lost: bool) {
        self.world.crash(node, power_lost);
        self.world.power_on(node);
    }

    fn remove_users(&mut self, only: Option<NodeId>) -> Result<(), String> {
        let only = only.map(|node| self.clients[&node].sdc);
        let users = self.share().into_iter().flat_map(|share| &share.users).map(|(sdc, user)| (*sdc, user.since));
        let users = Vec::from_iter(users.filter(|(sdc, _)| only.is_none_or(|only| only == *sdc)));
        let unmap = Admin::UnmapVolume { volume: NAME.into(), sdc: only.map(|sdc| ObjectRef(sdc.to_string())) };
        if let Some(Ok(_)) = self.try_command(unmap)? {
            self.removed.extend(users);
            self.world.core.marks.hit(if only.is_some() {
                "share: a user is removed"
            } else {
                "share: the last user leaves"
            });
        }
        Ok(())
    }

    pub(super) fn check_one_promise(&mut self) -> Result<(), String> {
        self.wait("the share has no standbys", |own| {
            let view = own.world.view().and_then(|view| view.share(own.volume).cloned());
            view.is_some_and(|share| share.problem.is_none() && share.standbys.len() == 2)
        })?;
        let directory = self.world.core.directory.clone();
        let owner = self.owner().ok_or("the share has no owner")?;
        match self.rng.below(9) {
            0 => {
                directory.mdm_nodes.iter().for_each(|node| self.world.crash(*node, true));
                self.pass(12 * SECOND)?;
                self.break_server(owner, false);
                self.world.core.marks.hit("share: served without managers");
            }
            1 => self.break_server(owner, true),
            2 => {
                self.is_orderly = true;
                self.command(hand_over())?;
                self.wait_within(FAILOVER, "the owner stays", |own| own.owner().is_some_and(|next| next != owner))?;
                self.is_orderly = false;
                self.world.core.marks.hit("share: a handover");
            }
            3 => {
                let map_of = (directory.mdm_nodes.len() == 1 || self.rng.one_in(2)).then(|| directory.sds_nodes[0]);
                self.world.rescue(directory.mdm_nodes[0], map_of, Vec::new(), ENDS_WITHIN)?;
                self.world.core.marks.hit("share: a rescue");
                return self.await_service(ENDS_WITHIN, None);
            }
            4 => {
                if self.rng.one_in(2) {
                    self.cut(owner, &directory.sds_nodes);
                } else {
                    self.set_ganesha(owner, Ganesha::FailsToStart);
                    self.break_server(owner, false);
                    self.wait("the failed host is not reported", |own| {
                        let alerts = own.world.view().map(|view| view.alerts).unwrap_or_default();
                        alerts.iter().any(|alert| alert.code == "share_standby_failed")
                    })?;
                }
                // The standbys may have failed a moment ago themselves.
                return self.await_service(2 * SLOW_FAILOVER, None);
            }
            5 => return self.check_owner_stays(owner),
            _ => return self.check_stop(owner),
        }
        self.await_service(FAILOVER, None)
    }

    /// The owner's last container ends. It serves on, until it is asked to hand over.
    fn check_owner_stays(&mut self, owner: NodeId) -> Result<(), String> {
        let sdc = ObjectRef(self.clients[&owner].sdc.to_string());
        let mapping = |own: &Self| own.clients[&owner].process.server.as_ref().map(Server::mapped);
        let before = mapping(self);
        self.remove_users(Some(owner))?;
        self.pass(20 * SECOND)?;
        if mapping(self) != before {
            return Err(self.world.wrong("an owner has given its share up because its containers have ended"));
        }
        self.world.core.marks.hit("share: an owner stays without being a user");
        match self.try_command(Admin::RemoveSdc { sdc })? {
            Some(Err(error)) if error.remedy.contains("hand-over") => self.command(hand_over())?,
            answer => return Err(self.world.wrong(&format!("the removal of an owner gives {answer:?}"))),
        }
        self.wait_within(FAILOVER, "the owner stays", |own| own.owner().is_some_and(|next| next != owner))?;
        self.await_service(FAILOVER, Some(owner))
    }

    /// The answer of `can stop` comes true. An outage is reported, and ends when its remedy is followed.
    fn check_stop(&mut self, owner: NodeId) -> Result<(), String> {
        let others = Vec::from_iter(self.clients.keys().copied().filter(|node| *node != owner));
        let has_standby = self.rng.one_in(2);
        others.iter().skip(has_standby.into()).for_each(|node| self.set_ganesha(*node, Ganesha::Missing));
        let name = self.clients[&owner].sdc.to_string();
        self.wait("`can stop` is wrong", |own| {
            own.world.can(Plan::Stop, &[&name]).is_ok_and(|own| own.may == has_standby)
        })?;
        self.world.core.marks.hit(if has_standby { "share: a stop is allowed" } else { "share: a stop is refused" });
        self.world.crash(owner, true);
        if !has_standby {
            self.wait_within(SLOW_FAILOVER, "the outage is not reported", |own| {
                own.world.view().is_some_and(|view| {
                    let alert = view.alerts.iter().find(|alert| alert.code == "share_not_served");
                    let is_unavailable = status_lines(&view).iter().any(|line| line.contains("UNAVAILABLE"));
                    is_unavailable && alert.is_some_and(|alert| alert.remedy.contains("install the package"))
                })
            })?;
            self.world.core.marks.hit("share: an outage is reported");
            self.set_ganesha(others[0], Ganesha::Works);
        }
        self.await_service(FAILOVER, Some(owner))
    }
}
