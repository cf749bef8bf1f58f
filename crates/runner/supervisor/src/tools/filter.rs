//! Makes a copy of a tool's settings with the credentials removed, and records which package
//! registries the settings name.

use std::{collections::BTreeSet, env, sync::LazyLock};

use chancery_proxy::{HostPattern, REGISTRIES, is_key};
use regex_lite::{Captures, Regex};
use yaml_serde::{Mapping, Value};

use super::{
    maven,
    table::{Format, Tool, in_home, is_match},
};

const CREDENTIALS: &str = "credentials";
pub(super) const SECRET_KEYS: &str = "*auth *authident *key *keyfile *passphrase *password *secret *token *username \
    //* *credential *credentialcommand";
/// Proxy settings are left out of the copy, because the run sets its own proxy.
const PROXY_KEYS: &str = "proxy http-proxy https-proxy no-proxy";
/// If a dropped setting holds a URL and its key contains one of these words, the URL is assumed to
/// be a private registry that the copy lacks.
const REGISTRY_WORDS: [&str; 4] = ["channel", "index", "registr", "source"];
const MIN_TOKEN_BYTES: usize = 16;
const MAX_NAME_BYTES: usize = 48;

/// Matches a URL. Groups 1 to 5 are the scheme, the user information, the host with its port, the
/// path and the query.
static URL: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let end = r#"\s"',|<"#;
    Regex::new(&format!(
        r"(\w+)://([^/\s]*@)?([^/?{end}]*)([^?{end}]*)(\?[^{end}]*)?"
    ))
    .ok()
});

/// Filters one settings file or environment variable of a tool, and collects what it finds there.
pub(super) struct Filter<'a> {
    tool: &'a Tool,
    pub(super) hosts: BTreeSet<String>,
    /// Whether the tool's public package registry must be blocked, because the tool could ask it
    /// for a private package.
    pub(super) is_replaced: bool,
    /// Whether the filtered copy may be missing one of the user's package registries. That is so if
    /// a URL was dropped, or if the settings refer to another settings file.
    pub(super) is_partial: bool,
    pub(super) has_settings: bool,
    pub(super) left_out: BTreeSet<String>,
    /// Where the user keeps pnpm's store.
    pub(super) store: Option<String>,
}

impl<'a> Filter<'a> {
    pub(super) const fn new(tool: &'a Tool) -> Self {
        Self {
            tool,
            hosts: BTreeSet::new(),
            is_replaced: false,
            is_partial: false,
            has_settings: false,
            left_out: BTreeSet::new(),
            store: None,
        }
    }

    /// Returns the filtered text of a settings file, or `None` if the file cannot be filtered.
    pub(super) fn file(&mut self, text: &str) -> Option<String> {
        let text = text.trim_start_matches('\u{feff}');
        match self.tool.format {
            Format::Lines | Format::Ini => Some(self.lines(text)),
            Format::Toml => toml::to_string(&self.document(toml::from_str(text).ok()?)).ok(),
            Format::Yaml => {
                yaml_serde::to_string(&self.document(yaml_serde::from_str(text).ok()?)).ok()
            }
            Format::Maven => maven::filter(text, self),
            Format::Opaque => None,
        }
    }

    fn lines(&mut self, text: &str) -> String {
        let (mut entries, mut depth) = (Vec::<String>::new(), usize::MAX);
        for line in text.lines() {
            let indentation = line.len() - line.trim_start().len();
            let line = [" #", " ;"].iter().fold(line.trim(), |line, comment| {
                line.split(comment).next().unwrap_or(line)
            });
            match entries.last_mut() {
                _ if line.is_empty() || line.starts_with(['#', ';']) => {}
                Some(entry) if self.tool.format == Format::Ini && indentation > depth => {
                    *entry += &format!("\n    {line}");
                }
                _ => {
                    depth = if line.starts_with('[') {
                        usize::MAX
                    } else {
                        indentation
                    };
                    entries.push(line.to_owned());
                }
            }
        }
        let kept = entries.iter().filter_map(|entry| {
            let key = entry.split(['=', ' ', '\t', '\n']).next()?;
            match entry.starts_with('[') && entry.ends_with(']') {
                true => self.without_credentials(entry, false),
                false => self.setting(key.trim_end_matches("[]").trim_matches(['"', ':']), entry),
            }
        });
        kept.map(|it| it + "\n").collect()
    }

    fn document(&mut self, value: Value) -> Value {
        let kept = self.tree("", value).filter(Value::is_mapping);
        kept.unwrap_or_else(|| Mapping::new().into())
    }

    fn tree(&mut self, key: &str, value: Value) -> Option<Value> {
        match value {
            Value::Mapping(entries) => {
                let kept = Mapping::from_iter(entries.into_iter().filter_map(|(name, child)| {
                    let name = self.without_credentials(name.as_str()?, false)?;
                    let child =
                        self.tree(format!("{key}.{name}").trim_start_matches('.'), child)?;
                    Some((name.into(), child))
                }));
                (!kept.is_empty()).then(|| kept.into())
            }
            // Filter each item of the list, and drop the list if no item remains. A list that was
            // empty to begin with skips this arm, so that it can be kept. It may be an allowlist
            // that deliberately allows nothing.
            Value::Sequence(items) if !items.is_empty() => {
                let kept = Vec::from_iter(items.into_iter().filter_map(|it| self.tree(key, it)));
                (!kept.is_empty()).then(|| kept.into())
            }
            Value::String(text) => self.setting(key, &text).map(Value::String),
            Value::Tagged(tagged) => self.tree(key, tagged.value),
            other => self.setting(key, "").map(|_| other),
        }
    }

    /// Filters one setting. Returns its text without credentials, or `None` if the setting is left
    /// out.
    pub(super) fn setting(&mut self, name: &str, text: &str) -> Option<String> {
        let key = normalized(name);
        let is_in = |patterns: &str| has_key(patterns, name);
        let path = text.strip_prefix(name).unwrap_or(text);
        let path = path.trim_matches([' ', '=', '"']);
        match key.as_str() {
            "storedir" => self.store = Some(path.to_owned()),
            "globalconfig" => self.is_partial = true,
            "include" | "includepath" => self.is_partial |= self.tool.format == Format::Toml,
            "prefix" => {
                let home = env::home_dir().unwrap_or_default();
                let path = path.replace("${HOME}", "~");
                self.is_partial |=
                    path.contains('$') || in_home(&path, &home).join("etc/npmrc").exists();
            }
            _ => {}
        }
        let (replaces, adds) = (is_in(&self.tool.replaces), is_in(&self.tool.adds));
        if key.is_empty() || is_in(&self.tool.omit) || is_in(PROXY_KEYS) {
            return None;
        }
        // A version manager's keys are tool names, and some look like secret keys (`1password`,
        // `valkey`). Such a key is not treated as a secret if its value is a version.
        let value = text.rsplit(' ').next().unwrap_or(text);
        let is_version = value == "latest" || value.split('.').all(|it| it.parse::<u16>().is_ok());
        if is_in(SECRET_KEYS) && !(is_version && self.tool.registry.is_none()) {
            self.left_out.insert(CREDENTIALS.to_owned());
            return None;
        }
        let is_kept = replaces || adds || is_in(&self.tool.keep);
        let kept = is_kept.then(|| self.without_credentials(text, replaces || adds));
        let Some(kept) = kept.flatten() else {
            let is_like_registry = REGISTRY_WORDS.iter().any(|it| key.contains(it));
            self.is_replaced |= replaces || adds || is_like_registry && text.contains("://");
            self.is_partial |= name.contains("://") || text.contains("://");
            self.left_out.insert(shown_key(
                &Vec::from_iter(name.split('.').take(2)).join("."),
            ));
            return None;
        };
        self.is_replaced |= replaces && (names_private_source(&kept) || kept.contains('$'));
        self.has_settings = true;
        Some(kept)
    }

    /// Removes the credentials from the URLs in `text`. Returns `None` if a secret would remain.
    ///
    /// Also returns `None` if `text` refers to an environment variable, unless the tool is Maven.
    /// The variable may be unset in the sandbox, and every tool except Maven would then ignore the
    /// whole settings file.
    fn without_credentials(&mut self, text: &str, is_registry: bool) -> Option<String> {
        let (mut is_valid, mut hosts) = (true, Vec::new());
        let clean = URL.as_ref()?.replace_all(text, |url: &Captures<'_>| {
            let (scheme, authority) = (group(url, 1), group(url, 3));
            let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
            is_valid &= port.starts_with("${") || port.bytes().all(|it| it.is_ascii_digit());
            let usual = [("http", "80"), ("https", "443")]
                .into_iter()
                .find(|it| it.0 == scheme);
            hosts.extend(usual.filter(|_| !is_public(host)).map(|(_, usual)| {
                match (port.is_empty() || port == usual, host.contains('.')) {
                    (true, true) => host.to_owned(),
                    (true, false) => format!("{host}:{usual}"),
                    (false, _) => authority.to_owned(),
                }
            }));
            // Remove access tokens from the URL's path. Conda's token is the segment after `/t/`.
            // Other registries can put a token anywhere, so any segment that looks like one is
            // replaced.
            let mut path = Vec::from_iter(group(url, 4).split('/'));
            if let Some(at) = path.iter().rev().skip(1).rev().position(|it| *it == "t") {
                path.drain(at..at + 2);
            }
            let path = path
                .iter()
                .map(|it| if is_token(it) { "removed" } else { *it });
            format!("{scheme}://{authority}{}", Vec::from_iter(path).join("/"))
        });
        let lower = clean.to_ascii_lowercase();
        let mut words = clean.split(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it));
        let has_secret = words.any(|it| is_key("", it))
            || ["token=", "password=", "secret="]
                .iter()
                .any(|it| lower.contains(it));
        if clean != text || has_secret {
            self.left_out.insert(CREDENTIALS.to_owned());
        }
        if !is_valid || has_secret || clean.contains('$') && self.tool.format != Format::Maven {
            return None;
        }
        let hosts = hosts.iter().filter(|it| is_registry && !it.contains('*'));
        let hosts = hosts.filter_map(|it| it.parse::<HostPattern>().ok());
        self.hosts.extend(hosts.map(|it| it.to_string()));
        Some(clean.into_owned())
    }
}

/// Whether the setting name `key` matches one of the space-separated `patterns`.
pub(super) fn has_key(patterns: &str, key: &str) -> bool {
    let key = normalized(key);
    normalized(patterns).split(' ').any(|it| is_match(it, &key))
}

/// A setting's name for a message, or "other settings" if the name could be a secret.
pub(super) fn shown_key(key: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "@:._-".contains(it);
    let is_shown = key.len() <= MAX_NAME_BYTES && key.chars().all(is_plain) && !is_token(key);
    if is_shown { key } else { "other settings" }.to_owned()
}

/// Replaces each URL in `text` with its host and port.
pub(super) fn with_hosts_only(text: &str) -> String {
    (URL.as_ref()).map_or_else(String::new, |it| it.replace_all(text, "$3").into_owned())
}

/// Whether `text` contains a file path, or a URL that does not belong to a public registry.
pub(super) fn names_private_source(text: &str) -> bool {
    let rest = URL.as_ref().map(|it| {
        it.replace_all(
            text,
            |url: &Captures<'_>| if is_public(group(url, 3)) { "" } else { "/" },
        )
    });
    rest.is_none_or(|it| it.contains('/'))
}

fn is_public(host: &str) -> bool {
    // Maven's default settings block HTTP with a dummy mirror at 0.0.0.0, so that address is not a
    // private registry.
    host == "0.0.0.0" || REGISTRIES.iter().any(|it| it.1.contains(&host))
}

/// Whether a word looks like a secret token: it seems random, or has the format of an API key.
fn is_token(word: &str) -> bool {
    let is_common = |is: fn(&u8) -> bool| word.bytes().filter(is).count() * 4 >= word.len();
    let is_long = |it: &str| it.len() >= MIN_TOKEN_BYTES;
    let mut runs = word.split(|it: char| !it.is_ascii_alphanumeric());
    let is_random = runs.any(|it| is_long(it) && it.contains(|it: char| it.is_ascii_digit()))
        || is_long(word) && is_common(u8::is_ascii_uppercase) && is_common(u8::is_ascii_lowercase);
    is_random && !is_name(word) || is_key("", word)
}

/// Whether a word consists of capitalized words and acronyms, as `DevOpsNPMPackages2024` does.
fn is_name(word: &str) -> bool {
    let letters = word.trim_end_matches(|it: char| it.is_ascii_digit());
    let vowels = letters.matches(|it| "aeiouyAEIOU".contains(it)).count();
    let mut lowercase = letters.split(|it: char| it.is_ascii_uppercase() || "-_.".contains(it));
    lowercase.all(|it| it.len() != 1 && it.bytes().all(|it| it.is_ascii_lowercase()))
        && letters.contains(|it: char| it.is_ascii_uppercase())
        && letters.contains(|it: char| it.is_ascii_lowercase())
        && vowels * 5 >= letters.len()
        && word.len() <= letters.len() + 4
}

fn normalized(key: &str) -> String {
    key.replace(['-', '_', '.'], "").to_ascii_lowercase()
}

pub(super) fn group<'a>(captures: &Captures<'a>, number: usize) -> &'a str {
    captures.get(number).map_or("", |it| it.as_str())
}

#[cfg(test)]
mod tests {
    use super::{super::table::TABLE, *};

    fn filtered(registry: &str, text: &str) -> (String, Vec<String>, bool) {
        let mut tools = TABLE.tool.iter();
        let tool = tools.find(|it| it.registry.as_deref() == Some(registry));
        let mut filter = Filter::new(tool.unwrap());
        let text = filter.file(text).unwrap();
        (text, Vec::from_iter(filter.hosts), filter.is_replaced)
    }

    #[test]
    fn a_url_path_keeps_readable_names_and_loses_random_tokens() {
        for (part, is_kept) in [
            ("DevOpsNPMPackages", true),
            ("AcmeInternalPackages2024", true),
            ("Acme.DevOps-NPM-SDK", true),
            ("x7Kq2Lm9Zr4Tb8Wd", false),
            ("xKqaLmeZrTibWdOp", false),
            ("XkqLmzRtbWdpQrsV", false),
            ("abcdefabcdefabcd12", false),
            ("DevOps840271936452", false),
        ] {
            let line = |part| format!("registry=https://npm.test/{part}/npm/\n");
            let expected = line(if is_kept { part } else { "removed" });
            assert_eq!(filtered("npm", &line(part)).0, expected);
        }
    }
}
