//! Recognizes commands that hand their work to a daemon, which has another run's identity or none.

use std::ffi::OsString;

use crate::command_line::programs;

/// The arguments with which Codex does its own work.
const CODEX_IN_PROCESS: [&str; 10] = [
    "--no-daemon",
    "--help",
    "--version",
    "app-server",
    "e",
    "exec",
    "login",
    "mcp",
    "review",
    "sandbox",
];

/// A warning, if the command is known to use a daemon.
pub(crate) fn warning(command: &[OsString]) -> Option<String> {
    programs(command)
        .into_iter()
        .find_map(|(program, arguments)| warning_for(program, &arguments))
}

fn warning_for(program: &str, arguments: &[&str]) -> Option<String> {
    let arguments: Vec<_> = arguments
        .iter()
        .filter_map(|it| it.split('=').next())
        .collect();
    let has = |any: &[&str]| arguments.iter().any(|it| any.contains(it));
    let remedy = match program {
        "codex" if has(&["--remote"]) => "run Codex's server as the agent instead",
        "codex" if !has(&CODEX_IN_PROCESS) => "run `codex --no-daemon`",
        "opencode" | "opencode-ai" if has(&["attach", "--attach"]) => {
            "run `opencode serve` as the agent instead"
        }
        "tmux" if !has(&["-L", "-S"]) => "start `chancery agent run` inside tmux",
        "docker" if has(&["run", "exec", "up"]) => {
            "start `chancery agent run` inside the container"
        }
        "code" | "cursor" if !has(&["--user-data-dir"]) => {
            "pass --wait and a separate --user-data-dir"
        }
        "emacsclient" => "run `emacs`",
        _ => return None,
    };
    Some(format!(
        "warning: {program} can hand its work to a daemon outside this run, where this agent's \
         grants, budgets and suspension do not apply: {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_use_a_daemon_cause_a_warning() {
        for (command, expected) in [
            ("/usr/bin/codex", true),
            ("codex|review the exec call", true),
            ("npx|-y|@openai/codex@latest|resume", true),
            ("sh|-c|A=b exec codex", true),
            ("opencode|run|--attach=http://localhost:4096", true),
            ("bash|-c|cd app && codex", true),
            ("timeout|1h|codex", true),
            ("codex|--no-daemon", false),
            ("codex|-c|model=gpt-5|exec|hello", false),
            ("opencode|run|hello", false),
            ("grep|codex", false),
            ("sh", false),
        ] {
            let words: Vec<_> = command.split('|').map(OsString::from).collect();
            assert_eq!(warning(&words).is_some(), expected, "{command}");
        }
    }
}
