//! Reads a connection's secret, never from the command line, and checks that a gateway can send it.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_client::v1::{self, upstream::Credential};
use chancery_connection::{
    MAX_SECRET_BYTES,
    provider::{self, Kind},
};
use chancery_files::read_text_from;
use clap::Args;
use zeroize::Zeroizing;

/// Enough for the longest secret in UTF-16.
const MAX_INPUT_BYTES: usize = 32 << 10;
/// The minimum length of a secret. Gateways redact it from responses, where a shorter one would
/// match unrelated text.
const MIN_SECRET_BYTES: usize = 8;

/// Where a secret comes from.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// File that contains only the secret, or `-` for standard input. White space around the secret
    /// is ignored [default: a hidden prompt on a terminal, otherwise standard input]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Surplus arguments, without their text, which the parser's own error would print
    #[arg(hide = true, value_parser = |_: &str| Ok::<_, Infallible>(true))]
    surplus: Vec<bool>,
}

impl SecretArgs {
    /// Refuses a secret on the command line without printing it.
    pub fn refuse_arguments(&self) -> Result<(), Failure> {
        if self.surplus.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(
            "unexpected argument after the connection's name; it is not shown, because it may be \
             a secret",
        )
        .next("give the secret with --secret-file FILE, or on standard input"))
    }

    /// Fails if `--secret-file` is given. Call it for connections that need no secret.
    pub fn refuse_file(&self) -> Result<(), Failure> {
        if self.secret_file.is_none() {
            return Ok(());
        }
        Err(Failure::usage(
            "this connection has no secret: its provider trusts the cluster's signing keys instead",
        )
        .next("leave out --secret-file"))
    }

    /// Reads and validates the secret from `--secret-file`, a prompt or standard input.
    pub fn read(&self, spec: &v1::ConnectionSpec) -> Result<Zeroizing<String>, Failure> {
        if Kind::of(spec) == Some(Kind::GitHubApp) {
            return self.private_key(&spec.name);
        }
        let text = self.text(&spec.name)?;
        let secret = text.trim();
        check(secret, spec).map_err(|why| {
            Failure::usage(format_args!("the secret {why}"))
                .next("give only the secret, as its provider shows it; nothing was changed")
        })?;
        Ok(Zeroizing::new(secret.to_owned()))
    }

    /// Reads a GitHub App's private key from a file or a pipe. It has too many lines for a prompt.
    fn private_key(&self, name: &str) -> Result<Zeroizing<String>, Failure> {
        let next = "give --secret-file with the `.pem` file that GitHub generated for the App";
        let path = self.secret_file.as_deref();
        if path.is_none_or(|it| it.as_os_str() == "-") && io::stdin().is_terminal() {
            return Err(Failure::usage("a private key cannot be typed at a prompt").next(next));
        }
        let text = self.text(name)?;
        // Allocated once, so that growing leaves no copy of the key behind.
        let mut key = Zeroizing::new(String::with_capacity(text.len() + 1));
        for line in text.trim().lines() {
            key.push_str(line.trim());
            key.push('\n');
        }
        provider::check_secret(Kind::GitHubApp, key.as_bytes())
            .map_err(|why| Failure::usage(why).next(next))?;
        Ok(key)
    }

    fn text(&self, name: &str) -> Result<Zeroizing<String>, Failure> {
        let path = self.secret_file.as_deref();
        let (file, path) = match path.filter(|path| path.as_os_str() != "-") {
            Some(path) => (File::open(path), path),
            None if io::stdin().is_terminal() => {
                let typed = rpassword::prompt_password(format!("Secret of {name} (hidden): "));
                return typed.map(Zeroizing::new).map_err(|error| {
                    Failure::local(format_args!("cannot read from the terminal: {error}"))
                        .next("give --secret-file FILE")
                });
            }
            None => {
                let stdin = io::stdin().as_fd().try_clone_to_owned();
                (stdin.map(File::from), Path::new("standard input"))
            }
        };
        // The path is not quoted, because it may be the secret itself.
        let file = file.map_err(|error| {
            Failure::local(format_args!("cannot open the --secret-file: {error}"))
                .next("give the path of a file that contains the secret, not the secret itself")
        })?;
        read_text_from(file, path, MAX_INPUT_BYTES).map_err(Failure::local)
    }
}

/// Checks that the secret is well-formed for this connection. The error quotes no part of the
/// secret.
fn check(secret: &str, spec: &v1::ConnectionSpec) -> Result<(), String> {
    if secret.is_empty() {
        return Err("is empty".to_owned());
    } else if secret.len() > MAX_SECRET_BYTES {
        return Err(format!("has more than {MAX_SECRET_BYTES} bytes"));
    } else if secret.contains(char::is_control) {
        return Err("has several lines, or a control character".to_owned());
    } else if is_assignment(secret) {
        return Err("looks like `NAME=value`, the setting of an environment variable".to_owned());
    }
    let is_quoted = |quote: char| secret.starts_with(quote) && secret.ends_with(quote);
    // With a provider, upstreams receive the provider's credential and not the secret.
    let receivers = spec.upstreams.iter().filter(|_| spec.provider.is_none());
    for credential in receivers.filter_map(|it| it.credential.as_ref()) {
        return Err(match credential {
            Credential::Header(header) if !secret.is_ascii() => format!(
                "has a character outside ASCII, which the header `{}` cannot carry",
                header.name
            ),
            Credential::Header(header) if repeats(&header.prefix, secret) => {
                format!("begins with `{}`, which the gateway adds", header.prefix)
            }
            Credential::Header(_) if is_quoted('"') || is_quoted('\'') => {
                "is enclosed in quotes".to_owned()
            }
            Credential::BasicUser(user) if user.is_empty() && !secret.contains(':') => {
                "must have the form `user:password`, because the connection names no user"
                    .to_owned()
            }
            _ => continue,
        });
    }
    if secret.len() < MIN_SECRET_BYTES {
        return Err(format!(
            "has fewer than {MIN_SECRET_BYTES} bytes, so gateways would corrupt responses when \
             they remove it from them"
        ));
    }
    Ok(())
}

/// Whether the text looks like `NAME=value`. Trailing base64 padding does not make it an
/// assignment.
fn is_assignment(text: &str) -> bool {
    let line = text.strip_prefix("export ").unwrap_or(text);
    line.split_once('=').is_some_and(|(name, value)| {
        let name = name.trim();
        name.starts_with(|it: char| it.is_ascii_uppercase())
            && (name.bytes()).all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
            && (value.contains(|it| it != '=') || name.contains('_'))
    })
}

/// Whether the secret begins with an authentication scheme that is also the header's prefix.
fn repeats(prefix: &str, secret: &str) -> bool {
    let start = secret.get(..prefix.len());
    prefix.ends_with(' ') && start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use chancery_admin::connection::definition::presets;

    use super::*;

    fn from(file: &Path) -> SecretArgs {
        SecretArgs {
            secret_file: Some(file.to_owned()),
            surplus: Vec::new(),
        }
    }

    fn read(saved: &[u8], spec: &v1::ConnectionSpec) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), saved).unwrap();
        let secret = from(file.path()).read(spec);
        secret.map(|it| it.to_string()).map_err(|it| it.to_text())
    }

    fn openai() -> v1::ConnectionSpec {
        presets().unwrap()["openai"].connection.spec("a").unwrap()
    }

    #[test]
    fn secret_files_may_have_surrounding_whitespace_a_bom_or_utf_16_encoding() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| {
            let units = "\u{feff}QUJDRA==\r\n".encode_utf16();
            units.flat_map(bytes).collect::<Vec<_>>()
        };
        for saved in [
            b"QUJDRA==".to_vec(),
            b"\n QUJDRA== \n\n".to_vec(),
            b"\xef\xbb\xbfQUJDRA==\r\n".to_vec(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(read(&saved, &openai()).unwrap(), "QUJDRA==", "{saved:?}");
        }
    }

    #[test]
    fn a_secret_that_cannot_be_sent_is_refused_without_being_shown() {
        for (saved, expected) in [
            (" \n", "empty"),
            ("hunter2\nX-Other: 1", "several lines"),
            ("hunter2\u{200b}", "outside ASCII"),
            ("bearer hunter2", "the gateway adds"),
            ("\"hunter2\"", "quotes"),
            ("export OPENAI_API_KEY=hunter2", "environment variable"),
            ("OTHER=hunter2", "environment variable"),
            ("OPENAI_API_KEY=", "environment variable"),
            ("hunter2", "fewer than 8 bytes"),
            (&"hunter2".repeat(2_000), "more than"),
            (&"hunter2".repeat(20_000), "longer than"),
        ] {
            let error = read(saved.as_bytes(), &openai()).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
        let error = from(Path::new("hunter2")).read(&openai()).unwrap_err();
        assert!(!error.to_text().contains("hunter2"));
    }

    #[test]
    fn a_basic_auth_secret_may_be_non_ascii_but_needs_a_colon_if_no_user_is_set() {
        let mut spec = openai();
        spec.upstreams[0].credential = Some(Credential::BasicUser(String::new()));
        assert_eq!(read("a:pä ss\n".as_bytes(), &spec).unwrap(), "a:pä ss");
        assert!(read(b"pass", &spec).unwrap_err().contains("user:password"));
    }
}
