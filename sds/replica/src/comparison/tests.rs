//! Writes in between are no difference, and everything else is.

use mdm_api::epoch::SnapSeq;
use mdm_api::epoch::{Seq, Term};
use mdm_api::ids::VtreeId;
use sds_api::block::ChunkId;
use sds_api::digest::Digest;

use super::*;

const OTHER: DeviceId = DeviceId(2);

fn layer(index: u64) -> LayerKey {
    LayerKey { chunk: ChunkId { vtree: VtreeId(1), index }, snap_seq: SnapSeq(0) }
}

fn found(index: u64, seq: u64, digest: u8) -> LayerDigest {
    let version = Version { term: Term(1), seq: Seq(seq) };
    LayerDigest { layer: layer(index), version, digest: Digest([digest; 16]) }
}

/// Compares two copies, each of which is what it is at that look; the layers that differ, and how many looks it took.
fn compare(mut copies: impl FnMut(usize) -> [Vec<LayerDigest>; 2]) -> (Vec<LayerKey>, usize) {
    let mut comparison = Comparison::new(1, BTreeSet::from([OTHER]));
    let (mut now, mut looks) = (Nanos(0), 0);
    loop {
        match comparison.step(now) {
            Step::Wait => {}
            Step::End { is_complete } => {
                assert!(is_complete);
                return (comparison.differences.iter().map(|(layer, _)| *layer).collect(), looks);
            }
            Step::Look(from, through) => {
                let mut copies = copies(looks).map(|copy| {
                    copy.into_iter().filter(|found| (from..=through).contains(&found.layer)).collect::<Vec<_>>()
                });
                looks += 1;
                // Two layers at a time.
                let is_last = copies[0].len() <= 2;
                copies[0].truncate(2);
                let through = if is_last { through } else { copies[0][1].layer };
                copies[1].retain(|found| found.layer <= through);
                let [own, theirs] = copies;
                assert_eq!(comparison.own_found(through, own), [OTHER]);
                now = now.plus_ms(1);
                comparison.member_found(OTHER, theirs);
            }
        }
        now = now.plus_ms(1);
    }
}

#[test]
fn equal_copies_are_equal_however_many_layers_they_have() {
    let copy: Vec<LayerDigest> = (0..7).map(|index| found(index, index + 1, 5)).collect();
    assert_eq!(compare(|_| [copy.clone(), copy.clone()]), (vec![], 4));
}

#[test]
fn a_copy_with_another_content_another_version_or_another_layer_differs() {
    let own: Vec<LayerDigest> = (0..5).map(|index| found(index, 9, 5)).collect();
    let mut theirs = own.clone();
    theirs[1] = found(1, 9, 6);
    theirs[3] = found(3, 8, 5);
    theirs[4] = found(7, 9, 5);
    assert_eq!(compare(|_| [own.clone(), theirs.clone()]).0, [1, 3, 4, 7].map(layer));
}

#[test]
fn what_is_written_in_between_is_looked_at_again_and_never_differs() {
    let once = |look| if look == 0 { 8 } else { 9 };
    assert_eq!(compare(|look| [vec![found(0, once(look), 5)], vec![found(0, 9, 5)]]), (vec![], 2));
    let (differences, looks) = compare(|look| {
        let seq = look as u64;
        [vec![found(0, seq, 5)], vec![found(0, seq + 1, 6)]]
    });
    assert_eq!((differences, looks), (vec![], usize::from(LOOKS_MAX)), "it is written all the time");
}

#[test]
fn what_nobody_knows_and_what_holds_nothing_is_no_difference() {
    let nothing = LayerDigest { digest: Digest::NOTHING, ..found(0, 9, 0) };
    let unknown = LayerDigest { digest: Digest::UNKNOWN, ..found(1, 9, 0) };
    assert_eq!(compare(|_| [vec![nothing, unknown], vec![found(1, 9, 3)]]), (vec![], 1));
}

#[test]
fn who_does_not_answer_ends_the_comparison_and_who_has_left_the_group_does_not() {
    let mut comparison = Comparison::new(1, BTreeSet::from([OTHER, DeviceId(3)]));
    assert_eq!(comparison.step(Nanos(0)), Step::Look(LayerKey::default(), LAST_LAYER));
    comparison.own_found(LAST_LAYER, vec![]);
    comparison.member_found(OTHER, vec![]);
    let late = Nanos(0).plus_ms(LOOK_TIMEOUT_MS);
    assert_eq!(comparison.step(late), Step::End { is_complete: false });
    comparison.keep(&[DeviceId(1), OTHER]);
    assert_eq!(comparison.step(late), Step::Wait, "it rests");
    let rested = Nanos(late.0 * (COMPARISON_REST + 1));
    assert_eq!(comparison.step(rested), Step::End { is_complete: true });
}
