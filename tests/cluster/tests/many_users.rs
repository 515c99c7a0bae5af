//! Many who use a data client at once get their share, and hold nobody up.

use std::time::Duration;

use cluster::runs::{connections, shares};
use harness::{checks_speed, time_limit};

#[test]
fn limits_hold_and_no_volume_is_left_behind() {
    let outcome = shares::run(&shares::SHORT).unwrap();
    let (least, mean, _) = shares::spread(&outcome.free);
    assert!(least > if checks_speed() { mean / 2.0 } else { 0.0 }, "a volume got {least} of {mean} writes per second");
    // Five seconds of four requests: one more or less is one in twenty. Without a limit, a volume gets many times as much.
    let allowed = if checks_speed() { 0.7..1.11 } else { f64::MIN_POSITIVE..2.0 };
    for part in outcome.by_requests.iter().chain(&outcome.by_bytes) {
        assert!(allowed.contains(part), "a volume got {part} of its limit");
    }
}

#[test]
fn idle_and_slow_connections_leave_other_volumes_in_peace() {
    let outcome = connections::run(&connections::SHORT).unwrap();
    assert!(outcome.sipped_bytes > 0);
    assert!(outcome.beside_slow.read < time_limit(Duration::from_millis(500)), "{outcome:?}");
    assert!(outcome.beside_slow.resident_bytes < 900 << 20, "{outcome:?}");
}
