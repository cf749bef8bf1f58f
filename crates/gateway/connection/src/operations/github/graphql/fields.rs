//! The allowlist of GraphQL fields that stay in one repository. A route file can add to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use serde::Deserialize;

use super::{document::Field, mutation};
use crate::operations::{
    Api, Operation, Unclassified,
    additions::how_to_add,
    github::{Classified, invalid},
};

/// An invalid file allows nothing, and fails the tests.
static ALLOWED: LazyLock<Allowlist> =
    LazyLock::new(|| toml::from_str(include_str!("fields.toml")).unwrap_or_default());

/// The root fields that `classify_query` confines by itself.
const ROOTS: &str = "__schema __type __typename node nodes rateLimit repository";

/// The names of the operations that a selection needs.
pub(super) type Reads<'a> = BTreeSet<&'a str>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub(in crate::operations) struct Allowlist {
    structure: Names,
    scalars: Names,
    pub(super) input_ids: Names,
    pub(super) input_values: Names,
    mutations: BTreeMap<String, Names>,
    reads: BTreeMap<String, Names>,
    summaries: Vec<Summary>,
    queries: Vec<Query>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Summary {
    fields: Names,
    allow: Names,
}

/// Root fields that belong to no repository, with the fields that can be selected below them.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    operation: String,
    fields: Names,
    allow: Names,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Names(BTreeSet<String>);

impl TryFrom<String> for Names {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.split_whitespace().find(|it| !is_name(it)) {
            Some(other) => Err(format!(
                "`{}` is not a GraphQL name: write names without their types, separated by spaces",
                other.escape_default()
            )),
            None => Ok(Self(text.split_whitespace().map(str::to_owned).collect())),
        }
    }
}

impl Names {
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

fn is_name(text: &str) -> bool {
    (1..=128).contains(&text.len())
        && text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'_')
}

impl Allowlist {
    pub(in crate::operations) fn operations(&self) -> impl Iterator<Item = &String> {
        let of_queries = self.queries.iter().map(|it| &it.operation);
        self.mutations
            .keys()
            .chain(self.reads.keys())
            .chain(of_queries)
    }

    /// Adds a route file's names to the built-in ones. A name that has a meaning keeps it.
    pub(in crate::operations) fn with_built_in(self, warnings: &mut Vec<String>) -> Self {
        let mut all = ALLOWED.clone();
        let mut new = |mut names: Names, is_known: &dyn Fn(&str) -> bool| {
            for name in names.0.iter().filter(|it| is_known(it)) {
                warnings.push(format!(
                    "the GraphQL name `{name}` is already known, so its entry has no effect"
                ));
            }
            names.0.retain(|it| !is_known(it));
            names
        };
        for Summary { fields, allow } in self.summaries {
            let fields = new(fields, &|it| all.is_confined(it));
            let allow = new(allow, &|it| {
                fields.0.iter().all(|field| all.summary_allows(field, it))
            });
            all.summaries.push(Summary { fields, allow });
        }
        for (operation, names) in self.reads {
            let names = new(names, &|it| all.is_confined(it) || all.has_summary(it));
            all.reads.entry(operation).or_default().0.extend(names.0);
        }
        let is_field = |all: &Self, name: &str| {
            all.scalars.has(name) || all.is_confined(name) || all.has_summary(name)
        };
        let names = new(self.scalars, &|it| is_field(&all, it));
        all.scalars.0.extend(names.0);
        let names = new(self.structure, &|it| is_field(&all, it));
        all.structure.0.extend(names.0);
        let names = new(self.input_ids, &|it| {
            all.input_ids.has(it) || all.input_values.has(it)
        });
        all.input_ids.0.extend(names.0);
        let names = new(self.input_values, &|it| {
            all.input_ids.has(it) || all.input_values.has(it)
        });
        all.input_values.0.extend(names.0);
        let lists = |text: &str, name: &str| text.split_whitespace().any(|it| it == name);
        for (operation, names) in self.mutations {
            let names = new(names, &|it| {
                lists(mutation::BY_INPUT, it) || operation_of(&all.mutations, it).is_some()
            });
            all.mutations
                .entry(operation)
                .or_default()
                .0
                .extend(names.0);
        }
        for query in self.queries {
            let fields = new(query.fields, &|it| lists(ROOTS, it));
            all.queries.push(Query { fields, ..query });
        }
        all
    }

    fn is_confined(&self, field: &str) -> bool {
        self.structure.has(field) || operation_of(&self.reads, field).is_some()
    }

    fn has_summary(&self, field: &str) -> bool {
        self.summaries.iter().any(|it| it.fields.has(field))
    }

    fn summary_allows(&self, field: &str, below: &str) -> bool {
        (self.summaries.iter()).any(|it| it.fields.has(field) && it.allow.has(below))
    }
}

pub(super) fn allowed(api: &Api) -> &Allowlist {
    api.added.graphql.as_ref().unwrap_or(&ALLOWED)
}

pub(super) fn mutation_operation<'a>(api: &'a Api, name: &str) -> Result<&'a str, Unclassified> {
    operation_of(&allowed(api).mutations, name).ok_or_else(|| {
        let entry = format!("graphql.mutations.'OPERATION' = '{name:.128}'");
        invalid(format!(
            "no operation covers the GraphQL mutation `{name:.64}`: {}",
            how_to_add(&api.name, &entry)
        ))
    })
}

fn operation_of<'a>(table: &'a BTreeMap<String, Names>, name: &str) -> Option<&'a str> {
    let entry = table.iter().find(|(_, names)| names.has(name));
    entry.map(|(operation, _)| operation.as_str())
}

pub(super) fn is_of_viewer(field: &str) -> bool {
    matches!(field, "id" | "databaseId" | "login" | "name")
}

/// Classifies a root field that is not confined to a repository. An entry of `queries` must allow it.
pub(super) fn classify_added_query(api: &Api, root: &Field) -> Classified {
    let name = root.name.as_str();
    let is_built_in = |field: &str| name == "viewer" && is_of_viewer(field);
    let mut outside = first_outside(api, root, &is_built_in);
    let mut is_known = name == "viewer";
    // A route file's entries come first, so that they keep their operations.
    let queries = allowed(api).queries.iter().rev();
    for query in queries.filter(|it| it.fields.has(name)) {
        is_known = true;
        outside = first_outside(api, root, &|it| is_built_in(it) || query.allow.has(it));
        if outside.is_none() {
            let why = "the query is not confined to a repository";
            return Ok(vec![
                Operation::new(&query.operation).with_unknown("repo", why),
            ]);
        }
    }
    let (parent, field, allow) = match outside {
        Some((parent, field)) if is_known => (parent, field, field),
        _ => ("query", name, "FIELDS"),
    };
    let entry = format!(
        "graphql.queries = [{{ operation = 'OPERATION', fields = '{name:.128}', allow = '{allow:.128}' }}]"
    );
    Err(unconfined(api, parent, field, &entry))
}

/// Checks the selection of a field whose value is in the repository, and collects what it reads.
pub(super) fn check_confined<'a>(
    api: &'a Api,
    parent: &Field,
    reads: &mut Reads<'a>,
) -> Result<(), Unclassified> {
    let allowed = allowed(api);
    for field in &parent.children {
        let name = field.name.as_str();
        if allowed.structure.has(name) || field.children.is_empty() && allowed.scalars.has(name) {
            check_confined(api, field, reads)?;
        } else if let Some(operation) = operation_of(&allowed.reads, name) {
            reads.insert(operation);
            check_confined(api, field, reads)?;
        } else if allowed.has_summary(name) {
            check_summaries(api, field)?;
        } else {
            let entry = match field.children.is_empty() {
                true => format!("graphql.scalars = '{name:.128}'"),
                false => format!("graphql.reads.'OPERATION' = '{name:.128}'"),
            };
            return Err(unconfined(api, &parent.name, name, &entry));
        }
    }
    Ok(())
}

/// A nested summary applies as well. `parent` allows both `owner` and `repository`, but
/// `owner { repository(name: …) }` would reach any repository.
fn check_summaries(api: &Api, field: &Field) -> Result<(), Unclassified> {
    let (allowed, name) = (allowed(api), field.name.as_str());
    if allowed.has_summary(name)
        && let Some((parent, other)) =
            first_outside(api, field, &|it| allowed.summary_allows(name, it))
    {
        let entry =
            format!("graphql.summaries = [{{ fields = '{name}', allow = '{other:.128}' }}]");
        return Err(unconfined(api, parent, other, &entry));
    }
    field
        .children
        .iter()
        .try_for_each(|it| check_summaries(api, it))
}

/// The first field below `parent` that is neither allowed nor for pagination, after its own parent.
pub(super) fn first_outside<'a>(
    api: &Api,
    parent: &'a Field,
    allows: &dyn Fn(&str) -> bool,
) -> Option<(&'a str, &'a str)> {
    parent.children.iter().find_map(|field| {
        match allowed(api).structure.has(&field.name) || allows(&field.name) {
            true => first_outside(api, field, allows),
            false => Some((parent.name.as_str(), field.name.as_str())),
        }
    })
}

/// Collects what is needed for the result of `node` or `search`, which may be an issue or a pull
/// request.
pub(super) fn add_result_reads(api: &Api, parent: &Field, reads: &mut Reads<'_>) {
    for field in &parent.children {
        if allowed(api).structure.has(&field.name) {
            add_result_reads(api, field, reads);
        } else if field.is_on_pull_request {
            reads.insert("pulls.read");
        } else if field.name != "issueCount" {
            reads.insert("issues.read");
        }
    }
}

/// The name of an input's member can come from a variable, and so be any text.
pub(super) fn unknown_input(api: &Api, name: &str) -> Unclassified {
    if !is_name(name) {
        return invalid("the mutation's input has a member whose name is invalid");
    }
    let key = if name.ends_with("Id") {
        "ids"
    } else {
        "values"
    };
    unconfined(
        api,
        "input",
        name,
        &format!("graphql.input-{key} = '{name}'"),
    )
}

fn unconfined(api: &Api, parent: &str, field: &str, entry: &str) -> Unclassified {
    invalid(format!(
        "the GraphQL field `{parent:.64}.{field:.64}` is not known to stay in one repository: leave it out. \
         If it is safe, {}",
        how_to_add(&api.name, entry)
    ))
}
