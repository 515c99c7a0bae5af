//! The first page of the help, with the commands grouped by task.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Daily use", &["status", "volume", "snapshot", "share", "trash", "login", "logout"]),
    ("Monitoring", &["alert", "event", "top", "job", "wait", "can", "rehearse"]),
    (
        "Data protection",
        &["protection", "policy", "backup", "backup-store", "protect", "rollback", "replication", "peer"],
    ),
    ("Servers and disks", &["storage-pool", "device", "host", "sds", "mdm", "zone", "fault-set", "protection-domain"]),
    ("Hosts that use volumes", &["sdc", "nvme-host", "sdt"]),
    ("System and access", &["system", "user", "project", "join-token", "audit"]),
    ("Shell", &["completion", "man"]),
];

/// clap lists all commands under one heading. So each group is rendered as a command of its own.
/// Programs that read the help still find the commands under `Commands:`, indented by two spaces.
pub fn grouped(command: Command) -> Command {
    let render = |(title, names): (&str, &[&'static str])| {
        let line =
            |name: &&'static str| Some(Command::new(name).about(command.find_subcommand(name)?.get_about()?.clone()));
        let group = Command::new("scli").disable_help_subcommand(true).subcommands(names.iter().filter_map(line));
        format!(" {title}:\n{}\n", group.help_template("{subcommands}").render_help())
    };
    let groups = GROUPS.map(render).concat();
    command.help_template(format!(
        "{{about}}\n\nUsage: {{usage}}\n\nCommands:\n\n{groups}Options:\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let command = crate::args::command();
        let mut all = Vec::from_iter(command.get_subcommands().map(Command::get_name));
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }
}
