//! Reads the files next to the applied path. `[complete]` covers a whole directory, so applying
//! only some of its files would remove what the others define.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, de::IgnoredAny};

use crate::files::{DesiredState, MAX_FILE};

/// How deep the search goes, and how many entries of one sibling it visits: the applied file may be
/// in a home directory.
const MAX_DEPTH: usize = 4;
const MAX_ENTRIES: usize = 10_000;

/// An object's kind and name. For an agent, the name is the path of its SPIFFE ID.
type Name = (&'static str, String);

/// The object names in a TOML file. Values are ignored, because the file may be invalid or
/// unrelated.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Names {
    agent: BTreeMap<String, IgnoredAny>,
    grant_set: BTreeMap<String, IgnoredAny>,
    service: BTreeMap<String, IgnoredAny>,
    audience: BTreeMap<String, IgnoredAny>,
    gateway: BTreeMap<String, IgnoredAny>,
    connection: BTreeMap<String, IgnoredAny>,
}

fn name(kind: &'static str, name: &str) -> Name {
    let path = name
        .strip_prefix("spiffe://")
        .and_then(|it| it.split_once('/'));
    let short = path.map_or(name, |(_, path)| path);
    (kind, short.trim_start_matches('/').to_owned())
}

/// Maps the objects that are defined next to the applied path to the files that define them.
pub struct Siblings(BTreeMap<Name, PathBuf>);

impl Siblings {
    /// Reads the siblings of `path`. A sibling that redefines an object of `desired` is skipped,
    /// because it must be a copy or describe another cluster.
    pub fn of(path: &Path, desired: &DesiredState) -> Self {
        let agents = desired.agents.keys().map(|it| name("agent", it));
        let sets = desired.grant_sets.keys().map(|it| name("grant set", it));
        let services = desired.services.keys().map(|it| name("service", it));
        let mut applied: BTreeSet<Name> = agents.chain(sets).chain(services).collect();
        applied.extend(desired.gateways.keys().map(|it| name("gateway", it)));
        applied.extend(desired.audiences.keys().map(|it| name("audience", it)));
        applied.extend(desired.connections.keys().map(|it| name("connection", it)));
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mut all = BTreeMap::new();
        for sibling in path.parent().into_iter().flat_map(children) {
            let (mut defined, mut budget) = (BTreeMap::new(), MAX_ENTRIES);
            if sibling != path {
                collect(&sibling, MAX_DEPTH, &mut budget, &mut defined);
            }
            if !defined.keys().any(|name| applied.contains(name)) {
                all.extend(defined);
            }
        }
        Self(all)
    }

    /// The sibling file that defines this object, if any.
    pub fn defining(&self, kind: &'static str, id: &str) -> Option<&Path> {
        self.0.get(&name(kind, id)).map(PathBuf::as_path)
    }
}

/// The entries of a directory that are not hidden.
fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    visible.map(|entry| entry.path())
}

fn collect(path: &Path, depth: usize, budget: &mut usize, defined: &mut BTreeMap<Name, PathBuf>) {
    *budget = budget.saturating_sub(1);
    if path.is_dir() {
        for child in children(path) {
            if depth == 0 || *budget == 0 {
                return;
            }
            collect(&child, depth - 1, budget, defined);
        }
    } else if path.is_file()
        && path
            .extension()
            .is_some_and(|it| it.eq_ignore_ascii_case("toml"))
    {
        let text = chancery_files::read(path, MAX_FILE).unwrap_or_default();
        let names: Names = toml::from_str(&text).unwrap_or_default();
        for (kind, names) in [
            ("agent", names.agent),
            ("grant set", names.grant_set),
            ("service", names.service),
            ("audience", names.audience),
            ("gateway", names.gateway),
            ("connection", names.connection),
        ] {
            defined.extend(names.keys().map(|it| (name(kind, it), path.to_owned())));
        }
    }
}
