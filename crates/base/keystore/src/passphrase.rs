//! Passphrases and PINs: from a file, from the service manager, or from a terminal prompt. Never
//! from the command line, which every user of the machine can read.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use chancery_files::read_secret;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::error::KeyError;

/// The environment variable that names the file with the passphrase.
pub const PASSPHRASE_FILE: &str = "CHANCERY_PASSPHRASE_FILE";
/// The environment variable that names a systemd service's credentials directory.
const CREDENTIALS: &str = "CREDENTIALS_DIRECTORY";
const CREDENTIAL: &str = "chancery-passphrase";

/// Caches the last typed passphrase, because one command may read several keys that share it.
static TYPED: Mutex<Option<Passphrase>> = Mutex::new(None);

static ASKS_NOBODY: AtomicBool = AtomicBool::new(false);

/// A passphrase or a PIN. It never prints, and is wiped when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase(Zeroizing<String>);

impl Passphrase {
    /// A passphrase for a new key: from its file or the service manager, or typed twice.
    ///
    /// # Errors
    /// It is empty, was typed differently the second time, or nobody can be asked.
    pub fn choose() -> Result<Self, KeyError> {
        if let Some(file) = file() {
            return read(&file);
        }
        let what = "a new key";
        let typed = prompt("New passphrase: ", what)?;
        if prompt("Repeat the passphrase: ", what)? != typed {
            return Err(KeyError::Differ);
        }
        // Remember the passphrase, because the same command may read the new key again.
        *TYPED.lock() = Some(typed.clone());
        Ok(typed)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase(..)")
    }
}

/// Where a passphrase came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    File,
    /// The passphrase was typed earlier, for another key.
    Remembered,
    Typed,
}

/// Gets the passphrase for `what` from the configured file, or else reuses the last typed one, or
/// else prompts. With `again`, the last typed one is not reused.
pub(crate) fn ask(what: &str, again: bool) -> Result<(Passphrase, Source), KeyError> {
    if let Some(file) = file() {
        return Ok((read(&file)?, Source::File));
    }
    if !again && let Some(typed) = &*TYPED.lock() {
        return Ok((typed.clone(), Source::Remembered));
    }
    let typed = prompt(&format!("Passphrase of {what}: "), what)?;
    *TYPED.lock() = Some(typed.clone());
    Ok((typed, Source::Typed))
}

/// Reads a PKCS #11 PIN from `source` or the passphrase file, or else prompts if `may_ask`.
pub(crate) fn pin(
    token: &str,
    source: Option<&Path>,
    may_ask: bool,
) -> Result<Passphrase, KeyError> {
    match source.map(Path::to_owned).or_else(file) {
        Some(file) => read(&file),
        None if may_ask => prompt(&format!("PIN of the token `{token}`: "), token),
        None => Err(nobody_to_ask(token)),
    }
}

/// Disables terminal prompts. The user may have left, and a prompt would suspend a background
/// process.
pub fn disable_prompts() {
    ASKS_NOBODY.store(true, Ordering::Release);
}

fn nobody_to_ask(what: &str) -> KeyError {
    KeyError::NobodyToAsk {
        what: what.to_owned(),
        source: io::Error::other("the process has no terminal"),
    }
}

fn file() -> Option<PathBuf> {
    let given = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    if let Some(file) = given(PASSPHRASE_FILE) {
        return Some(file.into());
    }
    let credential = PathBuf::from(given(CREDENTIALS)?).join(CREDENTIAL);
    credential.exists().then_some(credential)
}

/// Reads a passphrase from the first line of a private file. Fails if the line is empty.
fn read(path: &Path) -> Result<Passphrase, KeyError> {
    let text = read_secret(path)?;
    not_empty(text.lines().next().unwrap_or_default())
}

fn prompt(question: &str, what: &str) -> Result<Passphrase, KeyError> {
    if ASKS_NOBODY.load(Ordering::Acquire) {
        return Err(nobody_to_ask(what));
    }
    let typed = rpassword::prompt_password(question).map(Zeroizing::new);
    let typed = typed.map_err(|source| KeyError::NobodyToAsk {
        what: what.to_owned(),
        source,
    })?;
    not_empty(&typed)
}

fn not_empty(passphrase: &str) -> Result<Passphrase, KeyError> {
    if passphrase.is_empty() {
        return Err(KeyError::Empty);
    }
    Ok(Passphrase(Zeroizing::new(passphrase.to_owned())))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn a_passphrase_is_the_first_line_of_its_file() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("passphrase");
        for (saved, meant) in [
            ("correct horse", "correct horse"),
            ("correct horse\r\n", "correct horse"),
            ("\u{feff}correct horse\n\n", "correct horse"),
            (" spaces count \n", " spaces count "),
        ] {
            fs::write(&path, saved).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            assert_eq!(read(&path).unwrap().as_str(), meant, "{saved:?}");
        }
        fs::write(&path, "\n").unwrap();
        assert!(matches!(read(&path), Err(KeyError::Empty)));
    }
}
