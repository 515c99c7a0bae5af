//! LVM's `global_filter`, which keeps the host from activating the volume groups inside a guest's disk.

/// Proxmox itself sets the first pattern on new nodes. The others are for the links to a volume's device.
pub const PATTERNS: &str =
    r#""r|/dev/nbd.*|", "r|^/dev/ashlar/|", "r|^/dev/disk/by-id/emc-vol-|", "r|^/dev/block/43:|""#;

/// How the names of a volume's device begin.
const DEVICES: &str = "/dev/nbd";
const LINKS: [&str; 3] = ["/dev/ashlar/", "/dev/disk/by-id/emc-vol-", "/dev/block/43:"];

#[derive(PartialEq, Eq)]
enum Verdict {
    Rejected,
    MayBeAccepted,
    Unmatched,
}

/// True if the filter, as `lvmconfig` prints it, rejects all nbd devices. LVM uses a device if any of its names is accepted.
pub fn rejects_volumes(filter: &str) -> bool {
    verdict(filter, DEVICES) == Verdict::Rejected
        && LINKS.iter().all(|link| verdict(filter, link) != Verdict::MayBeAccepted)
}

/// For all names that begin with `start`. The first pattern that matches decides. One that is not plain rejects nothing, and may
/// accept whatever begins like it.
fn verdict(filter: &str, start: &str) -> Verdict {
    for pattern in filter.split('"').skip(1).step_by(2) {
        // The action, and then an expression between two delimiters.
        let Some(expression) = pattern.get(2..pattern.len().saturating_sub(1)) else { continue };
        let plain = expression.trim_end_matches(".*$").trim_end_matches(".*").trim_start_matches(".*");
        let matches_all =
            |text: &str| text.strip_prefix('^').map_or(start.contains(text), |own| start.starts_with(own));
        if pattern.starts_with('r') && matches_all(plain) {
            return Verdict::Rejected;
        }
        let literal = plain.split(|sign| r".[(|*+?{$\".contains(sign)).next().unwrap_or_default();
        let last_part = start.trim_end_matches(['/', ':', '-']).rsplit('/').next().unwrap_or_default();
        if pattern.starts_with('a') && (matches_all(literal) || plain.contains(last_part)) {
            return Verdict::MayBeAccepted;
        }
    }
    Verdict::Unmatched
}

/// A configuration file with [`PATTERNS`] at the start of each `global_filter`. `None` if it sets none.
pub fn extend_filter(config: &str) -> Option<String> {
    let extended = |line: &str| {
        let (key, value) = line.split_once('=').filter(|(key, _)| key.trim() == "global_filter")?;
        Some(match value.trim_start().strip_prefix('[') {
            Some(rest) if rest.trim_start().starts_with(']') => format!("{key}= [{PATTERNS}{rest}"),
            Some(rest) => format!("{key}= [{PATTERNS}, {rest}"),
            None => format!("{key}= [{PATTERNS}, \"{}\"]\n", value.split('"').nth(1)?),
        })
    };
    let lines = config.split_inclusive('\n').map(|line| extended(line).unwrap_or_else(|| line.to_owned()));
    Some(lines.collect::<String>()).filter(|new| new != config)
}

/// A configuration file with a new section that sets the filter.
pub fn add_filter(config: &str) -> String {
    format!("{config}\ndevices {{\n\t# The disks of guests on Ashlar.\n\tglobal_filter = [{PATTERNS}]\n}}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_filter_that_accepts_no_name_of_an_nbd_device_is_enough() {
        for (patterns, is_enough) in [
            (r#"["r|/dev/zd.*|","r|/dev/rbd.*|"]"#, false),
            (r#"["r|/dev/zd.*|","r|/dev/rbd.*|","r|/dev/nbd.*|"]"#, true),
            (r#""r#^/dev/nbd#""#, true),
            (r#"["a|^/dev/sda3$|","r|.*|"]"#, true),
            (r#"["a|.*|","r|/dev/nbd.*|"]"#, false),
            (r#"["a|/dev/nbd1|","r|/dev/nbd.*|"]"#, false),
            (r#"["r|/dev/nbd0|"]"#, false),
            (r#"["r|^nbd|",""]"#, false),
            (r#"["r|/dev/nbd.*|","a|.*|"]"#, false),
            (r#"["r|/dev/nbd.*|","a|^/dev/disk/by-id/(wwn|emc).*|","r|.*|"]"#, false),
            (r#"["r|/dev/nbd.*|","a|/dev/ashlar/pve.vm-1|"]"#, false),
            (r#"["a|^/dev/disk/by-id/wwn-.*|","a|/dev/sd[ab]|","r|.*|"]"#, true),
            (&format!(r#"[{PATTERNS},"a|.*|"]"#), true),
        ] {
            assert_eq!(rejects_volumes(&format!("global_filter={patterns}\n")), is_enough, "{patterns}");
        }
    }

    #[test]
    fn our_patterns_go_first_and_the_others_stay() {
        for (value, expected) in [
            ("[\"a|.*|\"]", "[OURS, \"a|.*|\"]"),
            ("[\n\"a|.*|\" ]", "[OURS, \n\"a|.*|\" ]"),
            ("[]", "[OURS]"),
            ("\"a|.*|\"", "[OURS, \"a|.*|\"]"),
        ] {
            let file = |value| format!("devices {{\n\t# global_filter = []\n\tglobal_filter = {value}\n}}\n");
            assert_eq!(extend_filter(&file(value)), Some(file(expected).replace("OURS", PATTERNS)));
        }
        assert_eq!(extend_filter("devices {\n\t# global_filter = []\n}\n"), None);
        assert!(rejects_volumes(&add_filter("")));
    }
}
