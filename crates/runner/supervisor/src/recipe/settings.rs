//! Derives a settings file of the agent's home from the user's file, without its secrets.

use std::{collections::BTreeSet, path::Path, sync::LazyLock};

use chancery_proxy::is_key;
use glob::Pattern;
use regex_lite::Regex;
use serde::Deserialize;
use yaml_serde::{Mapping, Value};

use super::tree::{self, KeyPath};

/// The endings of the names under which programs store secrets.
const SECRET_NAMES: [&str; 7] = [
    "authorization",
    "credentials",
    "headers",
    "key",
    "password",
    "secret",
    "token",
];
/// Stands for the project's directory in a key.
const DIRECTORY: &str = "{directory}";
/// Shorter values, such as `deny`, are not taken for secrets.
const MIN_SECRET_BYTES: usize = 8;

/// A secret in a command or a URL. Permission rules often quote a command that the user once approved.
static SECRET: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let forms = [
        r#"(key|token|secret|passw(or)?d)\w*=['"]?[^\s$*'")]{6}"#,
        r#"(bearer|basic|token|key|password)['"]?[ :]+['"]?([\w.+/-]{7,}\d|[\w.+/-]*\d[\w.+/-]{7})"#,
        r#"(-u|--user)[ =]['"]?[^\s:]+:[^\s$*'")]{6}"#,
        r"://[^/ @]*:[^/ @]+@",
        r"hooks\.slack\.com/services/\w|/api/webhooks/\d",
    ];
    Regex::new(&format!("(?i){}", forms.join("|"))).ok()
});
/// The JSON5 parser is recursive, and has no limit of its own.
const MAX_DEPTH: i32 = 128;

#[derive(Clone, Copy)]
pub(super) enum Format {
    Json,
    Toml,
    Yaml,
}

impl Format {
    pub(super) fn of(path: &str) -> Result<Self, String> {
        match path.rsplit('.').next() {
            Some("json" | "jsonc") => Ok(Self::Json),
            Some("toml") => Ok(Self::Toml),
            Some("yaml" | "yml") => Ok(Self::Yaml),
            _ => Err(format!(
                "`{path}` must end in .json, .jsonc, .toml, .yaml or .yml"
            )),
        }
    }

    /// Reads a file of the user's. An error quotes no value.
    pub(super) fn read(self, text: &str) -> Result<Value, String> {
        let mut depths = text.bytes().scan(0, |depth, it| {
            *depth += i32::from(b"[{".contains(&it)) - i32::from(*depth > 0 && b"]}".contains(&it));
            Some(*depth)
        });
        let read = match self {
            Self::Json if depths.any(|it| it > MAX_DEPTH) => {
                Err("it is nested too deeply".to_owned())
            }
            _ if text.trim().is_empty() => Ok(Value::Null),
            Self::Json => json5::from_str(text).map_err(|it| it.to_string()),
            Self::Toml => toml::from_str(text).map_err(|it| toml_problem(text, &it)),
            Self::Yaml => yaml_serde::from_str(text).map_err(|it| without_values(&it.to_string())),
        };
        match read? {
            Value::Null => Ok(Mapping::new().into()),
            table @ Value::Mapping(_) => Ok(table),
            _ => Err("expected settings with names".to_owned()),
        }
    }

    /// Reads what [`Self::write`] wrote, and the agent may have changed. These parsers limit nesting.
    pub(super) fn read_written(self, bytes: &[u8]) -> Option<Value> {
        let read: Value = match self {
            _ if bytes.is_empty() => Mapping::new().into(),
            Self::Toml => toml::from_slice(bytes).ok()?,
            Self::Json | Self::Yaml => serde_json::from_slice(bytes).ok()?,
        };
        read.is_mapping().then_some(read)
    }

    /// JSON is valid YAML.
    pub(super) fn write(self, value: &Value) -> Result<String, String> {
        match self {
            Self::Toml => toml::to_string(value).map_err(|it| it.to_string()),
            _ => serde_json::to_string_pretty(value).map_err(|it| it.to_string()),
        }
    }
}

/// TOML's own message quotes the line, which may hold a secret.
pub(super) fn toml_problem(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|it| text.get(..it.start));
    let line = before.unwrap_or_default().matches('\n').count() + 1;
    format!("line {line}: {}", without_values(error.message()))
}

/// Serde quotes a string of the wrong type.
fn without_values(message: &str) -> String {
    match message.split_once(" \"").zip(message.rsplit_once('"')) {
        Some(((before, _), (_, after))) => format!("{before}{after}"),
        None => message.to_owned(),
    }
}

/// What a recipe says about one settings file.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Settings {
    pub(super) keep: Vec<String>,
    omit: Vec<String>,
    saved: Vec<String>,
    defaults: Mapping,
    pub(super) set: Mapping,
    with_key: Mapping,
    pub(super) always: bool,
}

/// What one start takes from the user's file.
#[derive(Default)]
struct Selection {
    directory: String,
    /// The values that `keep` names.
    carried: Vec<KeyPath>,
    /// The dotted names of the settings that stay outside.
    left_out: BTreeSet<String>,
}

impl Settings {
    pub(super) fn check(&self) -> Result<(), String> {
        let is_valid = |text: &&String| text.split('.').all(|it| Pattern::new(it).is_ok());
        match self
            .keep
            .iter()
            .chain(&self.omit)
            .chain(&self.saved)
            .find(|it| !is_valid(it))
        {
            Some(text) => Err(format!("`{text}` is not a valid pattern")),
            None => Ok(()),
        }
    }

    /// Replaces the agent's settings, except the `saved` ones, with the user's and the recipe's. Returns
    /// the names of the user's settings that stay outside.
    pub(super) fn apply(
        &self,
        inside: &mut Value,
        outside: &Value,
        directory: &Path,
        has_key: bool,
    ) -> BTreeSet<String> {
        let saved = Vec::from_iter(self.saved.iter().map(|it| Vec::from_iter(it.split('.'))));
        retain(inside, &saved);
        let mut selection = Selection {
            directory: directory.to_string_lossy().into_owned(),
            ..Selection::default()
        };
        let kept = self.filter(outside, &mut Vec::new(), false, &mut selection);
        for path in &selection.carried {
            if let Some(value) = kept.as_ref().and_then(|it| tree::get(it, path)) {
                tree::put(inside, path, value.clone());
            }
        }
        for (path, value) in leaves(&self.set, directory) {
            tree::put(inside, &path, value);
        }
        for (path, value) in leaves(&self.with_key, directory) {
            if has_key {
                tree::put(inside, &path, value);
            } else if tree::get(inside, &path) == Some(&value) {
                tree::remove(inside, &path);
            }
        }
        selection.left_out
    }

    pub(super) fn add_defaults(&self, inside: &mut Value, directory: &Path) {
        for (path, value) in leaves(&self.defaults, directory) {
            if tree::get(inside, &path).is_none() {
                tree::put(inside, &path, value);
            }
        }
    }

    /// What remains of the value at `path`. `is_kept` says that `keep` names a table above it.
    fn filter(
        &self,
        value: &Value,
        path: &mut KeyPath,
        is_kept: bool,
        selection: &mut Selection,
    ) -> Option<Value> {
        let matching = |patterns: &[String]| -> Vec<usize> {
            let is_match = |text: &&String| {
                let mut pairs = text.split('.').zip(&*path);
                pairs.all(|(it, key)| match it {
                    DIRECTORY => *key == selection.directory,
                    _ => matches(it, key),
                })
            };
            let lengths = patterns.iter().filter(is_match);
            lengths.map(|it| it.split('.').count()).collect()
        };
        let (keep, omit) = (matching(&self.keep), matching(&self.omit));
        // The longer pattern decides, and `keep` at the same length.
        let (is_named, is_above) = (
            keep.contains(&path.len()),
            keep.iter().any(|it| *it > path.len()),
        );
        let is_omitted = |length: &usize| *length == path.len() || !is_kept && *length < path.len();
        if !is_named && !is_above && omit.iter().any(is_omitted) {
            return None;
        }
        if is_named && !is_kept {
            selection.carried.push(path.clone());
        }
        let is_kept = is_kept || is_named;
        let remaining = match value {
            Value::Mapping(entries) if is_kept || is_above || path.is_empty() => {
                let entries = entries.iter().filter_map(|(key, child)| {
                    let name = key.as_str().filter(|it| !has_secret(it));
                    path.push(name.unwrap_or("?").to_owned());
                    let child = match name {
                        Some(_) => self.filter(child, path, is_kept, selection),
                        None => selection.leave_out(path),
                    };
                    path.pop();
                    Some((key.clone(), child?))
                });
                entries.collect::<Mapping>().into()
            }
            _ if !is_kept => return selection.leave_out(path),
            Value::Sequence(items) => (items.iter())
                .filter_map(|it| self.filter(it, path, true, selection))
                .collect(),
            Value::String(text) if is_secret(path, text) => return selection.leave_out(path),
            Value::Tagged(_) => return selection.leave_out(path),
            other => other.clone(),
        };
        Some(remaining)
    }
}

impl Selection {
    fn leave_out(&mut self, path: &[String]) -> Option<Value> {
        self.left_out.insert(path.join("."));
        None
    }
}

pub(super) fn matches(pattern: &str, name: &str) -> bool {
    match pattern.contains('*') {
        true => Pattern::new(pattern).is_ok_and(|it| it.matches(name)),
        false => pattern == name,
    }
}

/// Removes what no pattern names.
fn retain(tree: &mut Value, patterns: &[Vec<&str>]) {
    if patterns.iter().any(Vec::is_empty) {
        return;
    }
    let mut entries = std::mem::take(tree)
        .as_mapping()
        .cloned()
        .unwrap_or_default();
    entries.retain(|key, child| {
        let patterns = patterns.iter().filter_map(|it| it.split_first());
        let below = patterns.filter(|it| key.as_str().is_some_and(|key| matches(it.0, key)));
        let below = Vec::from_iter(below.map(|it| it.1.to_vec()));
        retain(child, &below);
        !below.is_empty()
    });
    *tree = entries.into();
}

fn leaves(table: &Mapping, directory: &Path) -> Vec<(KeyPath, Value)> {
    let mut leaves = tree::leaves(&table.clone().into());
    for key in leaves.iter_mut().flat_map(|it| &mut it.0) {
        *key = key.replace(DIRECTORY, &directory.to_string_lossy());
    }
    leaves
}

/// Whether a text looks like a secret, or stands under the name of one.
pub(super) fn is_secret(names: &[String], text: &str) -> bool {
    let is_secret_name = |name: &String| {
        let name = name.to_ascii_lowercase();
        SECRET_NAMES.iter().any(|it| name.ends_with(it))
    };
    has_secret(text) || text.len() >= MIN_SECRET_BYTES && names.iter().any(is_secret_name)
}

fn has_secret(text: &str) -> bool {
    let mut words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_.+".contains(it));
    // Compiling the pattern takes time, and names and short values need none.
    let is_command = text.contains([' ', '=', '/']);
    words.any(|it| is_key("", it))
        || is_command && SECRET.as_ref().is_none_or(|it| it.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn derived(recipe: &str, outside: &str) -> (String, Vec<String>) {
        let settings: Settings = toml::from_str(recipe).unwrap();
        let mut inside = Format::Json
            .read(r#"{"own": {"a": 1, "b": 2}, "noHooks": true}"#)
            .unwrap();
        let outside = Format::Json.read(outside).unwrap();
        let left_out = settings.apply(&mut inside, &outside, Path::new("/a.b"), true);
        (
            serde_json::to_string(&inside).unwrap(),
            Vec::from_iter(left_out),
        )
    }

    #[test]
    fn an_invalid_file_is_refused_without_its_values() {
        let deep = "[".repeat(100_000);
        for (format, text) in [
            (Format::Json, &*deep),
            (Format::Yaml, "a: !!int hunter2"),
            (Format::Toml, "a = hunter2"),
        ] {
            assert!(!format.read(text).unwrap_err().contains("hunter2"));
        }
    }

    #[test]
    fn only_named_settings_come_along_and_keep_their_order() {
        let (text, left_out) = derived(
            "keep = ['rules', 'env.DISABLE_*']\nomit = ['schema', 'rules.old']\nsaved = ['own.a']\nwith-key.p.'{directory}' = 1",
            r#"{rules: {z: "allow", old: 1, "*.key": "deny"}, // a comment
                env: {DISABLE_X: "1", OTHER: "2"}, schema: "x", servers: {a: {}}}"#,
        );
        assert_eq!(
            text,
            r#"{"own":{"a":1},"rules":{"z":"allow","*.key":"deny"},"env":{"DISABLE_X":"1"},"p":{"/a.b":1}}"#
        );
        assert_eq!(left_out, ["env.OTHER", "servers"]);
    }

    #[test]
    fn a_secret_is_left_out_wherever_it_is() {
        for setting in [
            r#""Bash(curl -H 'Authorization: Bearer hunter2hunter2' x)""#,
            r#""Bash(GH_TOKEN=ghp_hunter2hunter2hunter2 gh pr list)""#,
            r#""tool --api-key hunter2hunter2hunter2""#,
            r#""Bash(PGPASSWORD=hunter2x psql)""#,
            r#""AWS_SECRET_ACCESS_KEY=wJal/hunter2 aws s3 ls""#,
            r#""curl -u admin:hunter2x https://example.com""#,
            r#""curl https://hooks.slack.com/services/T0/B0/hunter2""#,
            r#""psql postgres://app:hunter2@db/app""#,
            r#"{"apiKey": "hunter2hunter2"}"#,
            r#"{"headers": {"X-Team": "hunter2hunter2"}}"#,
            r#"{"curl -u sk-hunter2hunter2hunter2": "allow"}"#,
        ] {
            let outside = format!(r#"{{"a": ["Read(./secrets/**)", {setting}]}}"#);
            let (text, left_out) = derived("keep = ['a']", &outside);
            assert!(text.contains("Read(./secrets/**)"), "{text}");
            assert!(!format!("{text}{left_out:?}").contains("hunter2"), "{text}");
            assert_eq!(left_out.len(), 1, "{setting}");
        }
    }

    #[test]
    fn an_ordinary_deny_rule_is_no_secret() {
        for rule in [
            "Read(~/.ssh/**)",
            "Read(./config/secret/production-credentials.yml)",
            "Bash(gh auth token:*)",
            "Read(./token/prod-2024.json)",
            "Bash(API_KEY=* deploy:*)",
            "Bash(docker run -u 1000:1000 *)",
            "Bash(kubectl get secret production-database-credentials)",
            "WebFetch(https://example.com:8443/@user)",
        ] {
            assert!(!has_secret(rule), "{rule}");
        }
    }
}
