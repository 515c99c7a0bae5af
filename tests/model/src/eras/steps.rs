//! What a site can do. Each function returns `None` if its step is not possible.

use super::{Cut, Era, Eras, Message, Role, Rule, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Write,
    TakeCut,
    /// The source removes the cut that waits, as when its pool fills.
    GiveUpCut,
    Failover,
    Follow,
    Switchover,
    Cancel,
    /// The whole difference arrives, and the target takes its snapshot.
    Land {
        era: Era,
        cut: Cut,
        base: Cut,
    },
    Receive(Message),
}

impl Step {
    pub(super) const LOCAL: [Self; 7] =
        [Self::Write, Self::TakeCut, Self::GiveUpCut, Self::Failover, Self::Follow, Self::Switchover, Self::Cancel];
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl State {
    fn send(&mut self, from: usize, message: Message) {
        self.messages.insert((1 - from, message));
    }

    fn begin_era(&mut self, at: usize, era: Era) {
        let site = &mut self.sites[at];
        let first = (site.role == Role::Target).then_some(site.newest.1);
        if let Some(first) = first {
            site.volumes = self.contents[usize::from(first)];
        }
        (site.role, site.era, site.pending) = (Role::Source, era, None);
        self.send(at, Message::Hello { era, first });
    }
}

impl Eras {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The next era that a site may take.
    fn era_after(&self, era: Era, site: usize) -> Era {
        era + 1 + u8::from(self.keeps(Rule::OwnEras) && usize::from(era % 2) == site)
    }

    pub(super) fn take(&self, state: &mut State, at: usize, step: Step) -> Option<()> {
        let site = &mut state.sites[at];
        match step {
            Step::Write => {
                require(site.is_writable() && state.writes < self.writes)?;
                site.volumes |= 1 << state.writes;
                state.writes += 1;
            }
            Step::TakeCut => self.take_cut(state, at)?,
            Step::GiveUpCut => {
                require(site.role == Role::Source)?;
                site.cuts &= !(1 << site.pending.take()?);
                site.newest.1 = site.cuts.checked_ilog2()? as Cut;
            }
            Step::Failover => {
                require(site.role != Role::Source && state.commands < self.commands)?;
                let known = site.era.max(if self.keeps(Rule::AboveOfferedEra) { site.offered } else { 0 });
                (state.commands, state.failovers[at]) = (state.commands + 1, true);
                state.begin_era(at, self.era_after(known, at));
            }
            Step::Follow => {
                require(site.role == Role::OutOfDate)?;
                site.kept |= if self.keeps(Rule::SnapshotBeforeFollowing) { site.volumes } else { 0 };
                site.role = Role::Target;
            }
            Step::Switchover => {
                require(site.role == Role::Source && state.commands < self.commands)?;
                site.role = Role::HandingOver(site.pending.filter(|_| !self.keeps(Rule::FenceBeforeLastCut)));
                site.offered = self.era_after(site.era.max(site.offered), 1 - at);
                state.commands += 1;
            }
            Step::Cancel => {
                require(matches!(site.role, Role::HandingOver(_)))?;
                if !self.keeps(Rule::CancelWithPeer) {
                    site.role = Role::Source;
                }
                let cancel = Message::Cancel(site.offered);
                state.send(at, cancel);
            }
            Step::Land { era, cut, base } => self.land(state, at, (era, cut), base)?,
            Step::Receive(message) => self.receive(state, at, message)?,
        }
        Some(())
    }

    fn take_cut(&self, state: &mut State, at: usize) -> Option<()> {
        let (site, cut) = (&mut state.sites[at], state.contents.len() as Cut);
        require(matches!(site.role, Role::Source | Role::HandingOver(None)) && site.pending.is_none())?;
        require(usize::from(cut) <= self.cuts)?;
        if site.role != Role::Source {
            site.role = Role::HandingOver(Some(cut));
        }
        let message = Message::Cut { era: site.era, cut, bases: site.cuts };
        site.cuts = 1 << cut | if self.keeps(Rule::KeepUntilConfirmed) { site.cuts } else { 0 };
        (site.pending, site.newest) = (Some(cut), (site.era, cut));
        state.contents.push(site.volumes);
        state.send(at, message);
        Some(())
    }

    fn land(&self, state: &mut State, at: usize, (era, cut): (Era, Cut), base: Cut) -> Option<()> {
        let site = &mut state.sites[at];
        require(site.role == Role::Target || !self.keeps(Rule::LandOnlyAtTarget))?;
        require(era >= site.era && (era, cut) > site.newest || !self.keeps(Rule::LandInOrder))?;
        require(site.has(base) || !self.keeps(Rule::CheckBase))?;
        let [content, of_base] = [cut, base].map(|cut| state.contents[usize::from(cut)]);
        let before = if site.has(base) && self.keeps(Rule::RestoreBase) { of_base } else { site.volumes };
        let changed = content ^ of_base;
        site.volumes = before & !changed | content & changed;
        state.has_wrong_cut |= site.volumes != content;
        site.cuts = 1 << cut | if self.keeps(Rule::KeepBase) { site.cuts & 1 << base } else { 0 };
        (site.era, site.newest) = (site.era.max(era), (era, cut));
        state.send(at, Message::Whole(cut));
        Some(())
    }

    fn receive(&self, state: &mut State, at: usize, message: Message) -> Option<()> {
        let site = &mut state.sites[at];
        match message {
            Message::Hello { era, first } => {
                require(era > site.era)?;
                site.role = match site.role {
                    Role::Target => Role::Target,
                    Role::HandingOver(last) if last.is_some() && last == first => Role::Target,
                    Role::HandingOver(_) if !self.keeps(Rule::CompareLastCut) => Role::Target,
                    _ => Role::OutOfDate,
                };
                (site.era, site.pending) = (era, None);
            }
            Message::Whole(cut) => {
                require(site.pending == Some(cut))?;
                (site.cuts, site.pending) = (1 << cut, None);
                if site.role == Role::HandingOver(Some(cut)) {
                    let offer = Message::Offer { era: site.offered, last: cut };
                    state.send(at, offer);
                }
            }
            Message::Offer { era, last } => {
                require(site.role == Role::Target && era > site.era.max(site.offered) && site.newest.1 == last)?;
                state.begin_era(at, era);
            }
            Message::Cancel(era) => {
                require(site.role == Role::Target && era > site.era)?;
                site.offered = site.offered.max(if self.keeps(Rule::RecordVoidEra) { era } else { 0 });
                state.send(at, Message::Cancelled(era));
            }
            Message::Cancelled(era) => {
                require(matches!(site.role, Role::HandingOver(_)) && site.offered == era)?;
                site.role = Role::Source;
            }
            Message::Cut { .. } => return None,
        }
        Some(())
    }
}
