//! Guesses which programs a command line starts. The result is only good enough for warnings.

use std::ffi::OsString;

/// Words that may precede the program's name.
const LAUNCHERS: [&str; 15] = [
    "bash", "bunx", "dlx", "env", "exec", "nice", "nohup", "npm", "npx", "pnpm", "sh", "time",
    "timeout", "uvx", "zsh",
];

/// The name and arguments of the program, or of each command in the script of `sh -c`.
pub(crate) fn programs(command: &[OsString]) -> Vec<(&str, Vec<&str>)> {
    let words: Vec<&str> = command.iter().filter_map(|it| it.to_str()).collect();
    if let [shell, "-c" | "-lc" | "-ec", script, ..] = words[..]
        && shell.ends_with("sh")
    {
        let commands = script.split([';', '&', '|', '\n']);
        return commands
            .filter_map(|it| program(it.split_whitespace()))
            .collect();
    }
    program(words.into_iter()).into_iter().collect()
}

fn program<'a>(words: impl Iterator<Item = &'a str>) -> Option<(&'a str, Vec<&'a str>)> {
    let mut words = words.skip_while(|word| {
        word.starts_with(|it: char| it == '-' || it.is_ascii_digit())
            || word.contains('=')
            || LAUNCHERS.contains(&program_name(word))
    });
    Some((program_name(words.next()?), words.collect()))
}

/// `codex` for both `/usr/bin/codex` and `@openai/codex@latest`.
fn program_name(word: &str) -> &str {
    let name = word.rsplit('/').next().unwrap_or(word);
    name.split('@').next().unwrap_or(name)
}
