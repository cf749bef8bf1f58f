//! `chancery token tree`: shows a token's ancestors and descendants, from the issuance logs.

use std::{collections::BTreeMap, ops::ControlFlow, path::PathBuf};

use chancery_admin::{Failure, time::instant};
use chancery_credential::TokenId;
use chancery_records::{Damage, Filter, Found, RECORDS_DIRECTORY};
use clap::Args;
use serde::Serialize;

use crate::{
    command::records::{damaged, unreadable, with_inherited},
    output::{Column, Output},
};

/// Arguments of `token tree`.
#[derive(Debug, Args)]
pub struct TreeArgs {
    /// ID of the token (its `jti` claim)
    token_id: TokenId,
    /// A node's data directory or issuance log directory, or a copy of either. Give one for every
    /// node, because each node logs only the tokens that it minted
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
}

#[derive(Serialize)]
struct TokenView {
    token_id: String,
    /// The IDs of the tokens from which this one was exchanged, oldest first.
    ancestors: Vec<String>,
    /// The token's issuance record, if it is in the searched logs.
    record: Option<RecordView>,
}

#[derive(Serialize)]
struct RecordView {
    /// The agent that holds the token.
    agent: String,
    /// The subject on whose behalf the token acts.
    subject: String,
    audience: String,
    issued: Option<String>,
    expires: Option<String>,
    node: u64,
}

/// A line of the table.
#[derive(Serialize)]
struct Row<'a> {
    /// The token ID, indented by two spaces for each ancestor.
    token: String,
    #[serde(flatten)]
    view: &'a TokenView,
}

const COLUMNS: [Column; 7] = [
    ("token id", "/token"),
    ("agent", "/record/agent"),
    ("acts for", "/record/subject"),
    ("audience", "/record/audience"),
    ("issued", "/record/issued"),
    ("expires", "/record/expires"),
    ("node", "/record/node"),
];

/// The tokens of a delegation tree, keyed by path: the ancestors' IDs, then the token's own.
type Chain = BTreeMap<Vec<TokenId>, Option<Found>>;

pub fn run(args: &TreeArgs, output: Output) -> Result<(), Failure> {
    let id = args.token_id;
    let mut logs = Vec::new();
    for directory in &args.directories {
        let inside = directory.join(RECORDS_DIRECTORY);
        let directory = if inside.is_dir() { &inside } else { directory };
        logs.extend(with_inherited(directory, output)?);
    }
    let mut broken = Ok(());
    let derived = Filter {
        derived_from: Some(id),
        ..Filter::default()
    };
    let mut chain = Chain::new();
    search(&logs, &derived, &mut broken, |found| {
        chain.insert(path(&found), Some(found));
    })?;
    let Some(to_it) = (chain.keys().next())
        .and_then(|path| path.get(..=path.iter().position(|other| *other == id)?))
        .map(<[_]>::to_vec)
    else {
        output.note("the token is not in these issuance logs; each node logs only the tokens that it minted");
        return broken;
    };
    // Add the ancestors that have no record in these logs, but are named by their descendants.
    let paths: Vec<_> = chain.keys().cloned().collect();
    for path in paths {
        for end in 1..=path.len() {
            chain
                .entry(path.get(..end).unwrap_or_default().to_vec())
                .or_default();
        }
    }
    for ancestor in to_it.iter().filter(|other| **other != id) {
        let itself = Filter {
            token: Some(*ancestor),
            ..Filter::default()
        };
        search(&logs, &itself, &mut broken, |found| {
            chain.insert(path(&found), Some(found));
        })?;
    }
    let views: Vec<_> = (chain.iter())
        .map(|(path, found)| TokenView::of(path, found.as_ref()))
        .collect();
    if output.is_json() {
        output.list(&views, &[])?;
    } else {
        let rows: Vec<_> = views.iter().map(Row::of).collect();
        output.list(&rows, &COLUMNS)?;
    }
    broken
}

/// Calls `found` for each matching record in `logs`, and stores the first corruption error in
/// `broken`.
fn search(
    logs: &[PathBuf],
    filter: &Filter,
    broken: &mut Result<(), Failure>,
    mut found: impl FnMut(Found),
) -> Result<(), Failure> {
    for directory in logs {
        let mut each = |record| {
            found(record);
            ControlFlow::Continue(())
        };
        let damage: Vec<Damage> = chancery_records::find(directory, filter, &mut each)
            .map_err(|error| unreadable(directory, &error))?;
        if broken.is_ok() {
            *broken = damaged(directory, &damage);
        }
    }
    Ok(())
}

fn path(found: &Found) -> Vec<TokenId> {
    [&*found.ancestors, &[found.id]].concat()
}

impl<'a> Row<'a> {
    fn of(view: &'a TokenView) -> Self {
        let indent = "  ".repeat(view.ancestors.len());
        Self {
            token: format!("{indent}{}", view.token_id),
            view,
        }
    }
}

impl TokenView {
    fn of(path: &[TokenId], found: Option<&Found>) -> Self {
        let (id, ancestors) = path.split_last().unzip();
        let ancestors = ancestors.unwrap_or_default();
        Self {
            token_id: id.map(ToString::to_string).unwrap_or_default(),
            ancestors: ancestors.iter().map(ToString::to_string).collect(),
            record: found.map(|found| RecordView {
                agent: found.actors.first().unwrap_or(&found.subject).clone(),
                subject: found.subject.clone(),
                audience: found.audience.clone(),
                issued: instant(found.issued_at),
                expires: instant(found.expires_at),
                node: found.node.0,
            }),
        }
    }
}
