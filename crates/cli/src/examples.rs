//! The examples at the end of each command's help. They are in `examples.txt`, separated by empty lines:
//! a comment, and then a command line, whose first words say which command it belongs to.

use clap::Command;

fn examples() -> impl Iterator<Item = &'static str> {
    include_str!("examples.txt").trim_end().split("\n\n")
}

/// The command line of an example, without its comment.
fn command_line(example: &str) -> &str {
    example
        .split_once("\nchancery ")
        .map_or("", |(_, line)| line)
}

/// Adds the examples to the help of every command.
pub fn with_examples(chancery: Command) -> Command {
    let all: Vec<_> = examples().map(|it| (command_line(it), it)).collect();
    add_to_children(chancery, &all)
}

/// Recursively adds examples to the help of each subcommand. Each pair holds the words after this
/// command's name, and the example's full text.
fn add_to_children(command: Command, examples: &[(&str, &str)]) -> Command {
    command.mut_subcommands(|child| {
        let own = examples.iter().filter_map(|(words, example)| {
            let (name, rest) = words.split_once(' ').unwrap_or((words, ""));
            (name == child.get_name()).then_some((rest, *example))
        });
        let own: Vec<_> = own.collect();
        add(add_to_children(child, &own), &own)
    })
}

/// Appends the examples to the command's help. A command with subcommands gets at most four.
fn add(command: Command, examples: &[(&str, &str)]) -> Command {
    let most = if command.has_subcommands() {
        4
    } else {
        usize::MAX
    };
    if examples.is_empty() {
        return command;
    }
    let mut text = command
        .get_after_help()
        .map_or_else(String::new, |it| format!("{it}\n\n"));
    text += "Examples:";
    for line in examples
        .iter()
        .take(most)
        .flat_map(|(_, example)| example.lines())
    {
        text += "\n  ";
        text += line;
    }
    command.after_help(text)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::Chancery;

    /// Splits as a shell does. The examples use only single quotes.
    fn words(line: &str) -> Vec<String> {
        let line = line.replace("\\\n", "");
        let parts = line.split('\'').enumerate().map(|(at, part)| match at % 2 {
            0 => {
                assert!(
                    !part.contains(['"', '$', '|', '>', '<', '(', '*']),
                    "{line}"
                );
                part.replace(' ', "\0")
            }
            _ => part.to_owned(),
        });
        let parts = parts.collect::<String>();
        parts
            .split('\0')
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn every_example_has_a_comment_and_parses() {
        for example in examples() {
            assert!(example.starts_with("# "), "{example}");
            assert!(example.lines().all(|line| line.len() <= 96), "{example}");
            let words = words(&format!("chancery {}", command_line(example)));
            if let Err(error) = Chancery::try_parse_from(words) {
                panic!("{example}\n{error}");
            }
        }
    }

    #[test]
    fn every_command_has_an_example() {
        fn without_example(command: &Command, path: &str) -> Vec<String> {
            let visible = command.get_subcommands().filter(|it| !it.is_hide_set());
            let missing = visible.flat_map(|child| {
                let path = format!("{path} {}", child.get_name());
                let help = child.clone().render_long_help().to_string();
                let mut missing = without_example(child, &path);
                missing.extend((!help.contains("Examples:\n  # ")).then_some(path));
                missing
            });
            missing.collect()
        }
        let missing = without_example(&with_examples(Chancery::command()), "");
        assert!(missing.is_empty(), "add to examples.txt: {missing:?}");
    }
}
