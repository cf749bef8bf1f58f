//! Derives a settings file of the agent's home from the user's file, without its secrets.

use std::{collections::BTreeSet, path::Path};

use glob::Pattern;
use serde::{Deserialize, de::IgnoredAny};
use yaml_serde::{Mapping, Value};

use super::{
    secrets::redacted,
    tree::{self, KeyPath},
};

/// Stands for the project's directory in a key.
const DIRECTORY: &str = "{directory}";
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

/// The working directory and its repository's root. Programs look for a project's settings under either.
fn project_directories(directory: &Path) -> [&Path; 2] {
    let root = directory.ancestors().find(|it| it.join(".git").exists());
    [directory, root.unwrap_or(directory)]
}

/// What a recipe says about one settings file.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Settings {
    /// The path of another settings file in the recipe, whose lists (`keep`, `omit` and so on) also
    /// apply to this file.
    pub(super) like: String,
    pub(super) keep: Vec<String>,
    omit: Vec<String>,
    commands: Vec<String>,
    /// Users' recipes may have this key, which has no effect.
    pub(super) in_project: Option<IgnoredAny>,
    files: Vec<String>,
    /// The settings tables that configure MCP servers. They are never copied into the sandbox, even
    /// if a user's recipe overrides `omit`.
    servers: Vec<String>,
    saved: Vec<String>,
    defaults: Mapping,
    pub(super) set: Mapping,
    with_key: Mapping,
    pub(super) always: bool,
}

/// What one start takes from the user's file.
pub(super) struct Selection<'a> {
    directories: [String; 2],
    /// The setting values that name files which are not visible in the sandbox. They are left out,
    /// because the program might fail to start with them.
    unavailable: &'a BTreeSet<&'a str>,
    /// The values that `keep` names.
    carried: Vec<KeyPath>,
    /// The settings that are not copied into the sandbox, by their dotted names, and the secrets
    /// that were removed.
    pub(super) left_out: BTreeSet<String>,
    /// The kept values that are command lines (`commands`), and those that name files (`files`).
    pub(super) commands: Vec<String>,
    pub(super) files: Vec<String>,
}

impl Settings {
    pub(super) fn check(&self) -> Result<(), String> {
        let is_valid = |text: &&String| text.split('.').all(|it| Pattern::new(it).is_ok());
        let lists = [
            &self.keep,
            &self.omit,
            &self.saved,
            &self.commands,
            &self.files,
            &self.servers,
        ];
        match lists.into_iter().flatten().find(|it| !is_valid(it)) {
            Some(text) => Err(format!("`{text}` is not a valid pattern")),
            None => Ok(()),
        }
    }

    /// These settings, with the lists of `other` added.
    pub(super) fn with(&self, other: Option<&Self>) -> Self {
        let mut both = self.clone();
        if let Some(other) = other.cloned() {
            both.keep.extend(other.keep);
            both.omit.extend(other.omit);
            both.saved.extend(other.saved);
            both.commands.extend(other.commands);
            both.files.extend(other.files);
            both.servers.extend(other.servers);
        }
        both
    }

    /// Filters the user's settings, `outside`. Returns the part that is copied into the sandbox, if
    /// any, and a `Selection` that lists what was kept and left out.
    pub(super) fn select<'a>(
        &self,
        outside: &Value,
        directory: &Path,
        unavailable: &'a BTreeSet<&'a str>,
    ) -> (Option<Value>, Selection<'a>) {
        let mut selection = Selection {
            directories: project_directories(directory).map(|it| it.to_string_lossy().into_owned()),
            unavailable,
            carried: Vec::new(),
            left_out: BTreeSet::new(),
            commands: Vec::new(),
            files: Vec::new(),
        };
        let kept = self.filter(outside, &mut Vec::new(), false, &mut selection);
        (kept, selection)
    }

    /// Rebuilds the settings file in the sandbox (`inside`) from the user's settings (`outside`)
    /// and the values that the recipe sets. Existing values in `inside` are discarded, unless they
    /// match the recipe's `saved` list.
    pub(super) fn apply(
        &self,
        inside: &mut Value,
        outside: &Value,
        (directory, unavailable): (&Path, &BTreeSet<&str>),
        has_key: bool,
    ) {
        let saved = Vec::from_iter(self.saved.iter().map(|it| Vec::from_iter(it.split('.'))));
        retain(inside, &saved);
        let (kept, selection) = self.select(outside, directory, unavailable);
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
        selection: &mut Selection<'_>,
    ) -> Option<Value> {
        let matching = |patterns: &[String]| -> Vec<usize> {
            let is_match = |text: &&String| {
                let mut pairs = text.split('.').zip(&*path);
                pairs.all(|(it, key)| match it {
                    DIRECTORY => selection.directories.contains(key),
                    _ => matches(it, key),
                })
            };
            let lengths = patterns.iter().filter(is_match);
            lengths.map(|it| it.split('.').count()).collect()
        };
        let (keep, mut omit) = (matching(&self.keep), matching(&self.omit));
        omit.extend(matching(&self.servers));
        let is_in = |patterns: &[String]| matching(patterns).contains(&path.len());
        let (is_command, is_file) = (is_in(&self.commands), is_in(&self.files));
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
                    let name = key.as_str().unwrap_or("?");
                    let without_secret = redacted(&[], name);
                    path.push(without_secret.clone().unwrap_or_else(|| name.to_owned()));
                    let child = match key.is_string() {
                        true => self.filter(child, path, is_kept, selection),
                        false => selection.leave_out(path),
                    };
                    path.pop();
                    if without_secret.is_some() && child.is_some() {
                        selection.note_secret(path);
                    }
                    Some((
                        without_secret.map_or_else(|| key.clone(), Value::from),
                        child?,
                    ))
                });
                entries.collect::<Mapping>().into()
            }
            _ if !is_kept => return selection.leave_out(path),
            Value::Sequence(items) => (items.iter())
                .filter_map(|it| self.filter(it, path, true, selection))
                .collect(),
            Value::String(text) if is_file && selection.unavailable.contains(text.as_str()) => {
                return None;
            }
            Value::String(text) => {
                selection.commands.extend(is_command.then(|| text.clone()));
                selection.files.extend(is_file.then(|| text.clone()));
                // Replace a secret with a placeholder instead of removing the value, because a
                // program may reject the whole file if a value is missing.
                let without_secret = redacted(path, text).inspect(|_| selection.note_secret(path));
                without_secret.unwrap_or_else(|| text.clone()).into()
            }
            Value::Tagged(_) => return selection.leave_out(path),
            other => other.clone(),
        };
        Some(remaining)
    }
}

impl Selection<'_> {
    fn note_secret(&mut self, path: &[String]) {
        self.left_out
            .insert(format!("a secret in {}", path.join(".")));
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    fn derived(recipe: &str, outside: &str) -> (String, Vec<String>) {
        let settings: Settings = toml::from_str(recipe).unwrap();
        let mut inside = Format::Json
            .read(r#"{"own": {"a": 1, "b": 2}, "noHooks": true}"#)
            .unwrap();
        let outside = Format::Json.read(outside).unwrap();
        let (directory, unavailable) = (Path::new("/a.b"), BTreeSet::new());
        settings.apply(&mut inside, &outside, (directory, &unavailable), true);
        let left_out = settings
            .select(&outside, directory, &unavailable)
            .1
            .left_out;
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
    fn a_secret_in_a_setting_is_replaced_by_a_placeholder_and_the_structure_is_kept() {
        for setting in [
            r#"{"command":"PGPASSWORD=@ psql"}"#,
            r#"{"apiKey":"@"}"#,
            r#"{"headers":{"X-Team":"@"}}"#,
            r#"{"curl --token @ x":"allow"}"#,
        ] {
            let outside = format!(r#"{{"a":["Read(./secrets/**)",{setting}]}}"#);
            let (text, left_out) = derived("keep = ['a']", &outside.replace('@', "hunter2hunter2"));
            assert_eq!(text.replace("removed-by-chancery", "@"), outside);
            assert_eq!(left_out.len(), 1, "{setting}");
            assert!(!left_out[0].contains("hunter2"));
        }
    }
}
