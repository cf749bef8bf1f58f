//! The top-level help, which lists the commands under headings.

use clap::{Command, builder::StyledStr};

/// Every visible command, under one heading. The most common ones come first.
pub const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Getting started",
        &["dev", "start", "allow", "stop", "status", "doctor"],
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
            "activity",
            "review",
            "records",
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
            "init", "join", "serve", "node", "cluster", "settings", "top", "backup", "restore",
            "recover",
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Chancery;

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
