//! The repositories and permissions that a rule on operations needs of an installation token.

use chancery_credential::{Alternative, ArgumentValues, ToolCalls};

/// Each operation with the permissions that it reads, and those that it writes. A pull request is
/// also an issue. `public.read` is missing because it uses no token.
const PERMISSIONS: [(&str, &str, &str); 32] = [
    ("accounts.read", "members issue_fields issue_types", ""),
    ("metadata.read", "issues", ""),
    ("contents.read", "contents checks statuses", ""),
    ("contents.write", "", "contents workflows"),
    ("push.prepare", "", "contents workflows"),
    ("lfs.upload", "", "contents"),
    ("branches.delete", "", "contents"),
    ("tags.write", "", "contents workflows"),
    ("tags.delete", "", "contents"),
    ("refs.write", "", "contents workflows"),
    ("releases.write", "", "contents workflows"),
    ("issues.read", "issues pull_requests", ""),
    ("issues.create", "contents", "issues"),
    ("issues.comment", "", "issues pull_requests"),
    ("issues.update", "", "issues pull_requests"),
    ("copilot.assign", "", "issues"),
    ("comments.edit", "", "issues pull_requests"),
    ("labels.write", "", "issues pull_requests"),
    (
        "pulls.read",
        "pull_requests contents checks statuses actions",
        "",
    ),
    ("pulls.create", "contents", "pull_requests"),
    ("forks.propose", "contents", "pull_requests"),
    ("pulls.update", "", "pull_requests"),
    ("pulls.review", "", "pull_requests"),
    ("pulls.approve", "", "pull_requests"),
    ("pulls.merge", "", "pull_requests contents workflows"),
    ("checks.write", "", "checks statuses"),
    ("actions.read", "actions", ""),
    ("actions.run", "", "actions"),
    ("admin.repository", "", "administration"),
    ("admin.create", "contents", "administration"),
    ("admin.access", "", "administration repository_hooks"),
    ("admin.protection", "", "administration"),
];

/// The built-in operations for which no token is requested.
const WITHOUT_TOKEN: [&str; 3] = ["public.read", "identity.read", "admin.runners"];

/// The level of a permission that the rule needs, if the connection has it at the level `most`. An
/// operation from the connection's own routes may need any permission.
pub(super) fn level<'a>(rule: &ToolCalls, permission: &str, most: &'a str) -> Option<&'a str> {
    let named = || PERMISSIONS.iter().filter(|it| rule.names_operation(it.0));
    let has = |names: &str| names.split(' ').any(|it| it == permission);
    if named().next().is_none() {
        return (!WITHOUT_TOKEN.iter().any(|it| rule.names_operation(it))).then_some(most);
    }
    match named().any(|it| has(it.2)) {
        true => Some(most),
        false => (permission == "metadata" || named().any(|it| has(it.1))).then_some("read"),
    }
}

/// The names of the account's repositories that the rule allows, or `None` if they cannot be listed.
pub(super) fn repositories(rule: &ToolCalls, account: &str) -> Option<Vec<String>> {
    let limit = rule.arguments.iter().find(|it| it.name == "repo")?;
    let (prefix, mut names) = (format!("{account}/"), Vec::new());
    if let ArgumentValues::OneOf(values) = &limit.values {
        for value in values {
            let (Alternative::Literal(text) | Alternative::Pattern(text)) =
                Alternative::decode(value)
            else {
                continue;
            };
            match text.split_once('*') {
                None => names.extend(text.strip_prefix(&prefix).map(str::to_owned)),
                Some((start, _)) => {
                    let is_pattern = matches!(Alternative::decode(value), Alternative::Pattern(_));
                    if is_pattern && (start.starts_with(&prefix) || prefix.starts_with(start)) {
                        return None;
                    }
                }
            }
        }
    }
    Some(names)
}
