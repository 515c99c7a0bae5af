//! The command that installs a missing package on this host.

use std::path::Path;

/// Packages that Red Hat's systems name differently than Debian.
const RPM_NAMES: [(&str, &str); 3] = [("mount", "util-linux"), ("iproute2", "iproute"), ("docker.io", "docker-ce")];

/// `packages`: as Debian names them.
pub fn install_command(packages: &[&str]) -> String {
    command(Path::new("/usr/bin/dnf").exists() && !Path::new("/usr/bin/apt-get").exists(), packages)
}

fn command(has_dnf: bool, packages: &[&str]) -> String {
    if !has_dnf {
        return format!("apt-get install {}", packages.join(" "));
    }
    let renamed =
        packages.iter().map(|name| RPM_NAMES.iter().find(|pair| pair.0 == *name).map_or(*name, |pair| pair.1));
    format!("dnf install {}", Vec::from_iter(renamed).join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_the_hosts_own_tool_and_packages() {
        assert_eq!(command(false, &["mount", "xfsprogs"]), "apt-get install mount xfsprogs");
        assert_eq!(command(true, &["mount", "xfsprogs"]), "dnf install util-linux xfsprogs");
    }
}
