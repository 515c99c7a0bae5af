//! The rules over this tree, and for each a small bad example that shows it fires.

use std::path::Path;
use std::sync::OnceLock;

use tidy::manifest::Workspace;
use tidy::modules::{Source, sources};
use tidy::rules::{
    code, configuration, features, floors, layers, layout, links, manual, members, metrics, owners, purity, readme,
    release, text, unsafety,
};
use tidy::tree::Tree;
use tidy::violation::Violation;

/// This tree, read once.
fn tree() -> &'static Tree {
    static TREE: OnceLock<Tree> = OnceLock::new();
    TREE.get_or_init(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let tree = Tree::read(&root).expect("the tree can be read");
        assert!(tree.files.contains_key("Cargo.toml"), "{} is not the root of the tree", root.display());
        tree
    })
}

type SourceRule = fn(&[&Source<'_>]) -> Vec<Violation>;

fn of_sources(tree: &Tree, rule: SourceRule) -> Vec<Violation> {
    let workspace = Workspace::of(tree);
    let sources = sources(tree, &workspace);
    rule(&sources.values().collect::<Vec<_>>())
}

#[track_caller]
fn none(violations: &[Violation]) {
    let lines: Vec<String> = violations.iter().map(Violation::to_string).collect();
    assert!(lines.is_empty(), "{} violations:\n{}", lines.len(), lines.join("\n"));
}

/// The rule fires on the example: as often, and in these places.
#[track_caller]
fn fires(violations: &[Violation], places: &[(&str, usize)]) {
    let found: Vec<(&str, usize)> = violations.iter().map(|found| (found.file.as_str(), found.line)).collect();
    assert_eq!(found, places, "{violations:#?}");
    for violation in violations {
        assert!(!violation.what.is_empty() && !violation.remedy.is_empty(), "{violation}");
    }
}

mod tree_keeps_its_rules {
    use super::*;

    #[test]
    fn pure_crates_depend_on_no_runtime() {
        none(&purity::manifests(&Workspace::of(tree())));
    }

    #[test]
    fn no_import_of_the_managers_runs_upwards() {
        none(&of_sources(tree(), |sources| floors::imports(sources.iter().copied())));
    }

    #[test]
    fn the_store_imports_only_downwards_and_its_tasks_do_not_know_each_other() {
        none(&of_sources(tree(), |sources| owners::imports(&owners::STORE, sources.iter().copied())));
    }

    #[test]
    fn the_data_server_imports_only_downwards_and_its_owners_and_tasks_do_not_know_each_other() {
        none(&of_sources(tree(), |sources| owners::imports(&owners::DATA_SERVER, sources.iter().copied())));
    }

    #[test]
    fn pure_crates_name_no_clock_thread_file_or_unordered_map() {
        none(&of_sources(tree(), |sources| purity::sources(sources.iter().copied())));
    }

    #[test]
    fn dependencies_point_one_way() {
        none(&layers::direction(&Workspace::of(tree())));
    }

    #[test]
    fn no_library_is_built_twice_for_tests() {
        none(&features::built_twice(&libraries("normal,build"), &libraries("normal,build,dev")));
    }

    #[test]
    fn no_library_is_built_again_for_one_crate() {
        let of_workspace = cargo_tree(&["--workspace"]);
        let crates = Workspace::of(tree()).crates;
        // Cargo takes half a second for each.
        for krate in crates.iter().take(random::cases(crates.len() as u64) as usize) {
            let of_crate = cargo_tree(&["--package", &krate.name]);
            none(&features::built_for_one_crate(&krate.manifest(), &of_crate, &of_workspace));
        }
    }

    #[test]
    fn members_inherit_from_the_workspace() {
        none(&members::inheritance(&Workspace::of(tree())));
    }

    #[test]
    fn unsafe_stands_in_its_places_with_its_reason() {
        none(&of_sources(tree(), |sources| unsafety::reasons(sources.iter().copied())));
    }

    #[test]
    fn names_are_those_of_the_field() {
        none(&of_sources(tree(), |sources| code::private_words(sources.iter().copied())));
    }

    #[test]
    fn imports_name_what_they_use() {
        none(&of_sources(tree(), |sources| code::glob_imports(sources.iter().copied())));
    }

    #[test]
    fn no_marker_of_unfinished_work_is_left() {
        none(&text::markers(tree()));
    }

    #[test]
    fn sources_say_why_they_exist() {
        none(&of_sources(tree(), |sources| code::introductions(sources.iter().copied())));
    }

    #[test]
    fn every_source_belongs_to_a_crate() {
        none(&of_sources(tree(), |sources| code::dead_files(sources.iter().copied())));
    }

    #[test]
    fn links_in_documents_resolve() {
        none(&links::dangling(tree()));
    }

    #[test]
    fn the_manual_keeps_its_limits_of_words() {
        none(&manual::words(tree()));
    }

    #[test]
    fn every_page_is_in_the_table_of_contents() {
        none(&manual::contents(tree()));
    }

    #[test]
    fn places_in_the_manual_that_other_files_name_exist() {
        none(&manual::mentions(tree()));
    }

    #[test]
    fn every_alert_has_the_heading_that_the_console_links_to() {
        let workspace = Workspace::of(tree());
        let sources = sources(tree(), &workspace);
        none(&manual::alerts(tree(), sources.values()));
        let without_the_page = manual::alerts(&Tree::of(&[]), sources.values());
        assert!(without_the_page.iter().any(|found| found.what.contains("`pool_full`")), "the rule finds no codes");
    }

    #[test]
    fn top_level_holds_the_product_only() {
        none(&layout::top_level(tree()));
    }

    #[test]
    fn no_source_folder_is_called_target() {
        none(&layout::target_folders(tree()));
    }

    #[test]
    fn integration_tests_have_names_of_their_own() {
        none(&layout::test_names(tree()));
    }

    #[test]
    fn every_ignored_test_belongs_to_a_run() {
        none(&layout::ignored_tests(tree()));
    }

    #[test]
    fn text_files_end_cleanly() {
        none(&text::blanks(tree()));
    }

    #[test]
    fn no_file_names_a_path_of_one_machine() {
        none(&text::machine_paths(tree()));
    }

    #[test]
    fn readme_names_commands_that_exist() {
        none(&readme::commands(tree()));
    }

    #[test]
    fn changelogs_begin_with_the_present_version() {
        none(&release::versions(tree()));
    }

    #[test]
    fn page_of_settings_has_every_key_and_no_other() {
        none(&configuration::keys(tree()));
    }

    #[test]
    fn page_of_metrics_has_every_metric_and_no_other() {
        none(&metrics::names(tree()));
    }
}

/// What cargo says of the libraries of this tree: those of these kinds of dependencies.
fn libraries(kinds: &str) -> String {
    cargo_tree(&["--workspace", "-e", kinds])
}

fn cargo_tree(options: &[&str]) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = std::process::Command::new(cargo);
    command.args(["tree", "--offline", "--prefix", "none", "-f", features::FORMAT]).args(options);
    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("names and features are text").replace(" (*)", "")
}

mod each_rule_can_fire {
    use super::*;

    /// A member that breaks no rule of members.
    const MEMBER: &str = "version.workspace = true\nedition.workspace = true\nrust-version.workspace = true\n\
        license.workspace = true\npublish.workspace = true\n[lints]\nworkspace = true\n";
    const ROOT: &str = "[workspace]\nmembers = [\"mdm/core\", \"mdm/api\", \"sdc/api\", \"sds/api\"]\n\
        [workspace.dependencies]\nmdm-api = { path = \"mdm/api\" }\nsdc-api = { path = \"sdc/api\" }\ntokio = \"1\"\nclock = { package = \"rustix\", version = \"1\" }\n";

    fn package(name: &str, rest: &str) -> String {
        format!("[package]\nname = \"{name}\"\n{MEMBER}{rest}")
    }

    #[test]
    fn runtime_in_a_pure_manifest() {
        let core = package(
            "mdm-core",
            "[dependencies]\ntokio = { workspace = true }\nclock = { workspace = true }\n\
             sdc-api = { workspace = true, features = [\"client\"] }\nsds-disk = { workspace = true }\n\
             [target.'cfg(unix)'.dependencies]\nlibc = \"1\"\n[dev-dependencies]\nrand = \"1\"\n",
        );
        let api = package(
            "sdc-api",
            "[features]\ndefault = [\"client\"]\n[dependencies]\nmio = { version = \"1\", optional = true }\n",
        );
        let tree = Tree::of(&[("Cargo.toml", ROOT), ("mdm/core/Cargo.toml", &core), ("sdc/api/Cargo.toml", &api)]);
        let mut found = purity::manifests(&Workspace::of(&tree));
        found.sort();
        let core = "mdm/core/Cargo.toml";
        fires(&found, &[(core, 11), (core, 12), (core, 13), (core, 14), (core, 16), ("sdc/api/Cargo.toml", 0)]);
    }

    #[test]
    fn one_more_feature_for_tests() {
        let with_tests = "a v1.0.0 std\nb v1.0.0 \nc v2.0.0 default\n";
        fires(&features::built_twice("a v1.0.0 \nb v1.0.0 \n", with_tests), &[("Cargo.toml", 0)]);
        fires(&features::built_twice("a v1.0.0 std\nb v1.0.0 \n", with_tests), &[]);
    }

    #[test]
    fn fewer_features_for_one_crate() {
        let check = |of_crate| features::built_for_one_crate("a/Cargo.toml", of_crate, "b v1.0.0 std\nc v1.0.0 \n");
        fires(&check("b v1.0.0 \n"), &[("a/Cargo.toml", 0)]);
        fires(&check("b v1.0.0 std\n"), &[]);
    }

    #[test]
    fn outside_world_in_pure_code() {
        let core = package("mdm-core", "");
        let api = package("sdc-api", "");
        let source = "//! Core.\nuse std::{collections::{BTreeMap, HashMap}, fs};\nuse std::time::{self, Duration};\n\
            fn a() { time::Instant::now(); }\nfn b() { std::thread::yield_now(); }\n// HashSet in a comment\n\
            #[cfg(test)]\nmod tests { use std::net::TcpStream; }\nfn c() -> std::net::IpAddr { x }\n";
        let library =
            "//! Api.\n#[cfg(feature = \"client\")]\nmod client;\n#[cfg(not(feature = \"client\"))]\nmod other;\n";
        let tree = Tree::of(&[
            ("mdm/core/Cargo.toml", &core),
            ("mdm/core/src/lib.rs", source),
            ("sdc/api/Cargo.toml", &api),
            ("sdc/api/src/lib.rs", library),
            ("sdc/api/src/client.rs", "//! Client.\nuse tokio::net::TcpStream;\n"),
            ("sdc/api/src/other.rs", "//! Other.\nuse std::time::SystemTime;\n"),
        ]);
        let found = of_sources(&tree, |sources| purity::sources(sources.iter().copied()));
        let core = "mdm/core/src/lib.rs";
        fires(&found, &[(core, 2), (core, 2), (core, 4), (core, 5), (core, 9), ("sdc/api/src/other.rs", 2)]);
    }

    #[test]
    fn import_from_a_higher_floor() {
        let file = "mdm/core/src/observed/mod.rs";
        let source = "use crate::{State, answers::view};\nuse super::planning;\nuse crate::alerts;\n\
            use crate::replicated::state;\n#[cfg(test)]\nmod tests { use crate::answers; }\n";
        let tree = Tree::of(&[
            ("mdm/core/Cargo.toml", &package("mdm-core", "")),
            ("mdm/core/src/lib.rs", "mod loose;\nmod observed;\n"),
            ("mdm/core/src/loose.rs", ""),
            (file, source),
        ]);
        let found = of_sources(&tree, |sources| floors::imports(sources.iter().copied()));
        fires(&found, &[("mdm/core/src/loose.rs", 1), (file, 1), (file, 2), (file, 3)]);
    }

    #[test]
    fn import_of_the_store_from_above_or_beside() {
        let (task, owner, format) = ("sds/store/src/tasks/read.rs", "sds/store/src/table.rs", "sds/store/src/io.rs");
        let tree = Tree::of(&[
            ("sds/store/Cargo.toml", &package("sds-store", "")),
            ("sds/store/src/lib.rs", "mod io;\nmod table;\nmod tasks;\n"),
            ("sds/store/src/tasks/mod.rs", "mod read;\n"),
            (task, "use super::scrub::A;\nuse crate::store::B;\nuse crate::{state::C, tasks::read::D};\n"),
            (owner, "use crate::log::A;\nuse crate::io::B;\n"),
            (format, "use crate::table::A;\nuse crate::layout::B;\n"),
        ]);
        let found = of_sources(&tree, |sources| owners::imports(&owners::STORE, sources.iter().copied()));
        fires(&found, &[(format, 1), (owner, 1), (task, 1), (task, 2)]);
    }

    #[test]
    fn ninth_file_with_methods_of_the_data_server() {
        let paths = Vec::from_iter((1..=9).map(|number| format!("sds/node/src/node/part{number}.rs")));
        let modules = String::from_iter((1..=9).map(|number| format!("mod part{number};\n")));
        let manifest = package("sds-node", "");
        let mut files = vec![
            ("sds/node/Cargo.toml", &*manifest),
            ("sds/node/src/lib.rs", "mod node;\n"),
            ("sds/node/src/node/mod.rs", &modules),
        ];
        files.extend(paths.iter().map(|path| (&**path, "impl Node {}\n")));
        let found =
            of_sources(&Tree::of(&files), |sources| owners::imports(&owners::DATA_SERVER, sources.iter().copied()));
        assert_eq!(found.len(), 1, "{found:?}");
    }

    #[test]
    fn dependency_against_the_direction() {
        let dependency = |name: &str| format!("[dependencies]\n{name} = {{ workspace = true }}\n");
        let tree = Tree::of(&[
            ("mdm/api/Cargo.toml", &package("mdm-api", &dependency("mdm-core"))),
            ("mdm/core/Cargo.toml", &package("mdm-core", &dependency("raft"))),
            ("sds/replica/Cargo.toml", &package("sds-replica", &dependency("sds-store"))),
            ("sds/store/Cargo.toml", &package("sds-store", "[dev-dependencies]\nsds-store = { path = \".\" }\n")),
            ("sds/misplaced/Cargo.toml", &package("sds-api", "")),
            ("sds/common/Cargo.toml", &package("sds-common", "")),
            ("tests/sim/Cargo.toml", &package("sim", &dependency("sds-store"))),
        ]);
        let found = layers::direction(&Workspace::of(&tree));
        let common = "sds/common/Cargo.toml";
        fires(
            &found,
            &[
                ("mdm/api/Cargo.toml", 11),
                ("mdm/core/Cargo.toml", 11),
                (common, 0),
                (common, 0),
                ("sds/misplaced/Cargo.toml", 0),
                ("sds/replica/Cargo.toml", 11),
            ],
        );
    }

    #[test]
    fn member_that_goes_its_own_way() {
        let own = "[package]\nname = \"mdm-core\"\nversion = \"1.0.0\"\nedition = \"2021\"\nrust-version.workspace = true\n\
            license.workspace = true\npublish.workspace = true\n[dependencies]\nbytes = \"1\"\n";
        let tree = Tree::of(&[
            ("Cargo.toml", ROOT),
            ("mdm/api/Cargo.toml", &package("mdm-api", "")),
            ("mdm/core/Cargo.toml", own),
            ("mdm/extra/Cargo.toml", &package("mdm-extra", "")),
            ("mdm/broken/Cargo.toml", "[package"),
            ("sdc/api/Cargo.toml", &package("sdc-api", "")),
        ]);
        let found = members::inheritance(&Workspace::of(&tree));
        let core = "mdm/core/Cargo.toml";
        let extra = "mdm/extra/Cargo.toml";
        let places =
            [("mdm/broken/Cargo.toml", 0), ("Cargo.toml", 0), (core, 0), (core, 0), (core, 0), (core, 9), (extra, 0)];
        fires(&found, &places);
    }

    /// One crate with one source, and a module of tests in a file of its own.
    fn one_source(source: &str) -> Tree {
        let source = format!("//! Example.\n{source}\n#[cfg(test)]\nmod tests;\n");
        let tests = "//! Tests.\nuse super::*;\nfn t() { x().unwrap(); }\n";
        let manifest = package("mdm-core", "");
        let (source, manifest) = (source.as_str(), manifest.as_str());
        Tree::of(&[
            ("mdm/core/Cargo.toml", manifest),
            ("mdm/core/src/lib.rs", source),
            ("mdm/core/src/tests.rs", tests),
        ])
    }

    const SOURCE: &str = "mdm/core/src/lib.rs";

    #[test]
    fn unsafe_out_of_place_or_without_reason() {
        let tree = one_source("#![allow(unsafe_code)]\nfn f() { unsafe { g() } }");
        let found = of_sources(&tree, |sources| unsafety::reasons(sources.iter().copied()));
        fires(&found, &[(SOURCE, 2), (SOURCE, 3)]);

        let engine = "//! Engine.\n// SAFETY: sound.\nunsafe impl Send for X {}\nfn f() {\n    // SAFETY: it is\n    // sound.\n    \
            let a =\n        unsafe { b() };\n    unsafe { c() };\n}\n";
        let tree = Tree::of(&[("sds/disk/Cargo.toml", &package("sds-disk", "")), ("sds/disk/src/lib.rs", engine)]);
        let found = of_sources(&tree, |sources| unsafety::reasons(sources.iter().copied()));
        fires(&found, &[("sds/disk/src/lib.rs", 9)]);
    }

    #[test]
    fn word_that_nobody_else_uses() {
        let tree = one_source("const MY_PATIENCE: u8 = 1;\nstruct BoxKeeper; // patience\nfn f() { keepers(); }");
        let found = of_sources(&tree, |sources| code::private_words(sources.iter().copied()));
        fires(&found, &[(SOURCE, 2), (SOURCE, 3)]);
    }

    #[test]
    fn import_with_a_star() {
        let source = "use a::*;\n#[allow(clippy::enum_glob_use)]\nuse B::*;\n#[cfg(test)]\nmod tests { use super::*; }";
        fires(&of_sources(&one_source(source), |sources| code::glob_imports(sources.iter().copied())), &[(SOURCE, 2)]);
    }

    #[test]
    fn marker_of_unfinished_work() {
        let source = concat!(
            "// TO",
            "DO: this\n/// Good enough for\n///   now.\nfn f() { for",
            " now in x {} }\nconst A: &str = \"Not",
            " yet\";\n",
            "// MYTO",
            "DOS, not",
            " yetis, fornow\n",
        );
        let tree =
            Tree::of(&[("a.rs", source), ("b.md", concat!("FIX", "ME\n")), ("golden/c.txt", concat!("XX", "X"))]);
        fires(&text::markers(&tree), &[("a.rs", 1), ("a.rs", 2), ("a.rs", 5), ("b.md", 1)]);
    }

    #[test]
    fn silent_or_dead_file() {
        let tree = Tree::of(&[
            ("mdm/core/Cargo.toml", &package("mdm-core", "")),
            ("mdm/core/src/lib.rs", "// Silent.\n"),
            ("mdm/core/src/lost.rs", "//! Lost.\n"),
        ]);
        fires(&of_sources(&tree, |sources| code::introductions(sources.iter().copied())), &[(SOURCE, 1)]);
        let found = of_sources(&tree, |sources| code::dead_files(sources.iter().copied()));
        fires(&found, &[("mdm/core/src/lost.rs", 0)]);
    }

    #[test]
    fn link_that_leads_nowhere() {
        let page = "# Life of a write\n\n[a](b.md) [b](../README.md#what-it-is) [c](#life-of-a-write) [d](missing.md)\n\
            [e](#missing) `[f](missing.md)` [g](https://example.org) [h](/absolute.md) [i](../..)\n\
            ```\n[j](missing.md)\n# Missing\n```\n[k]: missing.md\n[l](../docs) [m](../README.md#missing)\n";
        let tree = Tree::of(&[("docs/a.md", page), ("docs/b.md", ""), ("README.md", "## What *it* is\n")]);
        let page = "docs/a.md";
        let places = [(page, 3), (page, 4), (page, 4), (page, 4), (page, 9), (page, 10)];
        fires(&links::dangling(&tree), &places);
    }

    #[test]
    fn stranger_at_the_top_level() {
        let tree = Tree::of(&[("src/lib.rs", ""), ("notes.md", ""), (".ci/run", ""), ("README.md", ""), ("mdm/a", "")]);
        fires(&layout::top_level(&tree), &[("notes.md", 0), ("src", 0)]);
    }

    #[test]
    fn source_folder_called_target() {
        let tree = Tree::of(&[("sdc/src/target/mod.rs", ""), ("sdc/src/target.rs", "")]);
        fires(&layout::target_folders(&tree), &[("sdc/src/target/mod.rs", 0)]);
    }

    #[test]
    fn two_integration_tests_of_one_name() {
        let tree = Tree::of(&[
            ("mdm/tests/life.rs", ""),
            ("sds/tests/life/main.rs", ""),
            ("sds/tests/life/other.rs", ""),
            ("sds/src/tests/life.rs", ""),
        ]);
        fires(&layout::test_names(&tree), &[("sds/tests/life/main.rs", 0)]);
    }

    #[test]
    fn ignored_test_without_a_run() {
        let text = "#[ignore]\nfn a() {}\n#[ignore = \"long: slow\"]\nfn b() {}\n#[ignore = \"slow\"]\nfn c() {}\n";
        let tree = Tree::of(&[("a/tests/b.rs", text), ("c/src/d.rs", "#[ignore = \"long: slow\"]\nfn d() {}\n")]);
        fires(&layout::ignored_tests(&tree), &[("a/tests/b.rs", 1), ("a/tests/b.rs", 5), ("c/src/d.rs", 1)]);
    }

    #[test]
    fn blanks_tabs_and_missing_line_breaks() {
        let tree = Tree::of(&[("a.rs", "a \n\tb\n"), ("b.md", "a"), ("c.sh", "\ta\r\n"), ("golden/d.txt", "a ")]);
        fires(&text::blanks(&tree), &[("a.rs", 1), ("a.rs", 2), ("b.md", 1), ("c.sh", 1)]);
    }

    #[test]
    fn path_of_one_machine() {
        let text = concat!(
            "cd /wo",
            "rk/x\n`/ho",
            "me/me`\n$DIR/wo",
            "rk\nhttps://a.org/ho",
            "me\n/wo",
            "rker\n\"/ro",
            "ot\"\n"
        );
        let tree = Tree::of(&[("a.md", text)]);
        let mut found = text::machine_paths(&tree);
        found.sort();
        fires(&found, &[("a.md", 1), ("a.md", 2), ("a.md", 6)]);
    }

    #[test]
    fn command_that_does_not_exist() {
        let readme = "```sh\ncargo dev up --isolate --volume demo:1GiB\nsudo tests/run unit\ncargo dev fly\ncargo dev up --wings\n\
            cargo frobnicate\ntests/missing\ntests/run magic\nscli volume add --size-gib 1 # a comment\nscli volume paint\n```\n\
            ```text\ncargo nonsense\n```\n";
        let mut tree = Tree::of(&[
            ("README.md", readme),
            (".cargo/config.toml", "[alias]\ndev = \"run\"\n"),
            ("tools/dev/src/main.rs", "enum Command { Up { isolate: bool } }\nconst V: &str = \"volume\";"),
            ("tools/scli/src/main.rs", "const NOUN: &str = \"volume\"; enum Verb { Add { size_gib: u64 } }"),
            ("tests/run", "unit() { cargo test; }\n"),
        ]);
        tree.executables.insert("tests/run".to_owned());
        let found = readme::commands(&tree);
        let places: Vec<(&str, usize)> = [4, 5, 6, 7, 8, 10].map(|line| ("README.md", line)).to_vec();
        fires(&found, &places);

        let silent = Tree::of(&[("README.md", "# Ashlar\n")]);
        fires(&readme::commands(&silent), &[("README.md", 0), ("README.md", 0)]);
        fires(&readme::commands(&Tree::of(&[])), &[]);
    }

    #[test]
    fn one_word_too_many_in_a_guide_or_in_a_reference_page() {
        let of = |guide: usize, reference: usize| {
            let (guide, reference) = ("word ".repeat(guide), "word\n".repeat(reference));
            manual::words(&Tree::of(&[("docs/guides/a.md", &guide), ("docs/reference/b.md", &reference)]))
        };
        fires(&of(700, 4_000), &[]);
        fires(&of(701, 0), &[("docs/guides/a.md", 0)]);
        fires(&of(700, 4_001), &[("docs/reference/b.md", 0)]);
    }

    #[test]
    fn page_that_the_table_of_contents_lacks() {
        let tree = Tree::of(&[
            ("docs/SUMMARY.md", "- [A](guides/a.md)\n"),
            ("docs/guides/a.md", "# A\n"),
            ("docs/guides/b.md", "# B\n"),
        ]);
        fires(&manual::contents(&tree), &[("docs/guides/b.md", 0)]);
    }

    #[test]
    fn mention_of_a_page_or_a_heading_that_is_gone() {
        let source = r#"// docs/a.md, docs/a.md#node-failure, and docs/a.md, "Node failure". All of docs/ is *.md.
            "see \"Node failure\" in docs/a.md"
            include_str!("../docs/b.md")
            // docs/a.md#other
            // docs/a.md, "Other"
            "see \"Other\" in docs/a.md"
            // docs/c.md"#;
        let tree = Tree::of(&[("docs/a.md", "## Node failure\n"), ("a.rs", source)]);
        fires(&manual::mentions(&tree), &[3, 4, 5, 6, 7].map(|line| ("a.rs", line)));
    }

    #[test]
    fn changelog_without_the_present_version() {
        let tree = Tree::of(&[
            ("Cargo.toml", "[workspace.package]\nversion = \"0.3.1\"\n"),
            ("docs/changelog.md", "# Changes\n\n## 0.3.10\n\n## 0.3.1\n"),
            ("tools/packages/changelog", "ashlar (0.3.1-1) unstable; urgency=medium\n"),
        ]);
        fires(&release::versions(&tree), &[("docs/changelog.md", 0)]);
    }

    #[test]
    fn a_key_that_the_page_forgets_and_one_that_it_invents_are_both_found() {
        let config = "/// Not a: key.\n#[derive(Clone, Deserialize)]\n#[serde(default)]\npub struct Config {\n\
            #[serde(default = \"a: b\")]\npub name: Option<String>,\npub near: Near,\n\
            keys: BTreeMap<String, crate::keys::Source>,\n}\n#[derive(Deserialize)]\nstruct Near { port: u16 }\n";
        let keys = "#[derive(Deserialize)]\nstruct Source { file: PathBuf, command: Vec<(String, u8)> }\n";
        let text = "## `sds.toml`\n| key | |\n|---|---|\n| `name` | `port` |\n| `nam` | |\n### `[near]`\n| `port` | |\n\
            ### `[keys.NAME]`\n| `file` | |\n## Variables\n| `ASHLAR_LOG` | |\n";
        let page = "docs/reference/configuration.md";
        let tree = Tree::of(&[("sds/src/config.rs", config), ("sds/src/keys.rs", keys), (page, text)]);
        let found = configuration::keys(&tree);
        fires(&found, &[(page, 0), (page, 5)]);
        assert!(found[0].what.contains("`keys.NAME.command`") && found[1].what.contains("`nam`"), "{found:#?}");
    }

    #[test]
    fn a_metric_that_the_page_forgets_and_one_that_it_invents_are_both_found() {
        let source = "use prometheus::Opts;\nadd(\n\"ashlar_sds_up\",\n\"1 if up\", &[(\"why\", \"retry\")]);\n\
            add(\"reads_total\", \"Reads\", &[(\"op\", kind)]);\nadd(\"peers\", help);\n";
        let text = "| `ashlar_sds_up` | |\n| `ashlar_sds_reads_total` | |\n| `ashlar_sds_why` | |\n| `op` | |\n";
        let page = "docs/reference/metrics.md";
        let tree = Tree::of(&[("sds/src/a.rs", source), ("sds/src/b.rs", "say(\"word\", \"Text\");"), (page, text)]);
        let found = metrics::names(&tree);
        fires(&found, &[(page, 3), (page, 0)]);
        assert!(found[1].what.contains("`ashlar_sds_peers`"), "{found:#?}");
    }
}
