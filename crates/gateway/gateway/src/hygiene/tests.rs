use super::*;

/// Parses lines of `name: value`.
pub(crate) fn headers(lines: &str) -> HeaderMap {
    let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    headers
}

fn reason(header: &str, query: &str) -> Option<String> {
    let own = CredentialNames {
        headers: vec!["x-own".to_owned()],
        parameters: vec![parameter_name("app_id")],
    };
    let headers = headers(&format!("authorization: Bearer token\n{header}"));
    check_request(&headers, Some(query), &own)
        .err()
        .map(|it| it.reason)
}

#[test]
fn other_credentials_are_refused_in_every_spelling() {
    for header in [
        "authorization: Bearer other",
        "proxy-authorization: Basic eDp5",
        "X-Api-Key: other",
        "x_api_key: other",
        "api-key: other",
        "cookie: session=1",
        "x.own: other",
        "sec-websocket-protocol: realtime, openai-insecure-api-key.other",
    ] {
        assert_eq!(
            reason(header, "").unwrap(),
            "FOREIGN_CREDENTIAL",
            "{header}"
        );
    }
    for query in [
        "access_token=x",
        "a=1&%61ccess%5ftoken=x",
        "a=1;app_id=x",
        "APP.ID=x",
        "app+id=x",
        "app_id[]=x",
        "[app_id]=x",
        "%2561pp_id=x",
        "%u0061pp_id=x",
        "app_id%00x=x",
        "app_id%3Dx",
    ] {
        assert_eq!(reason("", query).unwrap(), "FOREIGN_CREDENTIAL", "{query}");
    }
}

#[test]
fn method_host_and_path_overrides_are_refused() {
    for (header, query) in [
        ("x-http-method-override: DELETE", ""),
        ("x_original_url: /admin", ""),
        ("x-forwarded-host: other.example", ""),
        ("", "_method=DELETE"),
        ("", "%5Fmethod=DELETE"),
        ("", ".method=DELETE"),
        ("", "$httpMethod=DELETE"),
    ] {
        assert_eq!(
            reason(header, query).unwrap(),
            "OVERRIDE_NOT_ALLOWED",
            "{header}{query}"
        );
    }
}

#[test]
fn ordinary_requests_pass() {
    let header = "idempotency-key: 1\ntransfer-encoding: chunked\nsec-websocket-protocol: chat";
    assert_eq!(
        reason(header, "method=list&token=next&key=a&q=access_token&&=1"),
        None
    );
}

#[test]
fn methods_that_echo_or_tunnel_are_refused() {
    let is_allowed = |method: &str| check_method(&method.parse().unwrap()).is_ok();
    assert!(["GET", "PROPFIND"].into_iter().all(is_allowed));
    assert!(
        !["TRACE", "trace", "TRACK", "CONNECT", "WEBSOCKET"]
            .into_iter()
            .any(is_allowed)
    );
}

#[test]
fn only_end_to_end_headers_are_forwarded() {
    let mut request = headers(
        "authorization: Bearer token\nhost: other\nconnection: close, X-Hop\nx-hop: 1\n\
         chancery-token: t\ntransfer_encoding: chunked\nrequest-range: bytes=0-3\naccept-encoding: gzip\n\
         x-forwarded-for: 1\nsec-websocket-extensions: permessage-deflate\naccept: a\naccept: b",
    );
    clean_request(&mut request);
    assert_eq!(
        request,
        headers("accept: a\naccept: b\naccept-encoding: identity")
    );

    let mut response = headers(
        "set-cookie: a=1\nchancery-reason: REVOKED\ntransfer-encoding: chunked\n\
         content-length: 3\nlocation: https://other.example/",
    );
    clean_response(&mut response);
    assert_eq!(response, headers("location: https://other.example/"));
}

#[test]
fn a_compressed_response_is_refused() {
    assert!(check_response(&headers("content-encoding: Identity")).is_ok());
    assert!(check_response(&headers("content-encoding: UTF-8")).is_ok());
    for lines in [
        "content-encoding: gzip",
        "content-encoding: identity\ncontent-encoding: br",
        "transfer-encoding: gzip, chunked",
    ] {
        assert!(check_response(&headers(lines)).is_err(), "{lines}");
    }
}
