//! Reads tokens from a file or from standard input, never from the command line, which
//! every user of the machine can read.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, IsTerminal as _, Read as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_admission::JOIN_TOKEN_PREFIX;
use chancery_credential::TokenId;
use chancery_files::{FileError, read_text_from};
use clap::Args;
use zeroize::Zeroizing;

/// The input size limit. It fits any token (8 KiB), even in UTF-16 and with white space.
const MAX_INPUT_BYTES: usize = 20 << 10;

/// The option for the source of a token.
#[derive(Debug, Clone, Args)]
pub struct TokenInput {
    /// File that contains the token, or `-` for standard input
    #[arg(value_name = "FILE", default_value = "-")]
    from: PathBuf,
}

impl TokenInput {
    pub const fn at(from: PathBuf) -> Self {
        Self { from }
    }

    /// Whether the user gave a token's id in place of the file.
    pub fn looks_like_an_id(&self) -> bool {
        let name = self.from.to_str();
        name.is_some_and(|name| name.parse::<TokenId>().is_ok())
    }

    /// The input file's path. Fails if the argument looks like a token instead of a path.
    pub fn path(&self) -> Result<&Path, Failure> {
        if looks_like_a_token(&self.from) {
            return Err(Failure::usage(
                "do not pass a token as an argument: every user of this machine can read the \
                 command line",
            )
            .next(
                "pass the token in a file or on standard input; if it is a bearer token, revoke it",
            ));
        }
        Ok(&self.from)
    }

    /// Reads the token.
    pub fn read(&self) -> Result<Zeroizing<String>, Failure> {
        self.read_until(None)
    }

    /// Reads the token. From a pipe or a terminal it reads only one line, because the program that
    /// wrote the token may still be running.
    pub fn read_line(&self, prompt: &str) -> Result<Zeroizing<String>, Failure> {
        if self.from.as_os_str() == "-" && std::io::stdin().is_terminal() {
            eprint!("{prompt}");
        }
        self.read_until(Some(b'\n'))
    }

    fn read_until(&self, end: Option<u8>) -> Result<Zeroizing<String>, Failure> {
        let (file, name) = match self.path()? {
            path if path.as_os_str() == "-" => {
                let stdin = std::io::stdin().as_fd().try_clone_to_owned();
                (stdin.map(File::from), Path::new("standard input"))
            }
            path => (File::open(path), path),
        };
        let unreadable = |source| FileError::Read {
            path: name.to_owned(),
            source,
        };
        let text = file.map_err(unreadable).and_then(|file| {
            let is_stream = file.metadata().is_ok_and(|it| !it.is_file());
            let Some(end) = end.filter(|_| is_stream) else {
                return read_text_from(file, name, MAX_INPUT_BYTES);
            };
            let mut line = Zeroizing::new(Vec::new());
            let mut limited = BufReader::new(file).take(MAX_INPUT_BYTES as u64 + 1);
            while limited.read_until(end, &mut line).map_err(unreadable)? > 0
                && !line.iter().any(u8::is_ascii_graphic)
            {}
            // In little-endian UTF-16, a zero byte completes the line feed.
            if line.starts_with(b"\xff\xfe") && line.len() % 2 == 1 {
                line.push(0);
            }
            read_text_from(line.as_slice(), name, MAX_INPUT_BYTES)
        });
        let text = text.map_err(|error| match error {
            FileError::TooLong { .. } => Failure::usage(format_args!(
                "`{}` is too long to be a token",
                self.from.display()
            )),
            error => Failure::local(error),
        })?;
        let from = self.from.display();
        let token = bare(&text);
        if text.trim_start().starts_with('{') {
            return Err(
                Failure::usage(format_args!("`{from}` contains JSON, not a token")).next(
                    "give only the token: the value of `access_token`, `id_token` or `token`",
                ),
            );
        }
        if token.is_empty() {
            return Err(Failure::usage(format_args!(
                "`{from}` does not contain a token"
            )));
        }
        Ok(token)
    }
}

/// Strips line breaks, quotes and a `Bearer` prefix from a saved token.
fn bare(text: &str) -> Zeroizing<String> {
    let text = text.trim().trim_matches(['"', '\'']).trim();
    let scheme = text
        .get(..7)
        .filter(|scheme| scheme.eq_ignore_ascii_case("bearer "));
    let rest = scheme
        .and_then(|scheme| text.get(scheme.len()..))
        .unwrap_or(text);
    Zeroizing::new(rest.split_ascii_whitespace().collect())
}

/// Whether a token was given instead of a path: a join token, or a compact JWS.
fn looks_like_a_token(path: &Path) -> bool {
    let text = path.to_str().unwrap_or_default().trim();
    let is_join_token = text.starts_with(JOIN_TOKEN_PREFIX) && text.len() > 100;
    is_join_token || (text.starts_with("eyJ") && text.matches('.').count() == 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_line_breaks_and_a_bearer_prefix_are_stripped_from_a_token() {
        for saved in [
            "a.b.c",
            "\"a.b.c\"\n",
            "Bearer a.b.c",
            "'bearer a.b.c'",
            "a.b\r\n.c\n",
        ] {
            assert_eq!(*bare(saved), "a.b.c", "{saved:?}");
        }
    }
}
