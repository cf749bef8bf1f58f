//! Derives a settings file of the agent's home from the user's file, without its secrets.

use std::{collections::BTreeSet, path::Path};

use chancery_proxy::is_key;
use glob::Pattern;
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
        let read = match self {
            _ if text.trim().is_empty() => Ok(Value::Null),
            Self::Json => json5::from_str(text).map_err(|it| it.to_string()),
            Self::Toml => toml::from_str(text).map_err(|it| toml_problem(text, &it)),
            Self::Yaml => yaml_serde::from_str(text).map_err(|it| it.to_string()),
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
    format!("line {line}: {}", error.message())
}

/// What a recipe says about one settings file.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Settings {
    pub(super) keep: Vec<String>,
    omit: Vec<String>,
    defaults: Mapping,
    pub(super) set: Mapping,
    with_key: Mapping,
    pub(super) always: bool,
}

/// What one start takes from the user's file.
#[derive(Default)]
pub(super) struct Selection {
    directory: String,
    /// The values that the next start removes again.
    pub(super) carried: Vec<KeyPath>,
    /// The dotted names of the settings that stay outside.
    pub(super) left_out: BTreeSet<String>,
}

impl Settings {
    pub(super) fn check(&self) -> Result<(), String> {
        let is_valid = |text: &&String| text.split('.').all(|it| Pattern::new(it).is_ok());
        match self.keep.iter().chain(&self.omit).find(|it| !is_valid(it)) {
            Some(text) => Err(format!("`{text}` is not a valid pattern")),
            None => Ok(()),
        }
    }

    /// Adds the user's settings and the recipe's to the agent's own.
    pub(super) fn apply(
        &self,
        inside: &mut Value,
        outside: &Value,
        directory: &Path,
        has_key: bool,
    ) -> Selection {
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
        let tables = [&self.set]
            .into_iter()
            .chain(has_key.then_some(&self.with_key));
        for (path, value) in tables.flat_map(|it| leaves(it, directory)) {
            tree::put(inside, &path, value);
            selection.carried.push(path);
        }
        selection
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

/// Finds a provider's key, `NAME=KEY`, a credential of HTTP, or a password in a URL.
fn has_secret(text: &str) -> bool {
    let is_token = |it: char| it.is_ascii_alphanumeric() || "-_.+".contains(it);
    let words = Vec::from_iter(text.split(|it| !is_token(it)).filter(|it| !it.is_empty()));
    let has_key = words.iter().any(|it| is_key("", it));
    let has_pair = words.array_windows().any(|[name, value]| {
        let is_scheme = ["bearer", "basic", "token"].contains(&&*name.to_ascii_lowercase());
        let is_random =
            value.len() >= MIN_SECRET_BYTES && value.contains(|it: char| it.is_ascii_digit());
        let variable = format!("_{}", name.to_ascii_uppercase().replace('-', "_"));
        is_random && (is_scheme || is_key(&variable, value))
    });
    let mut authorities = text
        .split("://")
        .skip(1)
        .filter_map(|it| it.split(['/', ' ']).next());
    has_key
        || has_pair
        || authorities.any(|it| it.split_once('@').is_some_and(|it| it.0.contains(':')))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn derived(recipe: &str, outside: &str) -> (String, Vec<String>) {
        let settings: Settings = toml::from_str(recipe).unwrap();
        let mut inside = Format::Json.read(r#"{"own": 1}"#).unwrap();
        let outside = Format::Json.read(outside).unwrap();
        let selection = settings.apply(&mut inside, &outside, Path::new("/a.b"), true);
        let text = serde_json::to_string(&inside).unwrap();
        for path in &selection.carried {
            tree::remove(&mut inside, path);
        }
        assert_eq!(serde_json::to_string(&inside).unwrap(), r#"{"own":1}"#);
        (text, Vec::from_iter(selection.left_out))
    }

    #[test]
    fn only_named_settings_come_along_and_keep_their_order() {
        let (text, left_out) = derived(
            "keep = ['rules', 'env.DISABLE_*']\nomit = ['schema', 'rules.old']\nwith-key.p.'{directory}' = 1",
            r#"{rules: {z: "allow", old: 1, "*.key": "deny"}, // a comment
                env: {DISABLE_X: "1", OTHER: "2"}, schema: "x", servers: {a: {}}}"#,
        );
        assert_eq!(
            text,
            r#"{"own":1,"rules":{"z":"allow","*.key":"deny"},"env":{"DISABLE_X":"1"},"p":{"/a.b":1}}"#
        );
        assert_eq!(left_out, ["env.OTHER", "servers"]);
    }

    #[test]
    fn a_secret_is_left_out_wherever_it_is() {
        for setting in [
            r#""Bash(curl -H 'Authorization: Bearer hunter2hunter2' x)""#,
            r#""Bash(GH_TOKEN=ghp_hunter2hunter2hunter2 gh pr list)""#,
            r#""tool --api-key hunter2hunter2hunter2""#,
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
            "Bash(kubectl get secret production-database-credentials)",
            "WebFetch(https://example.com:8443/@user)",
        ] {
            assert!(!has_secret(rule), "{rule}");
        }
    }
}
