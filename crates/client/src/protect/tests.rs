//! Which requests reach a protected service, and how the others are answered.

use std::convert::Infallible;

use chancery_credential::Claims;
use http::{StatusCode, header::WWW_AUTHENTICATE};
use tower::{ServiceExt, service_fn};

use super::*;
use crate::verifier::{
    WhenStale,
    fixture::{AUDIENCE, BOUND, Fixture, bound_to, claims, id, token},
};

/// Calls a protected service. Returns the status, the `WWW-Authenticate` value and all headers.
async fn answered(
    fixture: &Fixture,
    scopes: &str,
    headers: &[(&'static str, &str)],
    certificate: Option<&[u8]>,
) -> (StatusCode, String, HeaderMap) {
    let protect = Protect::new(fixture.verifier.clone(), AUDIENCE.parse().unwrap());
    let protect = protect.with_scopes(scopes.parse().unwrap());
    let service = service_fn(async |request: Request<()>| {
        let accepted = request.extensions().get::<Accepted>().unwrap();
        assert_eq!(accepted.sub, claims().sub);
        Ok::<_, Infallible>(Response::new(String::from("served")))
    });
    let mut request = Request::new(());
    for (name, value) in headers {
        request.headers_mut().append(*name, value.parse().unwrap());
    }
    if let Some(certificate) = certificate {
        request
            .extensions_mut()
            .insert(ClientCertificate::of(certificate));
    }
    let response = protect.layer(service).oneshot(request).await.unwrap();
    let is_served = response.body() == "served";
    assert_eq!(
        is_served,
        response.status() == StatusCode::OK && !response.headers().contains_key("grpc-status")
    );
    assert!(is_served || response.body().is_empty(), "it says too much");
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let challenge = challenge.map_or("", |challenge| challenge.to_str().unwrap());
    (
        response.status(),
        challenge.to_owned(),
        response.headers().clone(),
    )
}

fn bearer(token: &str) -> String {
    format!("Bearer {token}")
}

#[tokio::test]
async fn http_rejections_give_a_challenge_without_revealing_the_reason() {
    let fixture = Fixture::new(WhenStale::Refuse, std::time::Duration::ZERO);
    let good = bearer(&token(&claims()));
    let revoked = Claims {
        jti: id(1, 9),
        ..claims()
    };
    let revoked = bearer(&token(&revoked));
    fixture.publish(21, &[chancery_revocation::Change::TokenRevoked(id(1, 9))]);
    let insufficient = "Bearer error=\"insufficient_scope\", scope=\"ledger:write\"";
    let refused = "Bearer error=\"invalid_token\"";
    let unreadable = "Bearer error=\"invalid_request\"";
    for (headers, scopes, status, challenge) in [
        (vec![("authorization", &*good)], "ledger:read", 200, ""),
        (vec![], "ledger:read", 401, "Bearer"),
        (
            vec![("authorization", "Basic x")],
            "ledger:read",
            401,
            "Bearer",
        ),
        (
            vec![("authorization", &*revoked)],
            "ledger:read",
            401,
            refused,
        ),
        (
            vec![("authorization", "Bearer nonsense")],
            "ledger:read",
            401,
            refused,
        ),
        (
            vec![("authorization", &*good)],
            "ledger:write",
            403,
            insufficient,
        ),
        (
            vec![("authorization", &*good), ("authorization", &*good)],
            "ledger:read",
            400,
            unreadable,
        ),
    ] {
        let (status_given, challenge_given, _) = answered(&fixture, scopes, &headers, None).await;
        assert_eq!(
            (status_given.as_u16(), &*challenge_given),
            (status, challenge),
            "{headers:?}"
        );
    }
    fixture.clock.pass(BOUND);
    let headers = [("authorization", &*good)];
    let (status_given, challenge_given, headers) =
        answered(&fixture, "ledger:read", &headers, None).await;
    assert_eq!((status_given.as_u16(), &*challenge_given), (503, ""));
    assert_eq!(headers["retry-after"], "1");
}

#[tokio::test]
async fn grpc_rejections_use_grpc_status_codes() {
    let fixture = Fixture::new(WhenStale::Refuse, std::time::Duration::ZERO);
    let good = bearer(&token(&claims()));
    let grpc = ("content-type", "application/grpc+proto");
    let status = async |headers: &[(&'static str, &str)], scopes| {
        let (status, _, headers) = answered(&fixture, scopes, headers, None).await;
        assert_eq!(status, StatusCode::OK);
        let status = headers.get("grpc-status");
        status.map_or(0, |status| status.to_str().unwrap().parse().unwrap())
    };
    assert_eq!(
        status(&[grpc, ("authorization", &good)], "ledger:read").await,
        0
    );
    assert_eq!(
        status(&[grpc, ("authorization", &good)], "ledger:write").await,
        7
    );
    assert_eq!(status(&[grpc], "ledger:read").await, 16);
    assert_eq!(
        status(&[grpc, ("authorization", "Bearer x")], "ledger:read").await,
        16
    );
    fixture.clock.pass(BOUND);
    assert_eq!(
        status(&[grpc, ("authorization", &good)], "ledger:read").await,
        14
    );
}

#[tokio::test]
async fn a_grpc_caller_learns_the_remedy_but_not_that_its_token_was_revoked() {
    let fixture = Fixture::strict();
    let aud = "https://other.example".parse().unwrap();
    fixture.publish(
        21,
        &[chancery_revocation::Change::TokenRevoked(claims().jti)],
    );
    for (claims, remedy) in [
        (
            claims(),
            "mint a new one, or ask an operator if that is refused",
        ),
        (
            chancery_credential::Claims { aud, ..claims() },
            "mint one for this service's audience",
        ),
    ] {
        let token = bearer(&token(&claims));
        let headers = [
            ("content-type", "application/grpc"),
            ("authorization", &token),
        ];
        let (.., headers) = answered(&fixture, "ledger:read", &headers, None).await;
        let status = tonic::Status::from_header_map(&headers).unwrap();
        assert_eq!(
            status.message(),
            format!("the token is not accepted: {remedy}")
        );
    }
}

#[tokio::test]
async fn a_bound_token_needs_the_certificate_of_the_connection() {
    let fixture = Fixture::strict();
    let bound = bearer(&token(&bound_to(b"mine")));
    let headers = [("authorization", &*bound)];
    for (certificate, expected) in [
        (Some(&b"mine"[..]), 200),
        (Some(&b"another"[..]), 401),
        (None, 401),
    ] {
        let (status_given, ..) = answered(&fixture, "ledger:read", &headers, certificate).await;
        assert_eq!(status_given.as_u16(), expected);
    }
}

#[tokio::test]
async fn a_client_without_a_token_learns_where_to_get_one() {
    let fixture = Fixture::strict();
    let protect = |url: &str| Protect::new(fixture.verifier.clone(), url.parse().unwrap());
    let service = protect("https://tools.example/mcp").with_scopes("tools:call".parse().unwrap());
    let service = service.with_metadata();
    let metadata = service.metadata();
    let inner = service_fn(async |_: Request<()>| Ok::<_, Infallible>(Response::new(())));
    let answer = service
        .layer(inner)
        .oneshot(Request::new(()))
        .await
        .unwrap();
    assert_eq!(answer.status(), StatusCode::UNAUTHORIZED);
    let url = "https://tools.example/.well-known/oauth-protected-resource/mcp";
    assert_eq!(
        answer.headers()[WWW_AUTHENTICATE],
        format!("Bearer resource_metadata=\"{url}\", scope=\"tools:call\"")
    );
    assert_eq!(metadata.url(), url);
    assert_eq!(metadata.path(), "/.well-known/oauth-protected-resource/mcp");
    let document: serde_json::Value = serde_json::from_str(&metadata.to_json().unwrap()).unwrap();
    assert_eq!(document["resource"], "https://tools.example/mcp");
    let issuer = fixture.verifier.issuer().unwrap();
    assert_eq!(
        document["authorization_servers"],
        serde_json::json!([issuer])
    );
    assert_eq!(
        document["scopes_supported"],
        serde_json::json!(["tools:call"])
    );

    let root = protect("https://tools.example/").metadata();
    assert_eq!(root.path(), "/.well-known/oauth-protected-resource");
}
