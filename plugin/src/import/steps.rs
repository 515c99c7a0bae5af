//! Decides the next step of an import from what Docker and the system show. No clock, no files, no sockets.
//!
//! Always true: the copy gets the name only when it has been compared, and cannot be mounted under that name until the old volume
//! has given it up. The name never belongs to nobody, because Docker would then create an empty volume for it. Nothing is written to
//! a copy that may have been used, or that may be the last one.

/// How often the last pass is tried on a source that changes although no container uses it.
pub const ROUNDS_MAX: u32 = 3;

/// How far the Ashlar volume is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Missing,
    /// It has its temporary name, and may be incomplete.
    Filling,
    /// A change of its name was interrupted.
    Between,
    /// It has the final name, but cannot be mounted.
    Claimed,
    /// Containers can use it.
    Open,
}

/// Where the old data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Original,
    /// It has moved to the volume that keeps it. The old volume still has the name, and no container can start on it.
    Aside,
    /// The source no longer exists under its name.
    Gone,
}

/// What happens to the source at the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has another name, and stays as it is.
    Stays,
    /// Its data moves to another local volume, and then it is removed.
    SetAside,
    /// It is removed from Docker.
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    pub stage: Stage,
    pub is_mounted: bool,
    pub place: Place,
    pub fate: Fate,
    /// A container uses the source, or would prevent its removal.
    pub is_used: bool,
    /// The copy was compared with the source, which has not changed since.
    pub is_equal: bool,
    /// Docker was asked to remove the old volume, so a volume of that name may be a new one.
    pub was_removal_requested: bool,
    /// This run has made its first pass.
    pub has_first_pass: bool,
    /// Last passes of this run since a container used the source.
    pub rounds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    FirstPass,
    Wait,
    /// Copies what has changed, and compares.
    LastPass,
    Unmount,
    Claim,
    Unclaim,
    SetAside,
    PutBack,
    RemoveOld,
    Open,
    /// Removes the copy of a cancelled import.
    Discard,
    Finish,
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    SourceGone,
    KeepsChanging,
    /// The volume with the name differs from the copy, and either may be the one that matters.
    TwoVersions,
    /// The import cannot be cancelled any more.
    TooLate,
}

/// The next step towards a finished import.
pub fn next(facts: &Facts) -> Step {
    let is_ready = facts.is_equal && !facts.is_used;
    match (facts.stage, facts.place) {
        (Stage::Open, _) => Step::Finish,
        (Stage::Claimed, Place::Gone) => Step::Open,
        (_, Place::Gone) => Step::Refuse(Refusal::SourceGone),
        (Stage::Claimed, Place::Aside) if is_ready => Step::RemoveOld,
        (_, Place::Aside) => Step::PutBack,
        (Stage::Claimed, Place::Original) if is_ready => match facts.fate {
            Fate::Stays => Step::Open,
            Fate::SetAside => Step::SetAside,
            Fate::Removed => Step::RemoveOld,
        },
        (Stage::Claimed, _) if facts.was_removal_requested => Step::Refuse(Refusal::TwoVersions),
        (Stage::Claimed | Stage::Between, _) => Step::Unclaim,
        (Stage::Missing, _) => Step::Create,
        (Stage::Filling, _) if facts.is_used && facts.has_first_pass => Step::Wait,
        (Stage::Filling, _) if facts.is_used => Step::FirstPass,
        (Stage::Filling, _) if !is_ready && facts.rounds >= ROUNDS_MAX => Step::Refuse(Refusal::KeepsChanging),
        (Stage::Filling, _) if !is_ready => Step::LastPass,
        (Stage::Filling, _) if facts.is_mounted => Step::Unmount,
        (Stage::Filling, _) => Step::Claim,
    }
}

/// The next step back to the state before the import.
pub fn next_to_cancel(facts: &Facts) -> Step {
    match (facts.stage, facts.place) {
        (Stage::Open, _) | (Stage::Claimed, Place::Gone) => Step::Refuse(Refusal::TooLate),
        (_, Place::Aside) => Step::PutBack,
        (Stage::Missing, _) => Step::Finish,
        (_, Place::Gone) => Step::Refuse(Refusal::SourceGone),
        (Stage::Claimed, _) if facts.was_removal_requested && !facts.is_equal => Step::Refuse(Refusal::TwoVersions),
        (Stage::Claimed | Stage::Between, _) => Step::Unclaim,
        (Stage::Filling, _) if facts.is_mounted => Step::Unmount,
        (Stage::Filling, _) => Step::Discard,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FATES: [Fate; 3] = [Fate::Stays, Fate::SetAside, Fate::Removed];

    fn start(fate: Fate) -> Facts {
        Facts {
            stage: Stage::Missing,
            is_mounted: false,
            place: Place::Original,
            fate,
            is_used: false,
            is_equal: false,
            was_removal_requested: false,
            has_first_pass: false,
            rounds: 0,
        }
    }

    /// The states that a step passes through, its result last. It fails if the step is not safe.
    fn effects(now: Facts, step: Step) -> Vec<Facts> {
        let is_ready = now.is_equal && !now.is_used;
        let writes = matches!(step, Step::FirstPass | Step::LastPass | Step::Discard);
        assert!(!writes || (now.stage, now.place) == (Stage::Filling, Place::Original), "{step:?} in {now:?}");
        let switches = matches!(step, Step::Claim | Step::SetAside | Step::RemoveOld);
        assert!(!switches || is_ready && !now.is_mounted, "{step:?} in {now:?}");
        let between = Facts { stage: Stage::Between, ..now };
        match step {
            Step::Create => vec![Facts { stage: Stage::Filling, ..now }],
            Step::FirstPass => vec![Facts { is_mounted: true, has_first_pass: true, is_equal: false, ..now }],
            Step::Wait => vec![Facts { is_used: false, rounds: 0, ..now }],
            Step::LastPass => {
                assert!(!now.is_used);
                let begun = Facts { is_mounted: true, rounds: now.rounds + 1, ..now };
                vec![begun, Facts { is_equal: true, ..begun }]
            }
            Step::Unmount => vec![Facts { is_mounted: false, ..now }],
            Step::Claim => vec![between, Facts { stage: Stage::Claimed, ..now }],
            Step::Unclaim => {
                let between = Facts { was_removal_requested: false, ..between };
                vec![between, Facts { stage: Stage::Filling, ..between }]
            }
            Step::SetAside => vec![Facts { place: Place::Aside, ..now }],
            Step::PutBack => vec![Facts { place: Place::Original, was_removal_requested: false, ..now }],
            Step::RemoveOld => {
                assert!(now.stage == Stage::Claimed && (now.place == Place::Aside || now.fate == Fate::Removed));
                let asked = Facts { was_removal_requested: true, ..now };
                vec![asked, Facts { place: Place::Gone, ..asked }]
            }
            Step::Open => {
                assert!(now.is_equal && (now.place == Place::Gone || now.fate == Fate::Stays));
                vec![Facts { stage: Stage::Open, ..now }]
            }
            Step::Discard => vec![Facts { stage: Stage::Missing, ..now }],
            Step::Finish | Step::Refuse(_) => Vec::new(),
        }
    }

    /// All states that kills and containers can bring about at any moment.
    fn reachable(fate: Fate) -> Vec<Facts> {
        let mut all = vec![start(fate)];
        let mut seen = 0;
        while let Some(now) = all.get(seen).copied() {
            let mut further = effects(now, next(&now));
            further.push(Facts { has_first_pass: false, rounds: 0, ..now });
            if now.place != Place::Gone && now.stage != Stage::Open {
                further.extend([Facts { is_used: true, ..now }, Facts { is_equal: false, ..now }]);
            }
            for state in further {
                if !all.contains(&state) {
                    all.push(state);
                }
            }
            seen += 1;
        }
        all
    }

    fn run(mut now: Facts, decide: fn(&Facts) -> Step) -> (Facts, Step) {
        (now.has_first_pass, now.rounds) = (false, 0);
        for _ in 0..20 {
            match effects(now, decide(&now)).pop() {
                Some(after) => now = after,
                None => return (now, decide(&now)),
            }
        }
        panic!("no end from {now:?}");
    }

    #[test]
    fn a_repeated_import_finishes_from_any_state_unless_a_person_must_choose() {
        for now in FATES.into_iter().flat_map(reachable) {
            assert!(now.place != Place::Gone || matches!(now.stage, Stage::Claimed | Stage::Open), "{now:?}");
            match run(now, next) {
                (end, Step::Finish) => assert!(end.stage == Stage::Open && end.is_equal, "{now:?}"),
                (_, step) => assert!(step == Step::Refuse(Refusal::TwoVersions) && now.was_removal_requested),
            }
        }
    }

    #[test]
    fn a_cancelled_import_leaves_the_source_as_it_was_or_keeps_the_copy() {
        for now in FATES.into_iter().flat_map(reachable) {
            match run(now, next_to_cancel) {
                (end, Step::Finish) => assert_eq!((end.stage, end.place), (Stage::Missing, Place::Original)),
                (end, _) => assert!(end.stage == now.stage && (now.was_removal_requested || now.stage == Stage::Open)),
            }
        }
    }

    #[test]
    fn a_source_that_keeps_changing_or_has_gone_is_not_switched() {
        let filling = Facts { stage: Stage::Filling, ..start(Fate::SetAside) };
        assert_eq!(next(&Facts { rounds: ROUNDS_MAX, ..filling }), Step::Refuse(Refusal::KeepsChanging));
        for decide in [next, next_to_cancel] {
            assert_eq!(decide(&Facts { place: Place::Gone, ..filling }), Step::Refuse(Refusal::SourceGone));
        }
    }

    #[test]
    fn a_new_volume_with_the_old_name_does_not_overwrite_the_copy() {
        let facts = Facts { stage: Stage::Claimed, was_removal_requested: true, ..start(Fate::Removed) };
        for decide in [next, next_to_cancel] {
            assert_eq!(decide(&facts), Step::Refuse(Refusal::TwoVersions));
        }
    }
}
