//! The rules of the medium.

use super::*;
use sds_store::io::OpId;

fn go(disk: &mut Disk, op: DiskOp) -> Bytes {
    disk.at_once(DiskRequest { id: OpId(1), class: IoClass::Foreground, op }).result.unwrap()
}

fn write(disk: &mut Disk, offset: u64, fill: u8, durable: bool) {
    let buffers = vec![AlignedBuf::copy_of(&[fill; PAGE as usize]).freeze()];
    go(disk, DiskOp::Write { offset, buffers, durable });
}

fn read(disk: &mut Disk, offset: u64) -> Bytes {
    go(disk, DiskOp::Read { offset, length: PAGE as u32 })
}

#[test]
fn durable_and_flushed_writes_survive_a_power_cut_and_others_may_tear() {
    let mut torn = 0;
    for seed in 0..40 {
        let mut disk = Disk::new(1 << 20, Rng::new(seed));
        write(&mut disk, 0, 1, true);
        write(&mut disk, 4096, 2, false);
        go(&mut disk, DiskOp::Flush);
        write(&mut disk, 4096, 3, false);
        write(&mut disk, 8192, 4, false);
        assert_eq!(read(&mut disk, 4096)[0], 3);
        disk.power_lost();
        assert!(read(&mut disk, 0).iter().all(|byte| *byte == 1));
        let page = read(&mut disk, 4096);
        assert!(page.iter().all(|byte| matches!(byte, 2 | 3)));
        torn += usize::from(page.contains(&2) && page.contains(&3));
        assert!(read(&mut disk, 8192).iter().all(|byte| matches!(byte, 0 | 4)));
    }
    assert!(torn > 0);
}

#[test]
fn a_flush_covers_only_what_had_ended_when_it_began() {
    let mut disk = Disk::new(1 << 20, Rng::new(1));
    let request = |op| DiskRequest { id: OpId(2), class: IoClass::Foreground, op };
    write(&mut disk, 0, 1, false);
    let (flush, _) = disk.begin(request(DiskOp::Flush));
    write(&mut disk, 4096, 2, false);
    assert!(matches!(disk.finish(0, flush), Finished::Done(DiskDone { result: Ok(_), .. })));
    assert!(disk.pages.contains_key(&0) && !disk.pages.contains_key(&1));
}

#[test]
fn a_rotten_page_differs_and_an_unreadable_one_is_cured_by_writing() {
    let mut disk = Disk::new(1 << 20, Rng::new(3));
    write(&mut disk, 0, 7, true);
    assert_eq!(disk.rot_any(0, 1 << 20, &[]), Some(0));
    assert!(read(&mut disk, 0).iter().any(|byte| *byte != 7));
    assert_eq!(disk.spoil(), Some(0));
    let op = DiskOp::Read { offset: 0, length: PAGE as u32 };
    let failed = disk.at_once(DiskRequest { id: OpId(1), class: IoClass::Foreground, op });
    assert_eq!(failed.result.unwrap_err(), DiskError::Io);
    write(&mut disk, 0, 8, true);
    assert_eq!(read(&mut disk, 0)[0], 8);
}

#[test]
fn a_power_cut_keeps_any_subset_of_whole_pages() {
    let mut disk = Disk::blank(1 << 20);
    write(&mut disk, 0, 1, false);
    write(&mut disk, 4096, 2, false);
    let mut random = random::Random(1);
    let kept = |cut: Disk| [(0, 1), (1, 2)].map(|(page, fill)| cut.read_page(page)[..] == [fill; PAGE as usize]);
    assert_eq!(BTreeSet::from_iter((0..200).map(|_| kept(disk.crash(&mut random)))).len(), 4);
}
