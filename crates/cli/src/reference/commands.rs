//! Generates `docs/reference/cli.md` from the definitions of the commands.

use std::collections::BTreeSet;

use chancery_testing::{assert_generated_section, markdown_line};
use clap::{Arg, Args as _, Command, CommandFactory as _};

use crate::{
    Chancery, cluster_args::ClusterArgs, examples::with_examples, exit::EXIT_CODES, help::GROUPS,
};

fn describe(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).unwrap();
    // The first paragraph of an option's help has no full stop, so add one when joining it to the
    // next.
    let help = help.to_string();
    let help = match help.split_once("\n\n") {
        Some((summary, rest)) => format!("{}. {rest}", summary.trim_end_matches('.')),
        None => help,
    };
    let mut text = format!(
        "- `{argument}`: {}",
        markdown_line(&help).trim_end_matches('.')
    );
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values
            .iter()
            .map(|it| format!("`{}`", it.get_name()))
            .collect();
        if !values.is_empty() {
            text += &format!(". One of {}", values.join(", "));
        }
        if let [default] = argument.get_default_values()
            && !default.is_empty()
        {
            text += &format!(". Default: `{}`", default.display());
        }
    }
    if let Some(variable) = argument.get_env() {
        text += &format!(". Environment variable: `{}`", variable.display());
    }
    text + ".\n"
}

fn options(command: &Command) -> Vec<String> {
    let own = command
        .get_arguments()
        .filter(|it| !it.is_hide_set() && !it.is_global_set());
    let own = own.filter(|it| !["help", "version"].contains(&it.get_id().as_str()));
    own.map(describe).collect()
}

fn section(command: &Command, connection: &BTreeSet<String>, page: &mut String) {
    let about = command.get_long_about().or(command.get_about()).unwrap();
    *page += &format!("\n### {}\n\n", command.get_bin_name().unwrap());
    for paragraph in about.to_string().split("\n\n") {
        *page += &format!("{}.\n\n", markdown_line(paragraph).trim_end_matches('.'));
    }
    let usage = command.clone().render_usage().to_string();
    *page += &format!("```text\n{usage}\n");
    let more = command.get_after_long_help().or(command.get_after_help());
    // The examples of a group are those of its commands.
    if let Some(more) = more.filter(|_| !command.is_subcommand_required_set()) {
        *page += &format!("\n{more}\n");
    }
    *page += "```\n";
    let mut options = options(command);
    if connection.iter().all(|it| options.contains(it)) {
        options.retain(|it| !connection.contains(it));
        options.push("- The [connection options](#common-options).\n".to_owned());
    }
    if !options.is_empty() {
        *page += &format!("\n{}", options.concat());
    }
    for child in command
        .get_subcommands()
        .filter(|it| !it.is_hide_set() && it.get_name() != "help")
    {
        section(child, connection, page);
    }
}

fn page() -> String {
    let mut chancery = with_examples(Chancery::command());
    let mut connection = ClusterArgs::augment_args(Command::new("connection"));
    chancery.build();
    connection.build();
    let connection = options(&connection);
    let mut page = format!(
        "```text\n{EXIT_CODES}\n```\n\n## Common options\n\n\
         Every command takes `--output json`. Commands that call a cluster take these connection options:\n\n{}",
        connection.concat()
    );
    let connection = connection.into_iter().collect();
    for (heading, names) in GROUPS {
        page += &format!("\n## {heading}\n");
        for name in names {
            section(
                chancery.find_subcommand(name).unwrap(),
                &connection,
                &mut page,
            );
        }
    }
    page
}

#[test]
fn the_reference_is_current() {
    assert_generated_section("docs/reference/cli.md", &page());
}
