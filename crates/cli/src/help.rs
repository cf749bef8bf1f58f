//! The top-level help, which lists the commands under headings.

use clap::{Command, builder::StyledStr};

/// Every visible command, under one heading. The most common ones come first.
pub const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Getting started",
        &[
            "dev", "start", "allow", "disallow", "stop", "show", "status", "doctor",
        ],
    ),
    (
        "Incident response",
        &["suspend", "resume", "revoke", "slow", "findings", "console"],
    ),
    (
        "Agents and access",
        &[
            "agent",
            "token",
            "certificate",
            "workload",
            "owner",
            "grant-set",
            "service",
            "connection",
            "gateway",
            "budget",
            "price",
            "discovery",
            "audience",
            "platform",
            "trust-domain",
            "apply",
            "diff",
        ],
    ),
    (
        "Audit",
        &[
            "history",
            "calls",
            "spending",
            "activity",
            "review",
            "records",
            "export",
            "prove",
            "checkpoint",
            "watch",
        ],
    ),
    (
        "Operators",
        &[
            "login", "logout", "whoami", "operator", "approve", "profile",
        ],
    ),
    (
        "Cluster",
        &[
            "init",
            "join",
            "serve",
            "node",
            "cluster",
            "settings",
            "top",
            "backup",
            "restore",
            "recover",
            "kubernetes",
        ],
    ),
    (
        "Keys and tools",
        &[
            "epoch",
            "root",
            "workload-root",
            "key",
            "bench",
            "probe",
            "completions",
            "version",
        ],
    ),
];

/// Replaces clap's single list of subcommands with [`GROUPS`].
pub fn grouped(chancery: Command) -> Command {
    let styles = chancery.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|it| chancery.find_subcommand(it)) {
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:15}{literal:#}{about}\n", command.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    chancery.help_template(StyledStr::from(template))
}

/// Adds `show` and `get` as aliases of the read command in each command group that lacks them.
pub fn with_read_aliases(chancery: Command) -> Command {
    chancery.mut_subcommands(|group| {
        let has = |name: &&str| group.find_subcommand(name).is_some();
        match ["show", "status", "list"].into_iter().find(has) {
            None | Some("show") => group,
            Some(name) => group.mut_subcommand(name, |it| it.aliases(["show", "get"])),
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Chancery;

    #[test]
    fn show_and_get_are_accepted_wherever_something_is_listed() {
        let chancery = with_read_aliases(Chancery::command());
        let groups = chancery.get_subcommands();
        for group in groups.filter(|it| it.find_subcommand("list").is_some()) {
            for name in ["show", "get"] {
                assert!(group.find_subcommand(name).is_some(), "{group} {name}");
            }
        }
    }

    #[test]
    fn every_command_has_one_line_under_one_heading() {
        let chancery = Chancery::command();
        let visible = chancery.get_subcommands().filter(|it| !it.is_hide_set());
        let mut expected: Vec<_> = visible.map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        expected.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, expected);

        let help = grouped(chancery.clone()).render_help().to_string();
        for name in listed {
            let lines = help
                .lines()
                .filter(|it| it.starts_with(&format!("  {name} ")));
            assert!(
                matches!(lines.collect::<Vec<_>>()[..], [line] if line.len() <= 100),
                "{name}"
            );
        }
    }
}
