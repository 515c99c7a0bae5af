//! The command line of `scli backup`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, Command, value_parser};

use super::NOUN;
use crate::{jobs, mount};

/// The noun with its verbs.
pub fn command() -> Command {
    let target = |name: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("URL")
            .env("ASHLAR_BACKUPS")
            .required(true)
            .help("Backup location: file:///directory, s3://bucket/prefix, or the name of a store in sdc.toml")
    };
    let source = || target("from").required(false);
    let key = || {
        Arg::new("key-file")
            .long("key-file")
            .help("File with at least 32 random bytes that encrypts the backups; keep a copy of it")
    };
    let backup = || {
        Arg::new("backup")
            .required(true)
            .help("Backup id; the name or claim of a volume means this system's newest backup of it")
    };
    let verb = |name: &'static str, about: &'static str| Command::new(name).about(about);
    Command::new(NOUN)
        .about("Backups of volumes in a directory or an S3 bucket")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            verb("add", "Back up volumes; after the first time only changes are copied")
                .arg(
                    Arg::new("volume")
                        .required(true)
                        .num_args(1..)
                        .help("The volumes; several are saved at one moment"),
                )
                .arg(target("to"))
                .arg(jobs::no_wait())
                .arg(key())
                .arg(
                    Arg::new("keep")
                        .long("keep")
                        .value_parser(value_parser!(u32).range(1..))
                        .help("Keep only this many backups of each volume; older ones are deleted"),
                )
                .arg(
                    Arg::new("new-store").long("new-store").action(ArgAction::SetTrue).help(
                        "Start again in a location whose earlier backups are gone; check first that it is mounted",
                    ),
                ),
        )
        .subcommand(
            crate::args::verb_command(super::list_verb())
                .about("List the backups; by default, those of all named stores")
                .arg(source())
                .arg(key().requires("from")),
        )
        .subcommand(
            verb("check", "Count a store, look for missing objects, and free the space of removed backups")
                .arg(target("from"))
                .arg(key()),
        )
        .subcommand(verb("verify", "Verify a backup by reading all of it").arg(backup()).arg(target("from")).arg(key()))
        .subcommand(
            verb("restore", "Restore a backup to a new volume or a file, or replace the volumes of its application")
                .arg(backup())
                .arg(source())
                .arg(key().requires("from"))
                .arg(jobs::no_wait().conflicts_with("to-file"))
                .arg(
                    Arg::new("name")
                        .long("name")
                        .required_unless_present_any(["to-file", "replace", "only"])
                        .help("Name of the new volume"),
                )
                .arg(Arg::new("replace").long("replace").action(ArgAction::SetTrue).help(
                    "Put all volumes of the backup's set back under their names; their present data goes to the trash",
                ))
                .arg(
                    Arg::new("only")
                        .long("only")
                        .action(ArgAction::Append)
                        .requires("replace")
                        .help("Replace only this volume of the set; can be repeated"),
                )
                .arg(
                    Arg::new("storage-pool")
                        .long("storage-pool")
                        .help("Storage pool of a new volume; optional if there is only one"),
                )
                .arg(
                    Arg::new("to-file")
                        .long("to-file")
                        .conflicts_with_all(["name", "storage-pool", "replace"])
                        .requires("from")
                        .value_parser(value_parser!(PathBuf))
                        .help("Restore to this new file instead of a volume; needs no running system"),
                ),
        )
        .subcommand(
            mount::command("Show the files of a backup read-only, even without a running system", backup())
                .arg(target("from"))
                .arg(key())
                .after_help("Needs root. It fetches only what is read, and runs until Ctrl-C or `umount`."),
        )
        .subcommand(
            verb("upgrade", "Let an older store take small changes; releases before 0.4.0 can then no longer use it")
                .arg(target("from"))
                .arg(key()),
        )
        .subcommand(verb("remove", "Remove a backup and free its space").arg(backup()).arg(target("from")).arg(key()))
}
