//! The two kinds of packages, and the scripts by which a host's own tools handle them.

/// Where a host keeps packages until they are installed.
pub const CACHE: &str = "/var/cache/ashlar";

/// Prints `format deb` or `format rpm`, and `architecture NAME`. Each family can have the other's tools too.
pub const DETECT: &str =
    "if command -v dnf >/dev/null && { ! command -v dpkg >/dev/null || rpm -q rpm >/dev/null; }; then
    format=rpm; echo architecture $(uname -m)
elif command -v dpkg >/dev/null; then
    format=deb; echo architecture $(dpkg --print-architecture)
else
    format=none; echo problem it has neither dpkg nor dnf: see the supported systems in the manual
fi
echo format $format";

const APT: &str = "env DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=300";
/// A repository that a host cannot reach must not stop the installation of a file.
const DNF: &str = "dnf -q -y --setopt=install_weak_deps=0 --setopt='*.skip_if_unavailable=1'";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// For `dpkg` and `apt-get`.
    #[default]
    Deb,
    /// For `rpm` and `dnf`.
    Rpm,
}

impl Format {
    pub const ALL: [Self; 2] = [Self::Deb, Self::Rpm];

    pub fn extension(self) -> &'static str {
        match self {
            Self::Deb => "deb",
            Self::Rpm => "rpm",
        }
    }

    /// Prints the version of the package that the shell variable `package` names. It fails unless that is completely installed.
    pub fn version(self) -> &'static str {
        match self {
            Self::Deb => {
                "dpkg-query -W -f '${db:Status-Status} ${Version}\\n' $package 2>/dev/null \
                 | awk '$1 ~ /^(installed|triggers)/ { print $2; found = 1 } END { exit !found }'"
            }
            Self::Rpm => "rpm -q --queryformat '%{VERSION}-%{RELEASE}' $package 2>/dev/null",
        }
    }

    /// Succeeds if anything is left of that package, if only its configuration.
    pub fn is_known(self) -> &'static str {
        match self {
            Self::Deb => "dpkg-query -W $package >/dev/null 2>&1",
            Self::Rpm => "rpm -q $package >/dev/null 2>&1",
        }
    }

    /// Installs files, with what they need from the host's own sources.
    pub fn install(self, files: &str) -> String {
        match self {
            // What an earlier run has begun may still be under way.
            Self::Deb => format!(
                "for second in $(seq 300); do DEBIAN_FRONTEND=noninteractive dpkg --configure -a && break; sleep 1; done
                {}",
                apt_install(files)
            ),
            Self::Rpm => format!("{DNF} install {files}"),
        }
    }

    /// Installs a package if the host's sources have what it needs. Alerts later say what is missing.
    pub fn try_to_install(self, package: &str) -> String {
        let install = if self == Self::Deb { apt_install(package) } else { self.install(package) };
        format!("{{ {install} || echo cannot install {package} >&2; }}")
    }

    /// Removes the package that the shell variable `package` names, and nothing that it has needed.
    pub fn remove(self) -> String {
        match self {
            Self::Deb => format!("{APT} purge $package"),
            Self::Rpm => format!("{DNF} remove --noautoremove $package"),
        }
    }

    /// Lists the installed packages of Ashlar.
    pub fn list(self) -> &'static str {
        match self {
            Self::Deb => "dpkg-query -W 'ashlar-*'",
            Self::Rpm => "rpm -qa 'ashlar-*'",
        }
    }
}

/// A fresh host has no lists of packages, or old ones. apt must not solve a conflict by removing what the host is there for.
fn apt_install(packages: &str) -> String {
    let install = format!("{APT} --no-install-recommends --no-remove install {packages}");
    format!("{install} || {{ timeout 120 {APT} update || true; {install}; }}")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_removed_or_half_installed_package_has_no_version() {
        let database = tempfile::tempdir().unwrap();
        let version = |status: &str| {
            let record =
                format!("Package: p\nStatus: {status}\nVersion: 1\nArchitecture: all\nMaintainer: m\nDescription: d\n");
            std::fs::write(database.path().join("status"), record).unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-c", Format::Deb.version()]).env("package", "p").env("DPKG_ADMINDIR", database.path());
            let output = shell.output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        assert_eq!(version("install ok installed").as_deref(), Some("1\n"));
        for status in ["deinstall ok config-files", "install ok half-configured", "install reinstreq half-installed"] {
            assert_eq!(version(status), None, "{status}");
        }
    }
}
