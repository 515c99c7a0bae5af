//! The programs of the machine that a system needs, and how to get those that are missing.

use std::ffi::OsStr;

use daemon::packages::install_command;

/// A program, and the Debian package that has it.
type Need = (&'static str, &'static str);

pub const TO_MOUNT: &[Need] = &[("mkfs.ext4", "e2fsprogs"), ("mount", "mount")];
pub const TO_ISOLATE: &[Need] = &[("ip", "iproute2"), ("nsenter", "util-linux")];

/// One line that names the missing programs and their packages, if any is missing.
pub fn missing(needs: &[Need]) -> Option<String> {
    missing_on(&std::env::var_os("PATH").unwrap_or_default(), needs)
}

fn missing_on(path: &OsStr, needs: &[Need]) -> Option<String> {
    let is_there = |program: &str| std::env::split_paths(path).any(|folder| folder.join(program).is_file());
    let (programs, packages): (Vec<&str>, Vec<&str>) =
        needs.iter().copied().filter(|(program, _)| !is_there(program)).unzip();
    (!programs.is_empty())
        .then(|| format!("the PATH lacks {} (`{}`)", programs.join(" and "), install_command(&packages)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_names_all_missing_programs_and_their_packages() {
        let needs = [("sh", "dash"), ("no-such-program", "one"), ("nor-this", "two")];
        let path = OsStr::new("/usr/bin:/bin");
        assert_eq!(missing_on(path, &needs[..1]), None);
        let line = format!("the PATH lacks no-such-program and nor-this (`{}`)", install_command(&["one", "two"]));
        assert_eq!(missing_on(path, &needs), Some(line));
    }
}
