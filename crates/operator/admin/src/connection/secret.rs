//! Reads a connection's secret, never from the command line, and checks that a gateway can send it.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use chancery_client::v1::{self, upstream::Credential};
use chancery_connection::{
    ApiKind, MAX_SECRET_BYTES, PublicSealingKey, api_kind,
    provider::{self, Kind},
    secret_count, secret_indexes,
};
use chancery_files::read_text_from;
use zeroize::Zeroizing;

use super::definition::{header_name, match_token_kind};
use crate::{Failure, Reporter, Warning};

/// Enough for the longest secret in UTF-16.
const MAX_INPUT_BYTES: usize = 32 << 10;
/// The minimum length of a secret. Gateways redact it from responses, where a shorter one would
/// match unrelated text.
const MIN_SECRET_BYTES: usize = 8;

/// Where the user supplies a secret.
#[derive(Default)]
pub struct SecretInput {
    /// The file with the secret. With `-` or `None`, the secret is read from a hidden prompt or
    /// from standard input.
    pub file: Option<PathBuf>,
    /// The secret itself, if the calling code already has it.
    pub text: Option<Zeroizing<String>>,
}

impl SecretInput {
    pub const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Fails if `--secret-file` is given. Call it for connections that need no secret.
    pub fn refuse_file(&self) -> Result<(), Failure> {
        if self.file.is_none() {
            return Ok(());
        }
        Err(Failure::usage("this connection has no secret").next("leave out --secret-file"))
    }

    /// Reads and seals the secret, after adapting the placeholder in `spec` to it.
    pub fn seal_for(
        &self,
        key: &PublicSealingKey,
        trust_domain: &str,
        spec: &mut v1::ConnectionSpec,
        notes: &dyn Reporter,
    ) -> Result<v1::SealedSecret, Failure> {
        let secret = self.read(spec)?;
        if let Some(why) = doubt(&secret) {
            let text = format!("warning: the secret {why}. It is used exactly as given");
            notes.warn(Warning::DoubtfulSecret, &text);
        }
        if spec.provider.is_none() {
            match_token_kind(&mut spec.placeholder_prefix, &secret);
        }
        (key.seal(trust_domain, spec, secret.as_bytes())).map_err(Failure::local)
    }

    /// Reads and validates the secret from `--secret-file`, a prompt or standard input.
    pub fn read(&self, spec: &v1::ConnectionSpec) -> Result<Zeroizing<String>, Failure> {
        if Kind::of(spec) == Some(Kind::GitHubApp) {
            return self.private_key(&spec.name);
        }
        let parts = match secret_count(spec) {
            1 => vec![self.text(&spec.name)?],
            count => self.header_secrets(spec, count)?,
        };
        let parts: Vec<_> = parts.iter().map(|it| it.trim()).collect();
        for (index, part) in parts.iter().enumerate() {
            check(part, index, spec).map_err(|why| {
                let which = match parts.len() {
                    1 => "the secret".to_owned(),
                    _ => format!("secret {}", index + 1),
                };
                let is_mcp = api_kind(spec) == ApiKind::Mcp && spec.provider.is_none();
                let next = match is_mcp && part.is_empty() {
                    true => "give the server's key or, if it uses OAuth, run `chancery connection add` with --login",
                    false => "give only the secret, as its provider shows it; nothing was changed",
                };
                Failure::usage(format_args!("{which} {why}")).next(next)
            })?;
        }
        Ok(Zeroizing::new(parts.join("\n")))
    }

    /// Reads a secret for each of several headers.
    fn header_secrets(
        &self,
        spec: &v1::ConnectionSpec,
        count: usize,
    ) -> Result<Vec<Zeroizing<String>>, Failure> {
        let header = |index: usize| header_name(secret_indexes(spec).find(|it| it.1 == index)?.0);
        let headers: Vec<_> = (0..count).filter_map(header).collect();
        if self.prompts() {
            return headers.iter().map(|name| self.text(name)).collect();
        }
        let text = self.text(&spec.name)?;
        let lines = text.trim().lines();
        if lines.clone().count() != count {
            return Err(
                Failure::usage(format_args!("the secret must have {count} lines")).next(
                    format_args!(
                        "give one for each header, in this order: {}",
                        headers.join(", ")
                    ),
                ),
            );
        }
        Ok(lines.map(|it| Zeroizing::new(it.to_owned())).collect())
    }

    fn prompts(&self) -> bool {
        let path = self.file.as_deref();
        self.text.is_none()
            && path.is_none_or(|it| it.as_os_str() == "-")
            && io::stdin().is_terminal()
    }

    /// Reads a GitHub App's private key from a file or a pipe. It has too many lines for a prompt.
    fn private_key(&self, name: &str) -> Result<Zeroizing<String>, Failure> {
        let next = "give --secret-file with the `.pem` file that GitHub generated for the App";
        if self.prompts() {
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
        if let Some(text) = &self.text {
            return Ok(text.clone());
        }
        let path = self.file.as_deref();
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
fn check(secret: &str, index: usize, spec: &v1::ConnectionSpec) -> Result<(), String> {
    if secret.is_empty() {
        return Err("is empty".to_owned());
    } else if secret.len() > MAX_SECRET_BYTES {
        return Err(format!("has more than {MAX_SECRET_BYTES} bytes"));
    } else if secret.contains(char::is_control) {
        return Err("has several lines, or a control character".to_owned());
    } else if is_assignment(secret) {
        return Err("looks like `NAME=value`, the setting of an environment variable".to_owned());
    }
    // With a provider, upstreams receive the provider's credential and not the secret.
    let receivers = secret_indexes(spec).filter(|it| it.1 == index && spec.provider.is_none());
    for credential in receivers.filter_map(|(it, _)| it.credential.as_ref()) {
        return Err(match credential {
            Credential::Header(header) if !secret.is_ascii() => format!(
                "has a character outside ASCII, which the header `{}` cannot carry",
                header.name
            ),
            Credential::Header(header) if repeats(&header.prefix, secret) => {
                format!("begins with `{}`, which the gateway adds", header.prefix)
            }
            Credential::Header(_) | Credential::QueryParameter(_) => match decoration(secret) {
                Some(why) => why.to_owned(),
                None => continue,
            },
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

/// The syntax that was copied with a secret from a configuration file.
fn decoration(secret: &str) -> Option<&'static str> {
    let quotes = ['"', '\'', '`', '“', '”', '‘', '’'];
    if secret.starts_with(quotes) && secret.trim_end_matches([',', ';']).ends_with(quotes) {
        Some("is enclosed in quotes")
    } else if secret.contains(" #") || secret.contains(" //") {
        Some("seems to end in a comment")
    } else {
        None
    }
}

/// Why an accepted secret may have been copied wrongly. A password can be any text, and some APIs
/// expect `token=…`, so these are not errors.
fn doubt(secret: &str) -> Option<&'static str> {
    let is_setting = |line: &str| {
        let split = line.split_once(": ").or_else(|| line.split_once('='));
        split.is_some_and(|(name, value)| {
            is_secret_name(name.trim()) && value.contains(|it| it != '=')
        })
    };
    secret.lines().find_map(|line| {
        decoration(line)
            .or_else(|| is_setting(line).then_some("seems to begin with a setting's name"))
    })
}

/// Whether a setting or parameter with this name usually holds a secret.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let endings = [
        "key",
        "token",
        "secret",
        "password",
        "auth",
        "authorization",
        "sig",
        "signature",
    ];
    endings.iter().any(|it| name.ends_with(it))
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
    use crate::connection::definition::presets;

    use super::*;

    fn from(file: &Path) -> SecretInput {
        SecretInput {
            file: Some(file.to_owned()),
            text: None,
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
            ("hunter2hunter2 # production", "comment"),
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
    fn each_header_needs_its_own_line() {
        let mut spec = openai();
        spec.upstreams.extend_from_within(..);
        assert_eq!(
            read(b"first-key \r\nsecond-key\r\n", &spec).unwrap(),
            "first-key\nsecond-key"
        );
        assert!(read(b"first-key", &spec).unwrap_err().contains("2 lines"));
        assert!(
            read(b"first-key\n'second-key'", &spec)
                .unwrap_err()
                .contains("quotes")
        );
    }

    #[test]
    fn configuration_syntax_in_a_password_causes_a_warning() {
        for secret in [
            "\"hunter2\",",
            "hunter2 # note",
            "api_key = hunter2",
            "apiKey: hunter2",
        ] {
            assert!(doubt(secret).is_some(), "{secret}");
        }
        for secret in ["QUJkey==", "token:hunter2", "it's#1"] {
            assert_eq!(doubt(secret), None, "{secret}");
        }
    }

    #[test]
    fn a_password_may_be_any_text() {
        let mut spec = openai();
        spec.upstreams[0].credential = Some(Credential::BasicUser(String::new()));
        assert_eq!(read("a:pä ss\n".as_bytes(), &spec).unwrap(), "a:pä ss");
        assert!(read(b"pass", &spec).unwrap_err().contains("user:password"));
    }
}
