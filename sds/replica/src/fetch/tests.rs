//! Searches for good blocks, with scripted candidates.

use bytes::Bytes;
use sds_api::block::BLOCK_BYTES;
use sds_api::checksum::crc32c;

use super::*;

const MEMBERS: [DeviceId; 2] = [DeviceId(1), DeviceId(2)];
const STALE: DeviceId = DeviceId(9);

fn content(byte: u8) -> BlocksData {
    let data = Bytes::from(vec![byte; BLOCK_BYTES]);
    BlocksData { checksums: vec![crc32c(&data)], data: vec![data] }
}

fn candidates() -> Candidates {
    Candidates { in_sync: MEMBERS.into(), reachable: MEMBERS.into(), stale: vec![STALE], refusals_max: 1 }
}

/// Searches a whole chunk of ones. Returns how often each copy was asked, and the number of blocks that were found.
fn search(extent: Extent, answer: impl Fn(DeviceId, u16) -> Option<BlocksData>) -> (Vec<usize>, usize) {
    let (mut fetch, mut asked, mut found) = (Fetch::new(BlockMap::ALL, extent), BTreeMap::<_, usize>::new(), 0);
    while fetch.block().is_some() {
        match fetch.next(Nanos(0), &candidates()) {
            Next::Ask(copy, question) => {
                *asked.entry(copy).or_default() += 1;
                if let Reply::Good(_) = fetch.reply(copy, question, answer(copy, question.block)) {
                    found += 1;
                    fetch.end_block();
                }
            }
            Next::ReadChecksums => {
                fetch.set_checksums(Vec::from_iter((0..CHUNK_BLOCKS).map(|block| (block, content(1).checksums[0]))))
            }
            Next::Lost => _ = fetch.end_block(),
            Next::Wait => unreachable!("all candidates can be asked"),
        }
    }
    (asked.into_values().collect(), found)
}

#[test]
fn a_lost_stripe_is_asked_for_once_and_other_lost_blocks_one_by_one() {
    assert_eq!(search(Extent::Stripe, |_, _| None), (vec![1, 1, 1], 0));
    assert_eq!(search(Extent::Blocks, |_, _| None), (vec![256, 256, 256], 0));
}

#[test]
fn a_stale_copy_gives_the_blocks_of_a_stripe_that_have_not_changed_since() {
    let older = |copy, block: u16| (copy == STALE).then(|| content(u8::from(block >= 16)));
    assert_eq!(search(Extent::Stripe, older), (vec![1, 1, 256], 240));
}

#[test]
fn a_stale_copy_that_is_about_to_be_overwritten_is_asked_for_every_block() {
    let with_a_bad_block = |copy, block| (copy == STALE && block > 0).then(|| content(1));
    assert_eq!(search(Extent::StripeBeforeCopy, with_a_bad_block), (vec![1, 1, 256], 255));
}

#[test]
fn a_block_is_not_lost_while_an_in_sync_copy_is_silent_or_away() {
    let (mut fetch, at) = (Fetch::new(BlockMap::ALL, Extent::Blocks), |ms| Nanos(0).plus_ms(ms));
    let question = Question { block: 0, is_to_stale_copy: false };
    assert_eq!(fetch.next(at(0), &candidates()), Next::Ask(MEMBERS[0], question));
    assert!(!fetch.is_overdue(at(FETCH_TIMEOUT_MS - 1)) && fetch.is_overdue(at(FETCH_TIMEOUT_MS)));
    assert_eq!(fetch.next(at(FETCH_TIMEOUT_MS), &candidates()), Next::Ask(MEMBERS[1], question));
    assert_eq!(fetch.reply(MEMBERS[1], question, None), Reply::Refused);
    assert_eq!(
        fetch.next(at(FETCH_TIMEOUT_MS), &Candidates { reachable: vec![MEMBERS[1]], ..candidates() }),
        Next::Wait
    );
    assert_eq!(fetch.reply(MEMBERS[0], question, Some(content(1))), Reply::Good(content(1)));
}

#[test]
fn an_answer_counts_only_for_its_own_block_and_kind_of_question() {
    let mut fetch = Fetch::new(BlockMap::ALL, Extent::Blocks);
    fetch.end_block();
    fetch.next(Nanos(0), &candidates());
    for (block, is_to_stale_copy) in [(0, false), (1, true)] {
        let question = Question { block, is_to_stale_copy };
        assert_eq!(Question::of(question.number(77)), (77, question));
        assert_eq!(fetch.reply(MEMBERS[0], question, Some(content(1))), Reply::Late);
    }
}

#[test]
fn a_silent_stale_copy_is_not_asked_for_the_other_blocks() {
    let (mut fetch, alone) =
        (Fetch::new(BlockMap::ALL, Extent::Blocks), Candidates { stale: vec![STALE], ..Candidates::default() });
    fetch.set_checksums(vec![(0, 1), (1, 1)]);
    assert!(matches!(fetch.next(Nanos(0), &alone), Next::Ask(STALE, _)));
    assert_eq!(fetch.next(Nanos(0).plus_ms(STALE_TIMEOUT_MS), &alone), Next::Lost);
    fetch.end_block();
    assert_eq!(fetch.next(Nanos(0).plus_ms(STALE_TIMEOUT_MS), &alone), Next::Lost);
}
