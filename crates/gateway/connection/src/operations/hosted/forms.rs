//! The table in `forms.toml`.

use std::{borrow::Cow, collections::BTreeMap, sync::LazyLock};

use serde::{Deserialize, Deserializer};

/// `None` if the table is invalid, in which case no request can be read.
pub(super) static FORMS: LazyLock<Option<Forms>> =
    LazyLock::new(|| toml::from_str(include_str!("forms.toml")).ok());

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(in crate::operations) struct Forms {
    pub(super) opaque: Names,
    pub(super) output_types: Names,
    pub(super) result_types: Names,
    url_endings: Names,
    pub(super) url_or_data: Names,
    pub(super) pages: Names,
    #[serde(deserialize_with = "folded_keys")]
    pub(super) tool_lists: BTreeMap<String, String>,
    tools: BTreeMap<Tool, Names>,
    pub(super) fields: Fields,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    pub(super) within: Names,
    pub(super) search: Names,
    pub(super) other: Names,
}

/// What a tool makes the provider do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::operations) enum Tool {
    Harmless,
    Search,
    Code,
    Fetch,
    Mcp,
    Model,
}

/// [Folded](fold) names, each with the key that must contain it, if any.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<String>")]
pub(super) struct Names(Vec<(Option<String>, String)>);

impl From<Vec<String>> for Names {
    fn from(names: Vec<String>) -> Self {
        let entry = |name: &String| match name.split_once('.') {
            Some((parent, name)) => (Some(fold(parent)), fold(name)),
            None => (None, fold(name)),
        };
        Self(names.iter().map(entry).collect())
    }
}

impl Names {
    pub(super) fn contains(&self, name: &str) -> bool {
        self.contains_in("", name)
    }

    pub(super) fn contains_in(&self, parent: &str, name: &str) -> bool {
        // For speed, compare the short names byte by byte. `==` would make a `memcmp` call for
        // every known name of the same length.
        let is_same = |known: &str| known.len() == name.len() && known.bytes().eq(name.bytes());
        (self.0.iter()).any(|it| is_same(&it.1) && it.0.as_ref().is_none_or(|it| it == parent))
    }
}

impl Forms {
    /// The built-in table with a route file's tool types. A known type keeps its meaning.
    pub(in crate::operations) fn with_tools(
        tools: BTreeMap<Tool, Vec<String>>,
        warnings: &mut Vec<String>,
    ) -> Option<Self> {
        let mut forms = FORMS.clone()?;
        for (tool, names) in tools {
            for name in names {
                let kind = without_version(&fold(&name)).to_owned();
                if kind.is_empty() || forms.tool(&kind).is_some() {
                    let name = name.escape_default();
                    warnings.push(format!("the tool type `{name}` is already known or has no letter, so its entry has no effect"));
                } else {
                    forms.tools.entry(tool).or_default().0.push((None, kind));
                }
            }
        }
        Some(forms)
    }

    /// Whether the `form` of a `provider.other` is the type of a tool that the table lacks.
    pub(super) fn is_unknown_tool(&self, form: &str) -> bool {
        let name = fold(form);
        !matches!(&*name, "ambiguoustype" | "container" | "many" | "prompt")
            && !self.fields.other.contains(&name)
            && self.tool(&name).is_none()
    }

    pub(super) fn is_url_key(&self, key: &str) -> bool {
        // For speed, compare the suffixes byte by byte. `ends_with` would make a `memcmp` call for
        // every suffix.
        let is_ending = |ending: &str| {
            ending
                .bytes()
                .rev()
                .eq(key.bytes().rev().take(ending.len()))
        };
        self.url_endings.0.iter().any(|it| is_ending(&it.1))
    }

    /// The tool with this folded type, whatever its version.
    pub(super) fn tool(&self, kind: &str) -> Option<Tool> {
        let kind = without_version(kind);
        let mut tools = self.tools.iter();
        tools.find_map(|(tool, names)| names.contains(kind).then_some(*tool))
    }
}

fn without_version(kind: &str) -> &str {
    kind.trim_end_matches(|it: char| it.is_ascii_digit())
}

/// A name's letters and digits in lower case. Servers variously ignore case and punctuation.
pub(super) fn fold(name: &str) -> String {
    let letter = |it: char| match it.is_ascii() {
        true => Some(it.to_ascii_lowercase()),
        false => it.to_uppercase().flat_map(char::to_lowercase).next(),
    };
    (name
        .chars()
        .filter(|it| it.is_alphanumeric())
        .filter_map(letter))
    .collect()
}

/// Normalizes a JSON key like [`fold`], but without allocating if the key has only lower-case
/// letters. That case is common: every chat message has keys such as `role` and `content`.
pub(super) fn fold_key(key: &str) -> Cow<'_, str> {
    match key.bytes().all(|it| it.is_ascii_lowercase()) {
        true => Cow::Borrowed(key),
        false => Cow::Owned(fold(key)),
    }
}

fn folded_keys<'de, D: Deserializer<'de>>(table: D) -> Result<BTreeMap<String, String>, D::Error> {
    let table = BTreeMap::<String, String>::deserialize(table)?;
    Ok(table
        .into_iter()
        .map(|(key, it)| (fold(&key), it))
        .collect())
}
