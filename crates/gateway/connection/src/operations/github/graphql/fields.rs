//! The allowlist of GraphQL fields that stay in one repository.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::LazyLock,
};

use serde::Deserialize;

use super::document::Field;
use crate::operations::{Unclassified, github::invalid};

/// An invalid file allows nothing, and fails the tests.
pub(super) static ALLOWED: LazyLock<Allowlist> =
    LazyLock::new(|| toml::from_str(include_str!("fields.toml")).unwrap_or_default());

/// The names of the operations that a selection needs.
pub(super) type Reads = BTreeSet<&'static str>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Allowlist {
    structure: Names,
    scalars: Names,
    pub(super) input_ids: Names,
    pub(super) input_values: Names,
    mutations: BTreeMap<String, Names>,
    reads: BTreeMap<String, Names>,
    summaries: Vec<Summary>,
}

#[derive(Deserialize)]
struct Summary {
    fields: Names,
    allow: Names,
}

#[derive(Default, Deserialize)]
#[serde(from = "String")]
pub(super) struct Names(HashSet<String>);

impl From<String> for Names {
    fn from(text: String) -> Self {
        Self(text.split_whitespace().map(str::to_owned).collect())
    }
}

impl Names {
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

pub(super) fn mutation_operation(name: &str) -> Option<&'static str> {
    operation_of(&ALLOWED.mutations, name)
}

fn operation_of(table: &'static BTreeMap<String, Names>, name: &str) -> Option<&'static str> {
    let entry = table.iter().find(|(_, names)| names.has(name));
    entry.map(|(operation, _)| operation.as_str())
}

/// Checks the selection of a field whose value is in the repository, and collects what it reads.
pub(super) fn check_confined(parent: &Field, reads: &mut Reads) -> Result<(), Unclassified> {
    for field in &parent.children {
        let name = field.name.as_str();
        if ALLOWED.structure.has(name) || field.children.is_empty() && ALLOWED.scalars.has(name) {
            check_confined(field, reads)?;
        } else if let Some(operation) = operation_of(&ALLOWED.reads, name) {
            reads.insert(operation);
            check_confined(field, reads)?;
        } else {
            summary_of(name).ok_or_else(|| unconfined(&parent.name, name))?;
            check_summaries(field)?;
        }
    }
    Ok(())
}

fn summary_of(field: &str) -> Option<&'static Summary> {
    ALLOWED.summaries.iter().find(|it| it.fields.has(field))
}

/// A nested summary applies as well. `parent` allows both `owner` and `repository`, but
/// `owner { repository(name: …) }` would reach any repository.
fn check_summaries(field: &Field) -> Result<(), Unclassified> {
    if let Some(summary) = summary_of(&field.name) {
        check_only(field, &|it| summary.allow.has(it))?;
    }
    field.children.iter().try_for_each(check_summaries)
}

/// Checks that every field below `parent` is allowed or belongs to pagination.
pub(super) fn check_only(
    parent: &Field,
    allows: &dyn Fn(&str) -> bool,
) -> Result<(), Unclassified> {
    parent.children.iter().try_for_each(|field| {
        match ALLOWED.structure.has(&field.name) || allows(&field.name) {
            true => check_only(field, allows),
            false => Err(unconfined(&parent.name, &field.name)),
        }
    })
}

/// Collects what is needed for the result of `node` or `search`, which may be an issue or a pull
/// request.
pub(super) fn add_result_reads(parent: &Field, reads: &mut Reads) {
    for field in &parent.children {
        if ALLOWED.structure.has(&field.name) {
            add_result_reads(field, reads);
        } else if field.is_on_pull_request {
            reads.insert("pulls.read");
        } else if field.name != "issueCount" {
            reads.insert("issues.read");
        }
    }
}

pub(super) fn unconfined(parent: &str, field: &str) -> Unclassified {
    invalid(format!(
        "the GraphQL field `{parent:.64}.{field:.64}` is not known to stay in one repository: leave it out"
    ))
}
