//! Recognizes runtimes that ignore `HTTPS_PROXY`.

use std::{
    ffi::OsStr,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::process::Command;

use super::Variables;

const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The most that Linux reads of a script's `#!` line.
const MAX_SHEBANG_BYTES: u64 = 256;

/// Returns a warning if the program, or the interpreter of a script, ignores the proxy.
pub async fn check_runtime(program: &OsStr, inherited: &Variables) -> Option<String> {
    let program = Path::new(program);
    let runtime = interpreter(program, inherited).unwrap_or_else(|| program.to_owned());
    let (runtime, remedy) = match runtime.file_name()?.to_str()? {
        "java" => ("Java".to_owned(), "configure the program's HTTP client"),
        "node" | "nodejs" => {
            let version = node_version(&runtime).await?;
            if node_reads_proxy(&version)? {
                return None;
            }
            let remedy = "use Node.js 22.21, or 24 or later";
            (format!("Node.js {version}"), remedy)
        }
        _ => return None,
    };
    Some(format!(
        "warning: {runtime} ignores HTTPS_PROXY. Only clients that read a base URL variable reach \
         the gateway, and others call their hosts directly, without a key: {remedy}"
    ))
}

/// The interpreter in a script's `#!` line, after `env` and its options.
fn interpreter(program: &Path, inherited: &Variables) -> Option<PathBuf> {
    let path = match program.components().count() {
        1 => std::env::split_paths(inherited.get("PATH")?)
            .map(|directory| directory.join(program))
            .find(|path| path.is_file())?,
        _ => program.is_file().then(|| program.to_owned())?,
    };
    let mut start = Vec::new();
    let mut file = File::open(path).ok()?.take(MAX_SHEBANG_BYTES);
    file.read_to_end(&mut start).ok()?;
    let line = start
        .strip_prefix(b"#!")?
        .split(|byte| *byte == b'\n')
        .next()?;
    let mut words = str::from_utf8(line).ok()?.split_whitespace();
    let word = words.find(|it| !it.ends_with("/env") && !it.starts_with('-') && !it.contains('='));
    word.map(PathBuf::from)
}

async fn node_version(node: &Path) -> Option<String> {
    let mut command = Command::new(node);
    // This `node` may be a wrapper that the agent controls, so it must not inherit the real API
    // keys.
    let kept = ["PATH", "HOME"].map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(kept.into_iter().flatten());
    command.arg("--version").stdin(Stdio::null());
    let output = tokio::time::timeout(VERSION_TIMEOUT, command.kill_on_drop(true).output());
    let version = String::from_utf8(output.await.ok()?.ok()?.stdout).ok()?;
    Some(version.trim().strip_prefix('v')?.to_owned())
}

/// Whether this version has `NODE_USE_ENV_PROXY`, which was backported to 22.21.
fn node_reads_proxy(version: &str) -> Option<bool> {
    let mut numbers = version.split('.').map(|it| it.parse::<u32>().ok());
    let (major, minor) = (numbers.next()??, numbers.next()??);
    Some(major >= 24 || major == 22 && minor >= 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodejs_honours_https_proxy_from_versions_22_21_and_24() {
        let versions = ["20.20.2", "22.20.0", "22.21.0", "23.11.1", "24.0.0"];
        let expected = [false, false, true, false, true].map(Some);
        assert_eq!(versions.map(node_reads_proxy), expected);
    }

    #[tokio::test]
    async fn the_proxy_warning_for_a_script_depends_on_its_interpreter() {
        let directory = tempfile::tempdir().unwrap();
        let path: Variables = [("PATH", directory.path())].into_iter().collect();
        for (first_line, is_warned) in [
            ("#!/usr/bin/env -S A=b java --source 21", true),
            ("#!/usr/bin/java", true),
            ("#!/bin/sh", false),
        ] {
            std::fs::write(directory.path().join("tool"), format!("{first_line}\njava")).unwrap();
            let warning = check_runtime(OsStr::new("tool"), &path).await;
            assert_eq!(warning.is_some(), is_warned, "{first_line}");
        }
    }
}
