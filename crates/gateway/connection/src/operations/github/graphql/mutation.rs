//! Classifies one mutation: what it changes, in which repositories, and what its result reads.

use serde_json::{Map, Value};

use super::{
    Repository,
    document::Field,
    fields::{self, Reads},
    in_each, list, node_id, text,
};
use crate::operations::{
    Api, Operation, Unclassified,
    github::{Classified, invalid, names},
};

type Input = Map<String, Value>;

/// The mutations that `changes` classifies by their input.
pub(super) const BY_INPUT: &str = "addPullRequestReview createCommitOnBranch createPullRequest createRef \
    deleteRef mergeBranch submitPullRequestReview updateRef updateRefs";

pub(super) fn classify(api: &Api, root: &Field) -> Classified {
    let input = object(root.arguments.get("input"))?;
    let mut repositories = Vec::new();
    let mut operations = changes(api, &root.name, input, &mut repositories)?;
    let allowed = fields::allowed(api);
    for (name, value) in input {
        let is_empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        if is_empty || allowed.input_values.has(name) && name != "agentAssignment" {
            continue;
        }
        if name == "agentAssignment" {
            let target = present(object(Some(value))?, "targetRepositoryId");
            repositories.extend(
                target
                    .map(|it| node_id(Some(it)))
                    .transpose()?
                    .map(Repository::Of),
            );
            operations.push(Operation::new("copilot.assign"));
            continue;
        }
        if !allowed.input_ids.has(name) {
            return Err(fields::unknown_input(api, name));
        }
        repositories.push(Repository::Of(node_id(Some(value))?));
    }
    if repositories.is_empty() {
        return Err(invalid("the mutation's input has no ID"));
    }
    let mut reads = Reads::new();
    fields::check_confined(api, root, &mut reads)?;
    // Whoever may change an object may learn its address.
    let is_address = |name: &str| matches!(name, "id" | "number" | "oid" | "url");
    if root
        .children
        .iter()
        .any(|it| fields::first_outside(api, it, &is_address).is_some())
    {
        operations.extend(reads.into_iter().map(Operation::new));
    }
    Ok(in_each(&repositories, &operations))
}

/// The operations of a mutation, without `repo`. If the input identifies a branch, this adds the
/// branch's repository to `repositories`.
fn changes<'a>(
    api: &Api,
    mutation: &str,
    input: &'a Input,
    repositories: &mut Vec<Repository<'a>>,
) -> Classified {
    let mut on_branch = |operation: &str, id: Option<&'a Value>| {
        let id = node_id(id)?;
        repositories.push(Repository::Of(id));
        Ok::<_, Unclassified>(Operation::new(operation).with_lookup("branch", id))
    };
    let change = match mutation {
        "createRef" => names::ref_change(text(input, "name")?, is_zero(input, "oid")?)?,
        "updateRef" if !is_zero(input, "oid")? => on_branch("contents.write", input.get("refId"))?,
        "updateRef" | "deleteRef" => on_branch("branches.delete", input.get("refId"))?,
        "updateRefs" => {
            let updates = list(input, "refUpdates")?.iter().map(|update| {
                let update = object(Some(update))?;
                names::ref_change(text(update, "name")?, is_zero(update, "afterOid")?)
            });
            return updates.collect();
        }
        "createCommitOnBranch" => {
            let branch = object(input.get("branch"))?;
            match (
                present(branch, "id"),
                branch.values().filter(|it| !it.is_null()).count(),
            ) {
                (id @ Some(_), 1) => on_branch("contents.write", id)?,
                (None, 2) => {
                    let repo = text(branch, "repositoryNameWithOwner")?;
                    repositories.push(Repository::named(repo.to_owned())?);
                    commit_to(text(branch, "branchName")?)?
                }
                _ => {
                    return Err(invalid(
                        "identify the branch either by its ID, or by its repository and name",
                    ));
                }
            }
        }
        "mergeBranch" => {
            names::branch(text(input, "head")?)?;
            commit_to(text(input, "base")?)?
        }
        "createPullRequest" => create_pull(input)?,
        "addPullRequestReview" | "submitPullRequestReview" => names::review(input.get("event")),
        _ => Operation::new(fields::mutation_operation(api, mutation)?),
    };
    Ok(vec![change])
}

fn commit_to(branch: &str) -> Result<Operation, Unclassified> {
    Ok(Operation::new("contents.write").with("branch", names::branch(branch)?))
}

fn create_pull(input: &Input) -> Result<Operation, Unclassified> {
    let (head, head_repository) = (
        text(input, "headRefName")?,
        present(input, "headRepositoryId"),
    );
    if head.contains(':')
        || head_repository.is_some() && head_repository != input.get("repositoryId")
    {
        return Ok(Operation::new("forks.propose"));
    }
    Ok(Operation::new("pulls.create")
        .with("branch", names::branch(head)?)
        .with("base", names::branch(text(input, "baseRefName")?)?))
}

/// Whether an object ID is all zeros, which deletes a ref.
fn is_zero(input: &Input, name: &str) -> Result<bool, Unclassified> {
    Ok(text(input, name)?.bytes().all(|it| it == b'0'))
}

fn present<'a>(input: &'a Input, name: &str) -> Option<&'a Value> {
    input.get(name).filter(|it| !it.is_null())
}

fn object(value: Option<&Value>) -> Result<&Input, Unclassified> {
    (value.and_then(Value::as_object))
        .ok_or_else(|| invalid("a mutation's input must be an object"))
}
