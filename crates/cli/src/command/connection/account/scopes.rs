//! Lists of OAuth scopes.

use chancery_admin::Failure;
use chancery_client::api;

pub(super) const OFFLINE: &str = "offline_access";

/// Slack and GitHub separate scopes with commas.
fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split([' ', ',']).filter(|it| !it.is_empty())
}

pub(super) fn contains(list: &str, scope: &str) -> bool {
    split(list).any(|it| it == scope)
}

pub(super) fn union(list: &str, more: &[String]) -> String {
    let mut list = list.to_owned();
    for scope in more.iter().flat_map(|it| it.split_whitespace()) {
        if !contains(&list, scope) {
            list = format!("{list} {scope}");
        }
    }
    list.trim_start().to_owned()
}

/// The connection with these scopes besides its own.
pub fn with_scopes(
    spec: &api::ConnectionSpec,
    more: &[String],
) -> Result<api::ConnectionSpec, Failure> {
    let mut spec = spec.clone();
    if let Some(provider) = spec.provider.as_mut().filter(|_| !more.is_empty()) {
        let settings = &mut provider.settings;
        let own = settings.iter().position(|it| it.name == "scope");
        let own = own.map(|at| settings.remove(at).value).unwrap_or_default();
        settings.push(api::ProviderSetting {
            name: "scope".to_owned(),
            value: union(&own, more),
        });
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        chancery_connection::provider::Settings::parse(provider).map_err(Failure::usage)?;
    }
    Ok(spec)
}

/// The requested scopes that a token response does not list. An empty list means all (RFC 6749 §5.1).
pub(super) fn not_granted<'a>(requested: &'a str, granted: &str) -> Vec<&'a str> {
    // Providers omit or rename these, and Entra ID drops a scope's resource.
    const UNLISTED: [&str; 5] = [OFFLINE, "openid", "email", "profile", ".default"];
    let name = |scope: &str| {
        let last = scope.trim_end_matches('/').rsplit('/').next();
        last.unwrap_or(scope).to_ascii_lowercase()
    };
    let granted = Vec::from_iter(split(granted).map(name));
    let is_missing = |name: String| !UNLISTED.contains(&&*name) && !granted.contains(&name);
    split(requested)
        .filter(|it| !granted.is_empty() && is_missing(name(it)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scope_that_the_user_declined_is_reported() {
        let requested = "openid https://graph.example/Mail.Read files:write offline_access";
        assert_eq!(not_granted(requested, "mail.read,other"), ["files:write"]);
        assert!(not_granted(requested, "").is_empty());
    }
}
