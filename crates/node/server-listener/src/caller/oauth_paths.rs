//! Finds the OAuth endpoints below the path of the issuer URL.

use http::{Request, Uri};

use super::route::{
    CALLS_PATH, ENDED_PATH, INTROSPECTION_PATH, JWKS_PATH, LEASE_PATH, METADATA_PATH, OPENID_PATH,
    REVOCATION_PATH, Route, STATUS_LIST_PATH, SUSPENSIONS_PATH, THROTTLE_PATH, TOKEN_PATH,
    VERIFY_PATH, route_of,
};

/// Finds an OAuth route whose path has the issuer URL's path as a prefix or suffix. Clients look
/// for metadata in both ways (RFC 8414 §3.1, OpenID Connect Discovery §4).
pub(crate) fn route_below(path: &str) -> Option<&'static Route> {
    if status_list_in(path).is_some() {
        return route_of(STATUS_LIST_PATH);
    }
    let is_inserted = |known: &&&str| {
        let rest = path.strip_prefix(**known);
        rest.is_some_and(|rest| rest.starts_with('/'))
    };
    let inserted = [METADATA_PATH, OPENID_PATH];
    let appended = [
        METADATA_PATH,
        OPENID_PATH,
        JWKS_PATH,
        TOKEN_PATH,
        INTROSPECTION_PATH,
        REVOCATION_PATH,
        SUSPENSIONS_PATH,
        VERIFY_PATH,
        ENDED_PATH,
        CALLS_PATH,
        THROTTLE_PATH,
        LEASE_PATH,
    ];
    let found = inserted.iter().find(is_inserted);
    route_of(found.or_else(|| appended.iter().find(|known| path.ends_with(**known)))?)
}

/// The name of the status list that a path leads to.
fn status_list_in(path: &str) -> Option<&str> {
    let (before, list) = path.rsplit_once('/')?;
    let (known, _) = STATUS_LIST_PATH.rsplit_once('/')?;
    before.ends_with(known).then_some(list)
}

/// Rewrites the request's path to its route's path, without the issuer URL's path.
pub(crate) fn rooted<B>(route: &'static Route, mut request: Request<B>) -> Request<B> {
    let path = request.uri().path();
    if path == route.path {
        return request;
    }
    let path = match status_list_in(path) {
        // The route's path has a placeholder for the list's name.
        Some(list) => STATUS_LIST_PATH.replace("{list}", list),
        None => route.path.to_owned(),
    };
    let query = request.uri().query();
    let query = query.map_or_else(String::new, |query| format!("?{query}"));
    *request.uri_mut() = Uri::try_from(path + &query).unwrap_or_default();
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_found_below_the_path_of_the_issuer() {
        for (path, found) in [
            (
                "/.well-known/oauth-authorization-server/eu/prod",
                Some(METADATA_PATH),
            ),
            ("/eu/.well-known/openid-configuration", Some(OPENID_PATH)),
            ("/eu/oauth/token", Some(TOKEN_PATH)),
            ("/eu/.well-known/jwks.json", Some(JWKS_PATH)),
            ("/.well-known/oauth-authorization-serverless", None),
            ("/oauth/status/17-3", Some(STATUS_LIST_PATH)),
            ("/eu/oauth/status/17-3", Some(STATUS_LIST_PATH)),
            ("/oauth/status", None),
            ("/eu/metrics", None),
        ] {
            assert_eq!(route_below(path).map(|route| route.path), found, "{path}");
        }
    }

    #[test]
    fn rewriting_a_path_keeps_the_status_list_name_and_the_query() {
        for (asked, found) in [
            ("/eu/oauth/status/17-3?time=1", "/oauth/status/17-3?time=1"),
            ("/oauth/status/17-3", "/oauth/status/17-3"),
            ("/eu/oauth/token?scope=read", "/oauth/token?scope=read"),
        ] {
            let request = Request::get(asked).body(()).unwrap();
            let route = route_below(request.uri().path()).unwrap();
            assert_eq!(rooted(route, request).uri(), found);
        }
    }
}
