//! The daemons' programs: built in a checkout, found elsewhere.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, bail};

use crate::state::Role;

/// The programs that every system needs.
const NEEDED: [&str; 4] = ["mdm", "sds", "sdc", "scli"];

const PACKAGED_NAME: &str = "ashlar-dev";

/// The checkout from which cargo runs this program, if it does.
pub fn checkout() -> Option<PathBuf> {
    let own = std::env::var_os("CARGO_PKG_NAME").is_some_and(|name| name == env!("CARGO_PKG_NAME"));
    let manifest = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").filter(|_| own)?);
    Some(manifest.join("..").join(".."))
}

/// What people type to run this build of the program.
pub fn called() -> String {
    match (checkout(), profile().as_deref()) {
        (Some(_), Ok("dev")) => "cargo dev".to_owned(),
        (Some(_), Ok("release")) => "cargo run --release --bin dev --".to_owned(),
        (Some(_), Ok(profile)) => format!("cargo run --profile {profile} --bin dev --"),
        (None, _) | (_, Err(_)) => name().to_owned(),
    }
}

/// True if this program comes from the package `ashlar-dev`, which gives it that name.
pub fn is_packaged() -> bool {
    std::env::current_exe().is_ok_and(|own| own.ends_with(PACKAGED_NAME))
}

/// The name of this program.
pub fn name() -> &'static str {
    if is_packaged() { PACKAGED_NAME } else { "dev" }
}

/// The value of [`mdm_api::launcher::VARIABLE`].
pub fn launcher() -> String {
    format!("trial:{}", called())
}

/// False if the daemons beside this program were built with cargo's profile `dev`.
pub fn is_optimised() -> anyhow::Result<bool> {
    Ok(profile()? != "dev")
}

/// The programs of a system that has nodes of these roles.
fn programs_for(roles: impl IntoIterator<Item = Role>) -> BTreeSet<&'static str> {
    roles.into_iter().map(Role::program).chain(NEEDED).collect()
}

/// In a checkout, builds the programs of a system with these roles. Elsewhere they must be there.
pub fn build(roles: impl IntoIterator<Item = Role>) -> anyhow::Result<()> {
    let programs = programs_for(roles);
    let (Some(root), Some(cargo)) = (checkout(), std::env::var_os("CARGO")) else { return all_there(programs) };
    eprintln!("Building the daemons (the first time takes some minutes):");
    let mut command = Command::new(cargo);
    // From the workspace's own folder and by the names of programs, as the alias `cargo dev` does: libraries are then built
    // with the same features for all of them, once.
    command.args(["build", "--profile", &profile()?]).current_dir(root);
    for program in programs {
        command.args(["--bin", program]);
    }
    // What cargo tells the program that it runs about its package is not for the next cargo: a build script that asks for
    // it (ring's does) would find it changed, and everything above that would be built again.
    let package = |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.starts_with(prefix));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(package)) {
        command.env_remove(name);
    }
    let status = command.status().context("cannot run cargo")?;
    if !status.success() {
        bail!("the daemons do not build: see above");
    }
    Ok(())
}

/// In a checkout, builds the programs of these roles if one is missing. Another profile may have created the system.
pub fn build_missing(roles: &[Role]) -> anyhow::Result<()> {
    let is_missing = |role: &Role| beside(role.program()).is_none();
    let must_build = checkout().is_some() && roles.iter().any(is_missing);
    if must_build { build(roles.iter().copied()) } else { Ok(()) }
}

/// The profile by which this program was built, so that the daemons are found beside it: the name of its folder.
fn profile() -> anyhow::Result<String> {
    let own = std::env::current_exe().context("cannot find this program")?;
    let folder =
        own.parent().and_then(|folder| folder.file_name()).context("cannot find the directory of this program")?;
    let name = folder.to_string_lossy();
    // The only one whose folder has another name.
    Ok(if name == "debug" { "dev".to_owned() } else { name.into_owned() })
}

fn all_there(programs: BTreeSet<&str>) -> anyhow::Result<()> {
    let missing: Vec<&str> = programs.into_iter().filter(|name| find(name).is_none()).collect();
    if missing.is_empty() { Ok(()) } else { bail!(how_to_get(&missing)) }
}

/// Explains how to install the missing programs with cargo; each package has the name of its program.
fn how_to_get(missing: &[&str]) -> String {
    format!(
        "not found next to this program or on the PATH: {}. Install from the same source as this program: \
         cargo install --locked --git URL {}; or install the packages ashlar-{}. In a checkout, 'cargo dev up' builds them",
        missing.join(", "),
        missing.join(" ").replace("ashlar-docker", "plugin"),
        missing.join(", ashlar-").replace("ashlar-docker", "docker"),
    )
}

/// A program of the system: beside this one, else on the PATH.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    find(name).with_context(|| format!("{name} was not found next to this program or on the PATH"))
}

fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|folder| folder.join(name));
    beside(name).into_iter().chain(on_path).find(|file| file.is_file())
}

fn beside(name: &str) -> Option<PathBuf> {
    std::env::current_exe().ok().map(|own| own.with_file_name(name)).filter(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_daemons_are_built_only_for_a_system_that_has_them() {
        assert_eq!(programs_for([Role::Mdm, Role::Sds, Role::Sdc]), NEEDED.into());
        assert_eq!(programs_for([Role::Sdt, Role::Sdt]), ["mdm", "scli", "sdc", "sds", "sdt"].into());
    }

    #[test]
    fn who_lacks_programs_is_told_which_and_what_to_type() {
        let words = how_to_get(&["mdm", "sdc"]);
        assert!(words.contains("PATH: mdm, sdc."), "{words}");
        assert!(words.contains("cargo install --locked --git URL mdm sdc;"), "{words}");
        assert!(words.contains("ashlar-mdm, ashlar-sdc."), "{words}");
    }
}
