//! The binary `chancery`. Nodes, operators and agents use it alike.
//!
//! It makes no decision about credentials: it runs a node (`chancery-server`),
//! calls a cluster (`chancery-client`), or handles the files between the two.

#![allow(
    rustdoc::broken_intra_doc_links,
    rustdoc::invalid_html_tags,
    reason = "the comments on arguments are the help text, for the terminal"
)]
#![forbid(unsafe_code)]

mod cluster_args;
mod command;
mod examples;
mod exit;
#[cfg(test)]
mod fuzz_targets;
mod help;
mod introspection_args;
mod key_files;
mod key_storage;
mod node_user;
mod ocsf;
mod output;
mod plain_log;
mod processor;
mod read;
#[cfg(test)]
mod reference;
mod request_format;
mod secret_input;
mod subject;
mod verb;
mod webhook;
mod write_args;

use std::{env::args_os, ffi::OsString, path::PathBuf, process::ExitCode};

use chancery_admin::{Failure, Kind, plain, redaction};
use chancery_machine::{CountingAllocator, stderr};
use clap::{CommandFactory, FromArgMatches, Parser, builder::Resettable};

use crate::{
    command::Command,
    exit::EXIT_CODES,
    output::{Format, Output},
};

/// Uses mimalloc, because the system allocator takes twice as long for the many small allocations
/// that requests make.
#[global_allocator]
static ALLOCATOR: CountingAllocator<mimalloc::MiMalloc> = CountingAllocator(mimalloc::MiMalloc);

/// The abbreviated hash of the commit that this binary was built from, or `unknown`.
const COMMIT: &str = env!("BUILD_COMMIT");
/// What `--version` prints after the program's name.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// A replicated credential authority for AI agents and other machines
///
/// To run a coding agent in a project, run `chancery run claude`. To try tokens, run `chancery dev
/// ./cluster`: it starts a local node and prints the next steps.
///
/// Commands find their cluster and their key in a profile: `--profile DIR`, CHANCERY_PROFILE, or
/// `~/chancery/profile`, which `chancery start` creates. Otherwise they use the personal cluster
/// that `chancery run` creates.
#[derive(Debug, Parser)]
#[command(name = "chancery", version = VERSION, after_help = EXIT_CODES, max_term_width = 100)]
struct Chancery {
    /// Print a table [default], or JSON for programs; errors are then JSON too, on standard error
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "table",
        value_name = "table|json",
        hide_possible_values = true,
        hide_default_value = true
    )]
    output: Format,
    #[command(subcommand)]
    command: Command,
    #[arg(skip)]
    profile: Option<PathBuf>,
}

fn main() -> ExitCode {
    chancery_server::set_build_commit(COMMIT);
    chancery_signin::browser::set_finder(|name| chancery_project::writable().ok()?.command(name));
    // A valid command line shows no help, so the examples are added only after an error.
    let with_help = |command| help::with_common_commands(examples::with_examples(command));
    let chancery =
        match parse(args_os(), |command| command).or_else(|_| parse(args_os(), with_help)) {
            Ok(chancery) => chancery,
            Err(error) => return report_usage(&error),
        };
    let output = Output::new(chancery.output);
    let code = match run(&chancery, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let failure =
                chancery_devcluster::with_restart_advice(failure, chancery.profile.as_deref());
            stderr::write_line(match output.is_json() {
                true => plain::plain_json(&exit::to_json(&failure).to_string()),
                false => failure.to_text(),
            });
            ExitCode::from(exit::code(failure.kind))
        }
    };
    stderr::flush();
    code
}

/// Parses a command line. A request for help is returned as an error.
fn parse(
    words: impl Iterator<Item = impl Into<OsString> + Clone>,
    add_help: fn(clap::Command) -> clap::Command,
) -> Result<Chancery, clap::Error> {
    let command = help::with_read_aliases(without_empty_variables(Chancery::command()));
    let mut command = add_help(command);
    command
        .try_get_matches_from_mut(words)
        .and_then(|matches| {
            Ok(Chancery {
                profile: cluster_args::profile_of_command(&command, &matches),
                ..Chancery::from_arg_matches(&matches)?
            })
        })
        .map_err(|error| error.format(&mut command))
}

/// Makes every option ignore its environment variable when that is empty, as Compose files and
/// unit files leave them.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |argument: &clap::Arg| {
        let name = argument.get_env();
        name.is_some_and(|name| std::env::var_os(name).is_some_and(|value| value.is_empty()))
    };
    command
        .mut_args(|argument| {
            if is_empty(&argument) {
                argument.env(Resettable::Reset)
            } else {
                argument
            }
        })
        .mut_subcommands(without_empty_variables)
}

/// Prints clap's message in the requested format. Help and version are not errors.
fn report_usage(error: &clap::Error) -> ExitCode {
    let text = error.render().to_string();
    let safe = redaction::redacted(&text);
    if error.use_stderr() && asks_for_json(args_os().skip(1)) {
        let failure = Failure::usage(text.trim_start_matches("error: ").trim_end()).next(
            "`chancery commands` lists the commands, and `--help` after a command its options",
        );
        eprintln!(
            "{}",
            plain::plain_json(&exit::to_json(&failure).to_string())
        );
    } else if error.use_stderr() && safe != text {
        eprint!("{safe}");
    } else {
        // A failure to print cannot be reported anywhere.
        let _ = error.print();
    }
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(exit::code(Kind::Usage)))
}

/// Whether an invalid command line contains `--output json`.
fn asks_for_json(arguments: impl Iterator<Item = OsString>) -> bool {
    let words: Vec<OsString> = arguments.take_while(|word| word != "--").collect();
    words.iter().any(|word| word == "--output=json")
        || words
            .windows(2)
            .any(|pair| matches!(pair, [option, form] if option == "--output" && form == "json"))
}

/// Checks the CPU, and runs the command on a Tokio runtime. Only `bench` gets a multi-threaded one;
/// a node and a gateway create their own.
fn run(
    Chancery {
        command, profile, ..
    }: &Chancery,
    output: Output,
) -> Result<(), Failure> {
    processor::check()?;
    let mut runtime = if command.needs_threads() {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    runtime
        .enable_all()
        .build()
        .map_err(Failure::local)?
        .block_on(async {
            if let Some(profile) = profile.as_deref().filter(|_| command.wakes_cluster()) {
                chancery_devcluster::personal::wake(profile, output.notes()).await;
            }
            command.run(output).await
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_definition_is_consistent() {
        Chancery::command().debug_assert();
    }

    #[test]
    fn the_json_output_option_is_detected_in_an_invalid_command_line() {
        let asks = |line: &str| asks_for_json(line.split(' ').map(OsString::from));
        assert!(asks("tokens --output json") && asks("--output=json tokens"));
        assert!(!asks("tokens --output table") && !asks("tokens -- --output json"));
        assert!(!asks("--output"));
    }

    #[test]
    fn every_command_and_argument_has_help_text() {
        fn walk(command: &clap::Command) {
            assert!(
                command.get_about().is_some(),
                "`{}` has no description",
                command.get_name()
            );
            for argument in command.get_arguments() {
                assert!(
                    argument.get_help().is_some(),
                    "{}: {}",
                    command.get_name(),
                    argument.get_id()
                );
            }
            command.get_subcommands().for_each(walk);
        }
        let mut chancery = Chancery::command();
        chancery.build();
        chancery
            .get_subcommands()
            .filter(|command| command.get_name() != "help")
            .for_each(walk);
    }
}
