//! The top-level help, which lists the common commands, and the list of all commands.

use chancery_admin::Failure;
use clap::{
    Command, CommandFactory as _,
    builder::{StyledStr, Styles},
};
use serde_json::json;

use crate::{
    Chancery,
    output::{Output, print},
};

/// The commands that most people need.
const COMMON: [(&str, &[&str]); 3] = [
    (
        "Give agents access",
        &[
            "run",
            "dev",
            "agent",
            "allow",
            "connection",
            "budget",
            "token",
        ],
    ),
    (
        "Watch and stop agents",
        &[
            "refusals", "calls", "spending", "console", "stop", "resume", "revoke",
        ],
    ),
    (
        "Run a cluster",
        &["init", "join", "node", "gateway", "apply", "doctor"],
    ),
];

/// Follows the common commands.
const MORE: &str = "
`chancery commands` lists all commands, and `chancery COMMAND --help` explains one.
Agents, connections, budgets and other resources take the verbs add, list, show, update and remove.
";

/// Every visible command, under one heading. The most common ones come first.
pub const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Getting started",
        &[
            "run", "refusals", "dev", "start", "allow", "disallow", "stop", "show", "status",
            "doctor",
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
            "login", "logout", "whoami", "operator", "approve", "held", "profile",
        ],
    ),
    (
        "Cluster",
        &[
            "init",
            "join",
            "serve",
            "node",
            "pool",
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
            "commands",
            "completions",
            "version",
        ],
    ),
];

/// Lists commands under their headings, with their descriptions.
fn listing(chancery: &Command, groups: &[(&str, &[&str])], styles: &Styles) -> String {
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = String::new();
    for (heading, names) in groups {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names
            .iter()
            .filter_map(|name| chancery.find_subcommand(name))
        {
            let about = command.get_about().cloned().unwrap_or_default();
            text += &format!("  {literal}{:15}{literal:#}{about}\n", command.get_name());
        }
    }
    text
}

/// Replaces clap's list of all subcommands with the common ones.
pub fn with_common_commands(chancery: Command) -> Command {
    let styles = chancery.get_styles();
    let (header, common) = (styles.get_header(), listing(&chancery, &COMMON, styles));
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{common}{MORE}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    chancery.help_template(StyledStr::from(template))
}

/// Prints every command, for `chancery commands`.
pub fn print_all_commands(output: Output) -> Result<(), Failure> {
    let chancery = Chancery::command();
    if !output.is_json() {
        return print(listing(&chancery, &GROUPS, &Styles::plain()).trim());
    }
    let mut rows = Vec::new();
    for (group, names) in GROUPS {
        for command in names
            .iter()
            .filter_map(|name| chancery.find_subcommand(name))
        {
            let description = command.get_about().map(ToString::to_string);
            rows.push(
                json!({ "name": command.get_name(), "group": group, "description": description }),
            );
        }
    }
    output.list(&rows, &[])
}

/// Adds `show` and `get` as aliases of the read command in each command group that lacks them.
pub fn with_read_aliases(chancery: Command) -> Command {
    chancery.mut_subcommands(|group| {
        let has = |name: &&str| group.find_subcommand(name).is_some();
        match ["show", "status", "list"].into_iter().find(has) {
            None | Some("show") => group,
            Some(name) => group.mut_subcommand(name, |it| it.visible_alias("show").alias("get")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn show_and_get_are_accepted_wherever_something_is_listed() {
        let chancery = with_read_aliases(Chancery::command());
        let groups = chancery.get_subcommands();
        for group in groups.filter(|it| {
            it.find_subcommand("list")
                .is_some_and(|it| !it.is_hide_set())
        }) {
            // An owner has nothing to update, and a node is replaced.
            let is_fixed = ["owner", "node"].contains(&group.get_name());
            let verbs = ["add", "show", "get", "remove"].into_iter();
            for name in verbs.chain((!is_fixed).then_some("update")) {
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
        let all = listing(&chancery, &GROUPS, &Styles::plain());
        assert!(all.lines().all(|line| line.len() <= 100), "{all}");

        let help = with_common_commands(chancery).render_help().to_string();
        listed.retain(|name| help.contains(&format!("\n  {name} ")));
        assert_eq!(listed.len(), COMMON.map(|(_, names)| names).concat().len());
        assert!((15..=20).contains(&listed.len()), "{help}");
    }
}
