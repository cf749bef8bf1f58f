//! Recognizes the files that hold one of Chancery's keys or a stored API key, and those that look like
//! other secrets.

use std::{borrow::Cow, fs::DirEntry, io, os::unix::fs::MetadataExt, path::Path};

use sha2::{Digest, Sha256};

use crate::{SandboxSpec, paths::read_regular, scan::is_out_of_reach};

const MAX_KEY_FILE_BYTES: u64 = 16 << 10;
/// Down to this level, files are read whatever their mode and name.
const TOP_LEVELS: usize = 2;
const MIN_SECRET_CHARS: usize = 32;
/// The minimum length of an API key that a connection accepts. Shorter words need not be checked.
const MIN_API_KEY_BYTES: usize = 8;
const SECRET_NAMES: [&str; 9] = [
    ".dev.vars",
    ".envrc",
    ".git-credentials",
    ".netrc",
    ".pgpass",
    ".pypirc",
    "credentials.json",
    "terraform.tfstate",
    "terraform.tfstate.backup",
];
/// The endings of `.env.*` files that hold no values.
const TEMPLATES: [&str; 6] = [
    "defaults", "dist", "example", "sample", "schema", "template",
];
/// A file whose name has one of these is read at any level.
const KEY_WORDS: [&str; 7] = [".key", ".pem", "id_", "secret", "token", ".npmrc", ".env"];

pub(crate) enum Secret {
    /// Chancery wrote it, so it is hidden.
    Own,
    /// The file contains a real API key, for which the program should get only a placeholder.
    ApiKey,
    /// Its name or content suggests a secret.
    Possible,
}

/// `level` is 1 for a file directly in the shared directory.
/// A file that cannot be examined may hold a secret.
pub(crate) fn examine(file: &DirEntry, level: usize, plan: &SandboxSpec) -> Option<Secret> {
    classify(file, level, plan).unwrap_or_else(|error| {
        let is_harmless =
            is_out_of_reach(&file.path(), &error) && !is_secret_name(&lowercase_name(file));
        (!is_harmless).then_some(Secret::Possible)
    })
}

fn classify(file: &DirEntry, level: usize, plan: &SandboxSpec) -> io::Result<Option<Secret>> {
    let metadata = file.metadata()?;
    if metadata.len() == 0 {
        return Ok(None);
    }
    let name = lowercase_name(file);
    let is_private = metadata.mode() & 0o007 == 0;
    let is_read = metadata.len() <= MAX_KEY_FILE_BYTES
        && (is_private || level <= TOP_LEVELS || KEY_WORDS.iter().any(|word| name.contains(word)));
    let content = if is_read {
        read_regular(&file.path())?
    } else {
        Vec::new()
    };
    let text = searchable(&content);
    let has_key = text
        .lines()
        .any(|line| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY-"));
    let is_own = plan
        .secret_prefixes
        .iter()
        .any(|prefix| has_secret(&text, prefix))
        || has_key && plan.secret_names.contains(&name)
        || is_token(text.trim());
    // Git checks files out as readable by all. Without modes, every file appears writable by all.
    if is_own && (is_private || metadata.mode() & 0o002 != 0) {
        return Ok(Some(Secret::Own));
    }
    if has_api_key(&text, plan) {
        return Ok(Some(Secret::ApiKey));
    }
    let has_npm_token = name == ".npmrc" && text.contains("_authToken=") && !text.contains("=${");
    let is_possible = is_own || has_key || has_npm_token || is_secret_name(&name);
    Ok(is_possible.then_some(Secret::Possible))
}

/// Text to search for secrets, which are ASCII. Refusing invalid UTF-8 would let one stray byte
/// leave a secret visible.
pub(crate) fn searchable(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

fn lowercase_name(file: &DirEntry) -> String {
    searchable(file.file_name().as_encoded_bytes()).to_ascii_lowercase()
}

fn is_secret_name(name: &str) -> bool {
    let is_environment =
        name.starts_with(".env.") && !TEMPLATES.iter().any(|ending| name.ends_with(ending));
    is_environment || name.ends_with(".env") || SECRET_NAMES.contains(&name)
}

/// The file that a symbolic link leads to, if the link's name suggests a secret.
pub(crate) fn linked_secret(link: &DirEntry) -> Option<std::path::PathBuf> {
    if !is_secret_name(&lowercase_name(link)) {
        return None;
    }
    // A broken link exposes nothing.
    let target = link.path().canonicalize().ok()?;
    target.is_file().then_some(target)
}

/// Whether a file, whatever its name and mode, has one of the stored API keys. A file that cannot
/// be read is not searched: [`examine`] covers the small ones, and a survey reports the large ones.
pub(crate) fn file_has_api_key(file: &Path, plan: &SandboxSpec) -> bool {
    !plan.key_digests.is_empty()
        && read_regular(file).is_ok_and(|content| has_api_key(&searchable(&content), plan))
}

/// Whether `text` contains one of the stored API keys. Only the keys' digests are known, so each
/// word of the text is hashed.
fn has_api_key(text: &str, plan: &SandboxSpec) -> bool {
    let words = text.split(|letter| !is_token_char(letter) && letter != '.');
    // Trim `-` and `.` from each word: a key may be a shell default, as in `${NAME:-KEY}`, or may
    // end a sentence.
    let mut words = words.map(|word| word.trim_start_matches('-').trim_end_matches('.'));
    !plan.key_digests.is_empty()
        && words.any(|word| {
            word.len() >= MIN_API_KEY_BYTES
                && plan
                    .key_digests
                    .contains(&hex::encode(Sha256::digest(word)))
        })
}

fn is_token_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_".contains(letter)
}

/// Whether a line, or its value after `=`, begins with `prefix` and goes on like a random text.
fn has_secret(text: &str, prefix: &str) -> bool {
    text.lines().any(|line| {
        let value = line.split_once(" = ").map_or(line, |(_, value)| value);
        let value = value.trim_matches(['\u{feff}', ' ', '"']);
        value.strip_prefix(prefix).is_some_and(looks_random)
    })
}

fn looks_random(text: &str) -> bool {
    let letters = text.chars();
    let run = letters.take_while(|&letter| is_token_char(letter) || letter == '.');
    run.count() >= MIN_SECRET_CHARS
}

/// Whether the text is a JSON Web Token.
fn is_token(text: &str) -> bool {
    text.starts_with("eyJ")
        && text.split('.').count() == 3
        && text
            .chars()
            .all(|letter| is_token_char(letter) || letter == '.')
}
