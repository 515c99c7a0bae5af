//! An orchestrator's names for volumes and snapshots, and the system's.
//!
//! Names in the system have 31 bytes at most, and `pvc-` with a UUID has 40. A name that does not fit keeps its beginning and gets a
//! digest; a label keeps all of it.
//!
//! Always true: a name in the system follows from the request alone, so two controllers cannot both create the volume.

use mdm_api::ids::VolumeId;
use mdm_api::limits::{LABEL_VALUE_BYTES_MAX, NAME_BYTES_MAX};
use tonic::Status;

use super::status::required;

/// Hex digits of a digest. Names collide only if their beginnings are equal too, and the label then tells them apart.
const DIGITS: usize = 10;

/// Refuses what the specification forbids, or what a label cannot keep.
pub fn check(name: &str) -> Result<(), Status> {
    required("name", name)?;
    if name.len() > LABEL_VALUE_BYTES_MAX {
        let length = name.len();
        return Err(Status::invalid_argument(format!(
            "the name has {length} bytes: use at most {LABEL_VALUE_BYTES_MAX}"
        )));
    }
    if name.chars().any(|sign| sign.is_control() && !"\t\n\r".contains(sign)) {
        return Err(Status::invalid_argument(format!("the name {name:?} contains a control character")));
    }
    Ok(())
}

/// What a volume is called in the system.
pub fn of_volume(name: &str) -> String {
    if mdm_api::name::check(name).is_ok() { name.to_owned() } else { shortened(name, "volume") }
}

/// What a snapshot is called in the system, where volumes and snapshots share their names.
pub fn of_snapshot(name: &str) -> String {
    shortened(name, "snapshot")
}

/// What the snapshot of one volume of a group is called in the system.
pub fn of_member(group: &str, volume: VolumeId) -> String {
    shortened(group, &volume.to_string())
}

fn shortened(name: &str, kind: &str) -> String {
    let plain = |sign: char| if sign.is_ascii_alphanumeric() || "._-".contains(sign) { sign } else { '_' };
    let start: String = name.chars().map(plain).take(NAME_BYTES_MAX - DIGITS - 1).collect();
    let digest = blake3::hash(format!("{kind}\0{name}").as_bytes()).to_hex();
    format!("{start}.{}", &digest[..DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_valid_name_has_one_in_the_system() {
        assert_eq!(of_volume("db"), "db");
        let claim = "pvc-1b4e28ba-2fa1-11d2-883f-0016d3cca427";
        assert!(of_volume(claim).starts_with("pvc-1b4e28ba-2fa1-11."));
        for name in [claim, "数据 卷", "5a2c67b900000000", "a b", &"x".repeat(128)] {
            assert!(check(name).is_ok(), "{name}");
            for own in [of_volume(name), of_snapshot(name), of_member(name, VolumeId(1))] {
                assert_eq!(mdm_api::name::check(&own), Ok(()), "{own}");
            }
        }
    }

    #[test]
    fn names_that_begin_alike_and_objects_of_other_kinds_stay_apart() {
        let (one, other) = ("x".repeat(40), "x".repeat(41));
        let all = [of_volume(&one), of_volume(&other), of_snapshot(&one), of_member(&one, VolumeId(1))];
        assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
    }

    #[test]
    fn empty_long_and_unprintable_names_are_refused() {
        for name in ["", "a\0b", "a\u{9b}b", &"x".repeat(256)] {
            assert!(check(name).is_err(), "{name:?}");
        }
    }
}
