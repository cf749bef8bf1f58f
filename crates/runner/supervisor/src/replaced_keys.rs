//! Keeps the real keys in this process's environment from a program that is not isolated.

use std::{env, fs, os::unix::fs::FileExt, process::Command};

use chancery_admin::Notes;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use crate::isolation::matches_variable;

/// The position of `env_start` after the process's name (proc_pid_stat(5)).
const ENVIRONMENT_START: usize = 47;
/// The last words of the variables that hold keys.
const KEY_WORDS: [&str; 6] = ["key", "id", "token", "secret", "password", "bedrock"];

/// Erases the keys that `command` replaces or removes, and closes this process to tracing.
pub(crate) fn conceal(command: &Command) {
    let is_key = |name: &str| {
        let last = name.rsplit('_').next().unwrap_or(name);
        KEY_WORDS.iter().any(|it| it.eq_ignore_ascii_case(last))
    };
    let replaced: Vec<_> = command
        .get_envs()
        .filter(|(name, value)| env::var_os(name).is_some_and(|it| Some(&*it) != *value))
        .filter_map(|(name, _)| name.to_str().filter(|it| is_key(it)))
        .collect();
    if !replaced.is_empty() {
        let _ = erase(&replaced);
        // Copies remain in freed memory.
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    }
}

/// Removes the inherited variables that look like keys, except those that match `allowed`, because
/// a stop could not take them away. Their values stay in this process, whose token command may need
/// them.
pub(crate) fn withhold(command: &mut Command, allowed: &[String], notes: Notes) {
    let mut withheld = Vec::new();
    for (name, value) in env::vars_os() {
        let is_changed = command.get_envs().any(|(changed, _)| changed == name);
        let is_allowed = allowed.iter().any(|it| matches_variable(it, &name));
        if let (Some(name), Some(value)) = (name.to_str(), value.to_str())
            && chancery_proxy::is_key(name, value)
            && !is_changed
            && !is_allowed
        {
            command.env_remove(name);
            withheld.push(name.to_owned());
        }
    }
    if withheld.is_empty() {
        return;
    }
    withheld.sort();
    notes.note_always(&format!(
        "the program does not get what looks like a real key, because `chancery stop` could not \
         take it away. Add a connection for it, or pass --allow-env {}",
        withheld.join(",")
    ));
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

/// Overwrites the values. `/proc/PID/environ` shows the initial stack, which `unsetenv` leaves alone.
fn erase(names: &[&str]) -> Option<()> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let mut address: u64 = fields.nth(ENVIRONMENT_START)?.parse().ok()?;
    let memory = fs::File::options()
        .write(true)
        .open("/proc/self/mem")
        .ok()?;
    for entry in fs::read("/proc/self/environ")
        .ok()?
        .split(|&byte| byte == 0)
    {
        let end = address + entry.len() as u64;
        let value = names
            .iter()
            .find_map(|it| entry.strip_prefix(it.as_bytes())?.strip_prefix(b"="));
        if let Some(value) = value {
            memory
                .write_all_at(&vec![0; value.len()], end - value.len() as u64)
                .ok()?;
        }
        address = end + 1;
    }
    Some(())
}
