//! Reads a connection's secret, never from the command line, and checks that a gateway can send it.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use chancery_client::v1::{self, upstream::Credential};
use chancery_connection::MAX_SECRET_BYTES;
use chancery_files::read_text_from;
use clap::Args;
use zeroize::Zeroizing;

use crate::failure::Failure;

/// Enough for the longest secret in UTF-16.
const MAX_INPUT_BYTES: usize = 32 << 10;

/// Where a secret comes from.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// File that contains only the secret, or `-` for standard input. White space around the secret
    /// is ignored [default: a hidden prompt on a terminal, otherwise standard input]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

impl SecretArgs {
    /// Reads the secret of this connection.
    pub fn read(&self, spec: &v1::ConnectionSpec) -> Result<Zeroizing<String>, Failure> {
        let text = self.text(&spec.name)?;
        let secret = text.trim();
        check(secret, spec).map_err(|why| {
            Failure::usage(format_args!("the secret {why}"))
                .next("give only the secret, as its provider shows it; nothing was changed")
        })?;
        Ok(Zeroizing::new(secret.to_owned()))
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

/// Why the upstreams cannot be sent this secret. The reason quotes no part of it.
fn check(secret: &str, spec: &v1::ConnectionSpec) -> Result<(), String> {
    let assignment = secret.strip_prefix("export ").unwrap_or(secret);
    let variable = assignment.split_once('=').map(|(name, _)| name.trim());
    if secret.is_empty() {
        return Err("is empty".to_owned());
    } else if secret.len() > MAX_SECRET_BYTES {
        return Err(format!("has more than {MAX_SECRET_BYTES} bytes"));
    } else if secret.contains(char::is_control) {
        return Err("has several lines, or a control character".to_owned());
    } else if (spec.key_variables.iter()).any(|name| Some(name.as_str()) == variable) {
        return Err("begins with the name of its environment variable".to_owned());
    }
    let is_quoted = |quote: char| secret.starts_with(quote) && secret.ends_with(quote);
    for credential in spec
        .upstreams
        .iter()
        .filter_map(|it| it.credential.as_ref())
    {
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
    Ok(())
}

/// Whether the secret begins with an authentication scheme that is also the header's prefix.
fn repeats(prefix: &str, secret: &str) -> bool {
    let start = secret.get(..prefix.len());
    prefix.ends_with(' ') && start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::{super::definition::presets, *};

    fn read(saved: &[u8], spec: &v1::ConnectionSpec) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), saved).unwrap();
        let secret_file = Some(file.path().to_owned());
        let secret = SecretArgs { secret_file }.read(spec);
        secret.map(|it| it.to_string()).map_err(|it| it.to_text())
    }

    fn openai() -> v1::ConnectionSpec {
        presets().unwrap()["openai"].connection.spec("a").unwrap()
    }

    #[test]
    fn a_secret_is_found_in_files_as_people_save_them() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| {
            let units = "\u{feff}sk-1==\r\n".encode_utf16();
            units.flat_map(bytes).collect::<Vec<_>>()
        };
        for saved in [
            b"sk-1==".to_vec(),
            b"\n sk-1== \n\n".to_vec(),
            b"\xef\xbb\xbfsk-1==\r\n".to_vec(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(read(&saved, &openai()).unwrap(), "sk-1==", "{saved:?}");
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
            (&"hunter2".repeat(2_000), "more than"),
            (&"hunter2".repeat(20_000), "longer than"),
        ] {
            let error = read(saved.as_bytes(), &openai()).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
        let secret_file = Some("hunter2".into());
        let error = SecretArgs { secret_file }.read(&openai()).unwrap_err();
        assert!(!error.to_text().contains("hunter2"));
    }

    #[test]
    fn a_password_may_be_any_text() {
        let mut spec = openai();
        spec.upstreams[0].credential = Some(Credential::BasicUser(String::new()));
        assert_eq!(read("a:pä ss\n".as_bytes(), &spec).unwrap(), "a:pä ss");
        assert!(read(b"pass", &spec).unwrap_err().contains("user:password"));
    }
}
