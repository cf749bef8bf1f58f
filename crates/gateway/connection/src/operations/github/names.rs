//! Validates the names of repositories and refs, so that a server reads them as the rules do.

use super::{Operation, Unclassified, invalid};

/// Checks that a repository's name has the form `OWNER/NAME`.
pub(super) fn check_repository(repo: &str) -> Result<(), Unclassified> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_name = |name: &str| (1..=100).contains(&name.len()) && name.bytes().all(is_allowed);
    match repo.split_once('/') {
        Some((owner, name)) if is_name(owner) && is_name(name) => Ok(()),
        _ => Err(invalid(
            "a repository must be named as OWNER/NAME, with only letters, digits, `-`, `_` and `.`",
        )),
    }
}

/// Refuses what git would read as a revision, a refspec or a relative path.
fn check_ref(name: &str) -> Result<(), Unclassified> {
    let is_valid = name.len() <= 1024
        && !name.contains(|it: char| it.is_control() || " ~^:?*[\\".contains(it))
        && !name.contains("..")
        && !name.contains("@{")
        && !name
            .split('/')
            .any(|it| it.is_empty() || it.starts_with('.'));
    match is_valid {
        true => Ok(()),
        false => Err(invalid(
            "the name of a branch or tag is invalid: see `git help check-ref-format`",
        )),
    }
}

/// The branch that an API parameter names. GitHub accepts both `main` and `refs/heads/main`.
pub(super) fn branch(name: &str) -> Result<&str, Unclassified> {
    let name = name.strip_prefix("refs/heads/").unwrap_or(name);
    check_ref(name)?;
    match name.starts_with("refs/") || name.starts_with("heads/") || name == "HEAD" {
        true => Err(invalid("the branch is ambiguous: send its plain name")),
        false => Ok(name),
    }
}

/// The operation that changes the ref with this full name. It has no `repo` yet.
pub(super) fn ref_change(name: &str, is_deletion: bool) -> Result<Operation, Unclassified> {
    check_ref(name)?;
    let parts = name.strip_prefix("refs/").and_then(|it| it.split_once('/'));
    let (operation, argument, value) = match (parts, is_deletion) {
        (Some(("heads", branch)), false) => ("contents.write", "branch", branch),
        (Some(("heads", branch)), true) => ("branches.delete", "branch", branch),
        (Some(("tags", tag)), false) => ("tags.write", "tag", tag),
        (Some(("tags", tag)), true) => ("tags.delete", "tag", tag),
        (Some(_), _) => ("refs.write", "ref", name),
        (None, _) => {
            return Err(invalid(
                "a ref needs its full name, such as refs/heads/main",
            ));
        }
    };
    Ok(Operation::new(operation).with(argument, value))
}

/// The operation of a review with this `event`. Servers spell approval differently, so every
/// unknown event counts as one.
pub(super) fn review(event: Option<&serde_json::Value>) -> Operation {
    let event = event.filter(|it| !it.is_null()).map(|it| it.as_str());
    Operation::new(match event {
        None | Some(Some("COMMENT" | "REQUEST_CHANGES" | "PENDING")) => "pulls.review",
        Some(_) => "pulls.approve",
    })
}
