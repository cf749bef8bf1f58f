//! Classifies GraphQL requests by their fields.

mod document;
mod fields;
mod links;
mod mutation;

use serde_json::{Map, Value};

pub(in crate::operations) use self::fields::Allowlist;
use self::{
    document::{Document, Field},
    fields::Reads,
};
use super::{Api, Classified, Operation, Request, Unclassified, invalid, names, search};

const MAX_OPERATIONS: usize = 500;

pub(super) fn classify(api: &Api, request: &Request<'_>) -> Classified {
    if request.method != "POST" || !request.query.is_empty() {
        return Err(invalid(
            "a GraphQL request must be a POST without URL parameters",
        ));
    }
    if request.media_type()? != "application/json" {
        return Err(invalid("the content type must be `application/json`"));
    }
    let mut document = Document::parse(request.json()?, request.body.len())?;
    let mut operations = Vec::new();
    for root in &mut document.roots {
        operations.extend(match document.is_mutation && root.name != "__typename" {
            true => mutation::classify(api, root)?,
            false => classify_query(api, root).or_else(|why| with_links(api, root, why))?,
        });
        check_count(operations.len())?;
    }
    Ok(operations)
}

/// The names and inputs of a request's mutations.
pub(super) fn mutations(body: Value, size: usize) -> Result<Vec<(String, Value)>, Unclassified> {
    let document = Document::parse(body, size)?;
    let roots = document
        .roots
        .into_iter()
        .filter(|it| document.is_mutation && it.name != "__typename");
    Ok(roots
        .map(|mut it| (it.name, it.arguments.remove("input").unwrap_or_default()))
        .collect())
}

/// Classifies a query that is not confined, for the reason `why`, if only linked issues cause that.
fn with_links(api: &Api, root: &mut Field, why: Unclassified) -> Classified {
    let links = links::take(root);
    if links.is_empty() {
        return Err(why);
    }
    Ok([classify_query(api, root)?, links].concat())
}

fn classify_query(api: &Api, root: &Field) -> Classified {
    let arguments = &root.arguments;
    let identity = || Ok(vec![Operation::new("identity.read")]);
    let repositories = match root.name.as_str() {
        "__typename" | "__type" | "__schema" | "rateLimit" => return identity(),
        "viewer" => {
            return match fields::first_outside(api, root, &fields::is_of_viewer) {
                None => identity(),
                Some(_) => fields::classify_added_query(api, root),
            };
        }
        "search" if text(arguments, "type")?.starts_with("ISSUE") => {
            let query = text(arguments, "query")?;
            return Ok(reads(api, root)?
                .into_iter()
                .flat_map(|it| search::classify(it, query))
                .collect());
        }
        "repository" => {
            let (owner, name) = (text(arguments, "owner")?, text(arguments, "name")?);
            vec![Repository::named(format!("{owner}/{name}"))?]
        }
        "node" => vec![Repository::Of(node_id(arguments.get("id"))?)],
        "nodes" => {
            let ids = list(arguments, "ids")?.iter();
            ids.map(|it| node_id(Some(it)).map(Repository::Of))
                .collect::<Result<_, _>>()?
        }
        _ => return fields::classify_added_query(api, root),
    };
    let operations: Vec<_> = reads(api, root)?.into_iter().map(Operation::new).collect();
    Ok(in_each(&repositories, &operations))
}

/// The operations that a query's root field needs. There is at least one.
fn reads<'a>(api: &'a Api, root: &Field) -> Result<Reads<'a>, Unclassified> {
    let mut reads = Reads::new();
    if root.name != "repository" {
        fields::add_result_reads(api, root, &mut reads);
        if reads.is_empty() {
            reads.insert("issues.read");
        }
    }
    fields::check_confined(api, root, &mut reads)?;
    // Every other read implies this one.
    reads.remove("metadata.read");
    if reads.is_empty() {
        reads.insert("metadata.read");
    }
    Ok(reads)
}

/// How a request identifies a repository.
enum Repository<'a> {
    Named(String),
    /// The repository of the object with this ID. The gateway looks it up.
    Of(&'a str),
}

impl Repository<'_> {
    fn named(repo: String) -> Result<Self, Unclassified> {
        names::check_repository(&repo)?;
        Ok(Self::Named(repo))
    }
}

fn in_each(repositories: &[Repository<'_>], operations: &[Operation]) -> Vec<Operation> {
    let mut all = Vec::new();
    for repository in repositories {
        all.extend(operations.iter().cloned().map(|it| match repository {
            Repository::Named(repo) => it.with("repo", repo.as_str()),
            Repository::Of(id) => it.with_lookup("repo", *id),
        }));
    }
    all
}

fn node_id(value: Option<&Value>) -> Result<&str, Unclassified> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_+/=".contains(&byte);
    (value.and_then(Value::as_str))
        .filter(|it| (1..=512).contains(&it.len()) && it.bytes().all(is_allowed))
        .ok_or_else(|| invalid("a GraphQL node ID is missing or malformed"))
}

fn text<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a str, Unclassified> {
    (object.get(name).and_then(Value::as_str)).ok_or_else(|| {
        invalid(format!(
            "the GraphQL argument `{name}` must be a plain string"
        ))
    })
}

fn list<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a [Value], Unclassified> {
    match object.get(name) {
        Some(Value::Array(list)) if !list.is_empty() => {
            check_count(list.len()).map(|()| list.as_slice())
        }
        _ => Err(invalid(format!(
            "the GraphQL argument `{name}` must be a list that is not empty"
        ))),
    }
}

fn check_count(operations: usize) -> Result<(), Unclassified> {
    match operations <= MAX_OPERATIONS {
        true => Ok(()),
        false => Err(invalid(format!(
            "a GraphQL request may need at most {MAX_OPERATIONS} operations: split it"
        ))),
    }
}
