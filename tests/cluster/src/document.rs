//! The guides of the manual as something that can be carried out.
//!
//! A fenced block whose first line reads ```` ```sh host1 ```` is typed on `host1`, ```` ```sh every-host ```` on each
//! host in turn, and ```` ```toml host1 /etc/ashlar/mdm.toml ```` is a file there; `>>/etc/ashlar/mdm.toml` adds to one.
//! Blocks that name no host are for people: getting the programs.

use anyhow::{Context, bail};

use crate::programs;

/// The pages that install a system by hand, in the order in which they are carried out.
pub const INSTALLATION: [&str; 6] = [
    "docs/guides/install-without-packages.md",
    "docs/guides/create-a-system.md",
    "docs/guides/add-data-servers.md",
    "docs/guides/add-a-disk.md",
    "docs/guides/add-a-client.md",
    "docs/guides/create-a-volume.md",
];

/// The pages that look after that system, in the order in which they are carried out. The last one gives up a host.
pub const OPERATION: [&str; 17] = [
    "docs/guides/check-the-system.md",
    "docs/guides/reboot-a-host.md",
    "docs/guides/rehearse-a-failure.md",
    "docs/guides/use-maintenance-mode.md",
    "docs/guides/shut-down-the-system.md",
    "docs/guides/upgrade.md",
    "docs/guides/replace-a-disk.md",
    "docs/guides/change-the-number-of-copies.md",
    "docs/guides/change-the-rebuild-speed.md",
    "docs/guides/compare-copies.md",
    "docs/guides/replace-a-server.md",
    "docs/guides/replace-a-manager.md",
    "docs/guides/reset-a-password.md",
    "docs/guides/change-addresses.md",
    "docs/guides/free-space.md",
    "docs/guides/use-ldap.md",
    "docs/guides/revoke-a-host.md",
];

/// A step of a guide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The host, or `every-host`.
    pub host: String,
    /// The line of the document, from 1.
    pub line: usize,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Type(String),
    /// Make a file.
    Write {
        /// Its path, after `>>` if this is added to it.
        path: String,
        /// What is in it.
        text: String,
    },
}

/// The name that means all hosts.
pub const EVERY_HOST: &str = "every-host";

/// The text of a page, by its path in the source tree.
pub fn read(page: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(programs::root().join(page)).with_context(|| format!("cannot read {page}"))
}

/// The steps of all pages of [`INSTALLATION`], in order.
pub fn installation() -> anyhow::Result<Vec<Step>> {
    let mut all = Vec::new();
    for page in INSTALLATION {
        all.extend(steps(&read(page)?)?);
    }
    Ok(all)
}

/// The steps of a document, in order.
pub fn steps(text: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut lines = text.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let Some(words) = line.strip_prefix("```") else { continue };
        let mut body = String::new();
        loop {
            let (_, line) = lines.next().with_context(|| format!("the block of line {} has no end", index + 1))?;
            if line == "```" {
                break;
            }
            body.push_str(line);
            body.push('\n');
        }
        let words: Vec<&str> = words.split_whitespace().collect();
        let action = match words.as_slice() {
            [] | [_] => continue,
            ["sh", _] => Action::Type(body),
            ["toml" | "ini", _, path] => Action::Write { path: (*path).to_owned(), text: body },
            _ => bail!("line {}: a block is `sh HOST` or `toml HOST PATH`", index + 1),
        };
        steps.push(Step { host: words[1].to_owned(), line: index + 1, action });
    }
    Ok(steps)
}

/// The lines at which something is to be typed that names no host: it is left to people.
pub fn for_people(text: &str) -> Vec<usize> {
    let lines = text.lines().enumerate().filter(|(_, line)| line.trim_end() == "```sh");
    lines.map(|(index, _)| index + 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_name_their_host_and_others_are_left_to_people() {
        let text = "a\n```sh\nno\n```\n```sh host1\nx\ny\n```\n```toml every-host /etc/a.toml\nk = 1\n```\n";
        assert_eq!(for_people(text), [2]);
        let steps = steps(text).unwrap();
        assert_eq!(steps.len(), 2);
        assert_eq!((steps[0].host.as_str(), steps[0].line), ("host1", 5));
        assert_eq!(steps[0].action, Action::Type("x\ny\n".to_owned()));
        let write = Action::Write { path: "/etc/a.toml".to_owned(), text: "k = 1\n".to_owned() };
        assert_eq!((steps[1].host.as_str(), &steps[1].action), (EVERY_HOST, &write));
        assert!(super::steps("```sh host1\nx\n").is_err(), "no end");
    }
}
