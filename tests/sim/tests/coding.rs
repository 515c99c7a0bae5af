//! Stories about erasure coding that are too many or too long for files.

use mdm_api::coding::Scheme;
use sim::story::play;

/// The servers are erased together, and get new disks. Then as many others are erased.
fn story(scheme: Scheme, erased: &[usize]) -> String {
    let (width, copies) = (scheme.width(), scheme.parity() + 1);
    let each = |servers: &[usize], lines: &str| {
        String::from_iter(servers.iter().map(|at| lines.replace("HOST", &format!("sds{at}"))))
    };
    let others = Vec::from_iter((0..width).filter(|at| !erased.contains(at)).take(scheme.parity()));
    let read = "wait served\n> it is\nread-all v0\n> all chunks are read\n";
    [
        &format!("cluster sds {width} copies {copies} groups 4 chunks 4\nfill\n> all chunks are written\n"),
        &format!("coding {scheme}\n> done\nstripes\n> 4 with {scheme}\n"),
        &each(erased, "erase HOST\n"),
        "run 3 s\n",
        read,
        &each(erased, "power-on HOST\nrun 3 s\nreplace HOST\n> done\n"),
        "wait redundant\n> it is\n",
        &each(&others, "erase HOST\n"),
        "run 3 s\n",
        read,
    ]
    .concat()
}

#[test]
fn shards_survive_a_hundred_restarts_of_their_holders() {
    let restart = |round: usize| {
        ["crash HOST\nstart HOST\n", "power-off HOST\npower-on HOST\n"][round % 2]
            .replace("HOST", &format!("sds{}", round % 3))
            + "run 2 s\nwait redundant\n> it is\n"
    };
    let told = [
        "cluster sds 3 groups 4 chunks 4\nfill\n> all chunks are written\ncoding 2+1\n> done\nstripes\n> 4 with 2+1\n",
        &String::from_iter((0..100).map(restart)),
        "stripes\n> 4 with 2+1\ntakes 1.5\n> at most\nread-all v0\n> all chunks are read\nhit I61\n> no\n",
    ]
    .concat();
    assert_eq!(play(&told, false).unwrap(), told);
}

#[test]
fn no_block_is_lost_with_any_servers_that_the_parity_covers() {
    for scheme in Scheme::ALL {
        for chosen in (0_u32..1 << scheme.width()).filter(|chosen| chosen.count_ones() as usize == scheme.parity()) {
            let told = story(scheme, &Vec::from_iter((0..scheme.width()).filter(|at| chosen >> at & 1 == 1)));
            let happened = play(&told, false).unwrap_or_else(|error| panic!("{error}\n{told}"));
            assert!(happened == told, "this has happened:\n{happened}");
        }
    }
}

/// With `--nocapture`, this prints the errors of the estimate.
fn check_estimate(scheme: &str, data: &str, outcome: &str) {
    let copies = if scheme.ends_with('1') { 2 } else { 3 };
    let told = format!(
        "cluster sds 6 copies {copies} groups 4 volumes 2 chunks 96 device-mib 256\n{data}encode-as-estimated {scheme}\n"
    );
    let happened = play(&told, false).expect("the story ends");
    assert!(happened.ends_with(&format!("{scheme}\n> it saves {outcome}\n")), "{happened}");
}

#[test]
fn the_estimate_holds_for_dense_data() {
    for scheme in ["3+1", "4+2"] {
        check_estimate(scheme, "fill v0\n", "what was estimated");
    }
}

#[test]
fn the_estimate_holds_for_sparse_data() {
    check_estimate("4+1", "sprinkle 60\n", "what was estimated");
    check_estimate("4+1", "fill-some\n", "nothing, as estimated");
}

#[test]
fn the_estimate_holds_for_snapshots() {
    let data = "fill v0\nsnapshot\nsprinkle 100\nsnapshot\nsprinkle 6\nsnapshot\nscatter 100\n";
    check_estimate("2+1", data, "what was estimated");
}

#[test]
fn the_estimate_holds_for_compressed_data() {
    check_estimate("4+1", "data compressible\ncompress on\nfill v0\n", "what was estimated");
}

#[test]
fn the_estimate_holds_for_data_that_is_yet_to_be_compressed() {
    let data = "data compressible\ncompress-later\nfill v0\nsnapshot\nsprinkle 100\n";
    check_estimate("4+1", data, "what was estimated");
}

#[test]
fn the_estimate_leaves_out_thick_and_excluded_volumes() {
    check_estimate("4+1", "fill v0\nfill v1\nvolume-coding v1 off\n", "what was estimated");
    check_estimate("4+1", "thick v0\nfill v0\n", "nothing, as estimated");
}

#[test]
#[ignore = "long: converts 820 MiB four times"]
fn a_pool_with_a_tenth_to_spare_changes_its_scheme_and_no_write_waits() {
    let told = include_str!("tight-pool.txt");
    assert_eq!(play(told, false).unwrap(), told);
}
