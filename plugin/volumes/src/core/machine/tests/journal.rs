//! Read-only mounts of a file system whose journal needs a replay.

use mdm_api::model::AccessMode;

use super::staging::{EXT4, FILES};
use super::{World, holder};
use crate::core::facts::Holder;
use crate::core::labels::MakeState;
use crate::core::machine::{Event, JournalStep, Machine, Preempt, Step};

impl World {
    /// A read-only claim from a snapshot of a mounted volume.
    fn restored() -> Self {
        let mut world = Self::published(MakeState::Made, EXT4);
        world.system().own_mapping.as_mut().unwrap().access = AccessMode::ReadOnly;
        world.is_dirty = true;
        world
    }

    /// The same for Docker.
    fn cloned() -> Self {
        let mut world = Self::new(Preempt::WhenUnreachable, MakeState::Made, EXT4);
        world.system().spec.read_only = true;
        world.is_dirty = true;
        world
    }

    /// Another reader sets its label.
    fn other_announces(&mut self, silent_ms: u64, goes_first: bool) {
        let other = Holder { access: AccessMode::ReadOnly, ..holder(silent_ms) };
        let system = self.system();
        (system.replays.others, system.replays.must_yield) = (vec![other.sdc], goes_first);
        system.holders = vec![other];
    }

    fn other_withdraws(&mut self) {
        let replays = &mut self.system().replays;
        (replays.others, replays.must_yield) = (Vec::new(), false);
    }

    fn run_until_it_announces(&mut self) {
        while !matches!(self.working, Some(Step::Journal(JournalStep::Announce { .. }))) {
            assert!(self.working.is_some(), "it does not announce a replay");
            self.carry_out();
        }
    }

    fn has_given_back(&mut self) -> bool {
        !self.system().replays.is_writable && !self.system().replays.is_announced
    }
}

#[test]
fn a_journal_is_replayed_once_before_a_read_only_mount() {
    let mut world = World::restored();
    world.stage(1, FILES);
    assert!(world.is_staged(1) && world.replayed == 1 && world.has_given_back());

    let mut world = World::cloned();
    for token in [1, 3] {
        world.mount(token, "a");
        world.run_until_idle(1);
        assert!(world.answers[&token].is_ok() && world.replayed == 1 && world.has_given_back());
        world.unmount(token + 1, "a");
        world.run_until_idle(1);
        assert!(world.is_clean());
    }
}

#[test]
fn a_front_end_that_is_killed_at_any_step_of_a_replay_gives_write_access_back() {
    for steps in 1..30 {
        let (mut csi, mut docker) = (World::restored(), World::cloned());
        csi.stage(1, FILES);
        docker.mount(1, "a");
        for _ in 0..steps {
            csi.carry_out();
            docker.carry_out();
        }
        csi.restart_driver();
        docker.working = None;
        docker.machine = Machine::new(docker.machine.policy, docker.on_disk.clone().unwrap(), true);
        docker.event(Event::Tick);
        for world in [&mut csi, &mut docker] {
            world.run_until_idle(1);
            assert!(world.has_given_back(), "after {steps} steps");
        }
        csi.stage(2, FILES);
        docker.mount(2, "a");
        for world in [&mut csi, &mut docker] {
            world.run_until_idle(1);
            assert!(world.answers[&2].is_ok() && world.replayed == 1 && world.has_given_back(), "after {steps} steps");
        }
    }
}

#[test]
fn a_replay_that_fails_refuses_the_mount_and_gives_write_access_back() {
    let mut world = World::restored();
    world.may_replay = false;
    world.stage(1, FILES);
    assert!(!world.is_staged(1) && world.mounted.is_none() && world.has_given_back());
    assert_eq!(world.answers[&1], Err("bad superblock".to_owned()));
}

#[test]
fn of_two_hosts_that_announce_a_replay_at_once_only_one_writes() {
    for other_goes_first in [true, false] {
        let mut world = World::restored();
        world.stage(1, FILES);
        world.run_until_it_announces();
        world.other_announces(0, other_goes_first);
        world.run_until_idle(2);
        assert!(world.replayed == 0 && world.mounted.is_none() && !world.system().replays.is_writable);
        assert_eq!(world.system().replays.is_announced, !other_goes_first, "one of the two must withdraw");
        world.is_dirty = !other_goes_first;
        world.other_withdraws();
        assert!(world.is_staged(1) && world.has_given_back());
        assert_eq!(world.replayed, u32::from(!other_goes_first));
    }
}

#[test]
fn a_host_does_not_write_if_another_has_just_replayed_the_journal() {
    let mut world = World::restored();
    world.stage(1, FILES);
    world.run_until_it_announces();
    world.is_dirty = false;
    assert!(world.is_staged(1) && world.replayed == 0 && world.has_given_back());
}

#[test]
fn a_host_that_died_during_its_replay_does_not_block_others() {
    let mut world = World::cloned();
    world.other_announces(10_000, false);
    // This host was cut off during an earlier one.
    world.system().replays.is_announced = true;
    world.mount(1, "a");
    world.run_until_idle(1);
    assert!(world.answers[&1].is_ok() && world.replayed == 1 && world.system().holders.is_empty());
}

#[test]
fn a_volume_that_must_not_be_written_is_mounted_as_it_is_with_a_warning() {
    for why in ["is a snapshot", "read-write to host host2"] {
        let mut world = World::restored();
        match why {
            "is a snapshot" => world.system().replays.is_forbidden = true,
            _ => world.system().holders = vec![holder(0)],
        }
        world.stage(1, FILES);
        assert!(world.is_staged(1) && world.replayed == 0);
        assert!(world.log.iter().any(|line| line.contains(why)), "{:?}", world.log);
    }
}
