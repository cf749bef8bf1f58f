//! Edits a document of settings. YAML's model holds JSON and TOML too, and keeps the order of keys,
//! on which opencode's permission rules depend.

use std::path::Path;

use yaml_serde::{Mapping, Value};

/// The keys that lead to a value.
pub(super) type KeyPath = Vec<String>;

pub(super) fn get(tree: &Value, path: impl IntoIterator<Item: AsRef<str>>) -> Option<&Value> {
    (path.into_iter()).try_fold(tree, |it, key| it.get(key.as_ref()))
}

/// Sets a value, and replaces whatever is in its way.
pub(super) fn put(tree: &mut Value, path: &[String], value: Value) {
    match (path.split_first(), tree) {
        (None, tree) => *tree = value,
        (Some((key, rest)), Value::Mapping(entries)) => {
            let child = entries.entry(key.as_str().into()).or_insert(Value::Null);
            put(child, rest, value);
        }
        (Some(_), other) => {
            *other = Mapping::new().into();
            put(other, path, value);
        }
    }
}

/// Removes a value, and the tables that this leaves empty.
pub(super) fn remove(tree: &mut Value, path: &[String]) {
    let (Some((key, rest)), Value::Mapping(entries)) = (path.split_first(), tree) else {
        return;
    };
    let is_gone = entries.get_mut(key).is_some_and(|child| {
        remove(child, rest);
        rest.is_empty() || child.as_mapping().is_some_and(Mapping::is_empty)
    });
    if is_gone {
        entries.shift_remove(key);
    }
}

/// The values that are not tables, and the empty tables.
pub(super) fn leaves(tree: &Value) -> Vec<(KeyPath, Value)> {
    let mut found = Vec::new();
    for (key, child) in tree.as_mapping().into_iter().flatten() {
        let mut below = leaves(child);
        if below.is_empty() {
            below.push((Vec::new(), child.clone()));
        }
        for (mut path, value) in below {
            path.insert(0, key.as_str().unwrap_or_default().to_owned());
            found.push((path, value));
        }
    }
    found
}

/// Renames each key in `tree` that is a path under `from` to the same relative path under `to`.
pub(super) fn move_keys(tree: &mut Value, from: &Path, to: &Path) {
    let Some(entries) = tree
        .as_mapping_mut()
        .filter(|_| from != to && from.is_absolute())
    else {
        return;
    };
    for (key, mut child) in std::mem::take(entries) {
        move_keys(&mut child, from, to);
        let below = key
            .as_str()
            .and_then(|it| Path::new(it).strip_prefix(from).ok());
        let moved = below.and_then(|relative| to.join(relative).to_str().map(Value::from));
        entries.insert(moved.unwrap_or(key), child);
    }
}
