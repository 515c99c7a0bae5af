//! LVM's `global_filter`, which keeps the host from activating the volume groups inside a guest's disk.

/// The pattern that Proxmox itself sets on new nodes.
pub const PATTERN: &str = "\"r|/dev/nbd.*|\"";

const DEVICES: &str = "/dev/nbd";

/// True if the filter, as `lvmconfig` prints it, rejects all nbd devices. The first pattern that matches decides. Only
/// plain patterns are understood: others reject nothing, and accept if they mention these devices.
pub fn rejects_volumes(filter: &str) -> bool {
    for pattern in filter.split('"').skip(1).step_by(2) {
        // The action, and then an expression between two delimiters.
        let Some(expression) = pattern.get(2..pattern.len().saturating_sub(1)) else { continue };
        let plain = expression.trim_end_matches(".*$").trim_end_matches(".*").trim_start_matches(".*");
        let matches_all = plain.strip_prefix('^').map_or(DEVICES.contains(plain), |start| DEVICES.starts_with(start));
        if pattern.starts_with('r') && matches_all {
            return true;
        }
        if pattern.starts_with('a') && (matches_all || plain.contains("nbd") || plain.contains("ashlar")) {
            return false;
        }
    }
    false
}

/// A configuration file with [`PATTERN`] at the start of each `global_filter`. `None` if it sets none.
pub fn extend_filter(config: &str) -> Option<String> {
    let extended = |line: &str| {
        let (key, value) = line.split_once('=').filter(|(key, _)| key.trim() == "global_filter")?;
        Some(match value.trim_start().strip_prefix('[') {
            Some(rest) if rest.trim_start().starts_with(']') => format!("{key}= [{PATTERN}{rest}"),
            Some(rest) => format!("{key}= [{PATTERN}, {rest}"),
            None => format!("{key}= [{PATTERN}, \"{}\"]\n", value.split('"').nth(1)?),
        })
    };
    let lines = config.split_inclusive('\n').map(|line| extended(line).unwrap_or_else(|| line.to_owned()));
    Some(lines.collect::<String>()).filter(|new| new != config)
}

/// A configuration file with a new section that sets the filter.
pub fn add_filter(config: &str) -> String {
    format!("{config}\ndevices {{\n\t# The disks of guests on Ashlar.\n\tglobal_filter = [{PATTERN}]\n}}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_filter_that_rejects_every_nbd_device_first_is_enough() {
        for (patterns, is_enough) in [
            (r#"["r|/dev/zd.*|","r|/dev/rbd.*|"]"#, false),
            (r#"["r|/dev/zd.*|","r|/dev/rbd.*|","r|/dev/nbd.*|"]"#, true),
            (r#""r#^/dev/nbd#""#, true),
            (r#"["a|^/dev/sda3$|","r|.*|"]"#, true),
            (r#"["a|.*|","r|/dev/nbd.*|"]"#, false),
            (r#"["a|/dev/nbd1|","r|/dev/nbd.*|"]"#, false),
            (r#"["r|/dev/nbd0|"]"#, false),
            (r#"["r|^nbd|",""]"#, false),
        ] {
            assert_eq!(rejects_volumes(&format!("global_filter={patterns}\n")), is_enough, "{patterns}");
        }
    }

    #[test]
    fn the_pattern_goes_first_and_the_others_stay() {
        for (value, expected) in [
            ("[\"a|.*|\"]", "[\"r|/dev/nbd.*|\", \"a|.*|\"]"),
            ("[\n\"a|.*|\" ]", "[\"r|/dev/nbd.*|\", \n\"a|.*|\" ]"),
            ("[]", "[\"r|/dev/nbd.*|\"]"),
            ("\"a|.*|\"", "[\"r|/dev/nbd.*|\", \"a|.*|\"]"),
        ] {
            let file = |value| format!("devices {{\n\t# global_filter = []\n\tglobal_filter = {value}\n}}\n");
            assert_eq!(extend_filter(&file(value)), Some(file(expected)));
        }
        assert_eq!(extend_filter("devices {\n\t# global_filter = []\n}\n"), None);
        assert!(rejects_volumes(&add_filter("")));
    }
}
