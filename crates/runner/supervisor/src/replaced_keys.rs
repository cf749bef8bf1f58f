//! Keeps a program from reading the keys that were replaced for it out of this process.

use std::{env, fs, os::unix::fs::FileExt, process::Command};

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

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
