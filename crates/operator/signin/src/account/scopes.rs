//! Lists of OAuth scopes.

use chancery_admin::{Failure, Notes};
use chancery_client::v1;
use url::Url;

pub(super) const OFFLINE: &str = "offline_access";
const OPENID_CONNECT: [&str; 4] = [OFFLINE, "openid", "email", "profile"];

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

/// Qualifies an MCP server's scopes with its resource, for a provider at which scopes select the API.
/// Otherwise the server could obtain a token for another API.
pub(super) fn confine(list: &str, resource: &str, server: &Url) -> Result<String, Failure> {
    let confined = split(list).map(|scope| match scope {
        _ if OPENID_CONNECT.contains(&scope) => Ok(scope.to_owned()),
        _ if !scope.contains('/') => Ok(format!("{}/{scope}", resource.trim_end_matches('/'))),
        _ if Url::parse(scope).is_ok_and(|it| it.origin() == server.origin()) => {
            Ok(scope.to_owned())
        }
        _ => Err(Failure::refused(format_args!(
            "`{server}` asks for the scope `{scope:.200}`, which may belong to another API"
        ))
        .next("if you trust the server with that access, give --set scope=SCOPE")),
    });
    Ok(confined.collect::<Result<Vec<_>, _>>()?.join(" "))
}

/// The connection with these scopes besides its own.
pub fn with_scopes(
    spec: &v1::ConnectionSpec,
    more: &[String],
    notes: Notes,
) -> Result<v1::ConnectionSpec, Failure> {
    let mut spec = spec.clone();
    if let Some(provider) = spec.provider.as_mut().filter(|_| !more.is_empty()) {
        let settings = &mut provider.settings;
        let own = settings.iter().position(|it| it.name == "scope");
        let own = own.map(|at| settings.remove(at).value).unwrap_or_default();
        if own.is_empty() {
            notes.note_always(
                "warning: the account had the provider's default scopes, which these replace. To keep \
                 those, name them with --add-scope too",
            );
        }
        settings.push(v1::ProviderSetting {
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
    // Entra ID drops a scope's resource.
    let name = |scope: &str| {
        let last = scope.trim_end_matches('/').rsplit('/').next();
        last.unwrap_or(scope).to_ascii_lowercase()
    };
    let granted = Vec::from_iter(split(granted).map(name));
    // Providers omit or rename those of OpenID Connect.
    let is_missing = |name: String| {
        !OPENID_CONNECT.contains(&&*name) && name != ".default" && !granted.contains(&name)
    };
    split(requested)
        .filter(|it| !granted.is_empty() && is_missing(name(it)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_gets_only_scopes_of_its_own_resource() {
        let server = Url::parse("https://a.example/mcp").unwrap();
        let confined = |list| confine(list, "https://a.example/", &server).ok();
        assert_eq!(
            confined("openid Mail.Read https://a.example/.default").unwrap(),
            "openid https://a.example/Mail.Read https://a.example/.default"
        );
        for other in [
            "https://graph.example/.default",
            "0000-0003/Mail.Read",
            "api://b/read",
        ] {
            assert_eq!(confined(other), None, "{other}");
        }
    }

    #[test]
    fn only_a_scope_that_the_user_declined_is_reported() {
        let requested = "openid https://graph.example/Mail.Read files:write offline_access";
        assert_eq!(not_granted(requested, "mail.read,other"), ["files:write"]);
        assert!(not_granted(requested, "").is_empty());
    }
}
