//! Dependencies point one way, and every crate has its place.

use crate::manifest::{Section, Workspace};
use crate::rules::table::{BORDERS, LEVELS, may_use, place_of, runs_upwards};
use crate::violation::Violation;

/// Names of crates that would gather what belongs to nobody.
const NOBODYS: &[&str] = &["base", "common", "helper", "helpers", "lib", "misc", "shared", "types", "util", "utils"];

/// Crates of ours that everybody's tests may use.
const FOR_TESTS: &[&str] = &["allocations", "features", "harness", "random", "rig", "rig-mdm", "rig-sds"];

/// Crates out of place, dependencies against the direction, third-party types past their border.
pub fn direction(workspace: &Workspace) -> Vec<Violation> {
    let mut violations = Vec::new();
    for krate in &workspace.crates {
        let manifest = krate.manifest();
        if krate.name.split(['-', '_']).any(|part| NOBODYS.contains(&part)) {
            let what = format!("a crate called `{}` gathers what belongs to nobody", krate.name);
            let remedy = "words belong to the api of whoever answers for their meaning, a helper beside its first user";
            violations.push(Violation::new(&manifest, 0, what, remedy));
        }
        let Some(place) = place_of(&krate.name) else {
            let what = format!("the crate `{}` has no place in the plan", krate.name);
            violations.push(Violation::new(&manifest, 0, what, "give it one in tests/tidy/src/rules/table.rs"));
            continue;
        };
        if place.folder != krate.folder {
            let what = format!("the crate `{}` belongs to {}", krate.name, place.folder);
            violations.push(Violation::new(
                &manifest,
                0,
                what,
                "move it, or change the plan in tests/tidy/src/rules/table.rs",
            ));
        }
        for dependency in &krate.dependencies {
            let package = dependency.package.as_str();
            let is_ours = place_of(package).is_some() && workspace.named(package).is_some();
            let is_for_tests = dependency.section == Section::Dev && FOR_TESTS.contains(&package);
            if is_ours && !is_for_tests && !dependency.is_own(krate) && !may_use(place, package) {
                let what = format!("`{}` may not use `{package}`", krate.name);
                let remedy = format!("it may use: {}; move the code to where both may see it", list(place.uses));
                violations.push(Violation::new(&manifest, dependency.line, what, remedy));
            } else if is_ours && !is_for_tests && place_of(package).is_some_and(|used| runs_upwards(place, used)) {
                let what = format!("`{}` uses `{package}`, which is in a higher top folder", krate.name);
                let remedy = format!("move the code to a crate below both; the order is {}", list(&LEVELS.concat()));
                violations.push(Violation::new(&manifest, dependency.line, what, remedy));
            }
            if let Some((_, borders)) = BORDERS.iter().find(|(name, _)| *name == package)
                && !borders.contains(&krate.name.as_str())
            {
                let border = list(borders);
                let what = format!("`{}` uses `{package}`, whose types stop in {border}", krate.name);
                let remedy = format!("use what {border} gives, and extend it where it lacks something");
                violations.push(Violation::new(&manifest, dependency.line, what, remedy));
            }
        }
    }
    violations
}

fn list(names: &[&str]) -> String {
    if names.is_empty() { "none of ours".to_owned() } else { names.join(", ") }
}
