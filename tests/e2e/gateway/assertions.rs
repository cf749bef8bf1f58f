//! Assertions for providers, through the SDK. No gateway process runs here.

use chancery_client::{Client, Error, Identity, v1};
use chancery_connection::SealingKey;
use chancery_tests::{
    chancery::succeed,
    cluster::{Cluster, ISSUER},
    jwks,
    service::Service,
    until::until,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};
use serde_json::Value;

use super::registry::{GITHUB, agent, assert_refused, client_of, gateway, sealed, spec};

const AWS: &str = "connection:aws";
const RESERVED: &str = "urn:chancery:gateway:aws";

fn without_secret(name: &str) -> v1::PutConnectionRequest {
    let provider = v1::Provider {
        kind: "aws".to_owned(),
        settings: vec![v1::ProviderSetting {
            name: "region".to_owned(),
            value: "us-east-1".to_owned(),
        }],
    };
    v1::PutConnectionRequest {
        spec: Some(v1::ConnectionSpec {
            provider: Some(provider),
            ..spec(name)
        }),
        ..Default::default()
    }
}

async fn mint(client: &Client, audience: &str, svid: bool) -> Result<String, Error> {
    let request = v1::MintRequest {
        audience: audience.to_owned(),
        svid,
        ..Default::default()
    };
    client.mint(request).await.map(|minted| minted.token)
}

async fn trade(client: &Client, token: &str) -> Result<String, Error> {
    let request = v1::MintAssertionRequest {
        token: token.to_owned(),
    };
    client
        .mint_assertion(request)
        .await
        .map(|response| response.assertion)
}

/// The claims, verified as a provider does: with a JWT library and the JWKS.
async fn verified(cluster: &Cluster, assertion: &str) -> Value {
    let (_, body) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
    let keys: JwkSet = serde_json::from_str(&body).unwrap();
    let header = jsonwebtoken::decode_header(assertion).unwrap();
    assert_eq!(header.typ.as_deref(), Some("JWT"));
    let key = DecodingKey::from_jwk(keys.find(&header.kid.unwrap()).unwrap()).unwrap();
    let mut validation = Validation::new(Algorithm::ES256);
    validation.set_audience(&[RESERVED]);
    validation.set_issuer(&[ISSUER]);
    let decoded = jsonwebtoken::decode::<Value>(assertion, &key, &validation);
    decoded.unwrap().claims
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_gateway_gets_an_assertion_and_only_for_a_valid_token() {
    let cluster = Cluster::of(1).await;
    let (admin, edge) = (cluster.operator(), Identity::generate().unwrap());
    admin.put_gateway(gateway(&edge)).await.unwrap();
    let edge = client_of(&cluster, 0, &edge);
    let wild = agent(&cluster, "wild", "*").await.at(&cluster, &[0]);
    let older = mint(&wild, AWS, false).await.unwrap();
    let create = without_secret("aws");
    admin.put_connection(create.clone()).await.unwrap();
    let with_secret = sealed(&SealingKey::generate().unwrap(), spec("github"));
    admin.put_connection(with_secret).await.unwrap();
    let mut watch = super::registry::Watch::open(&edge).await.unwrap();
    let watched = watch.next().await;
    assert_eq!(watched.connections[0].spec, create.spec);
    assert_eq!(watched.connections[0].secret, None);

    let triage = agent(&cluster, "triage", AWS).await;
    let (triage_id, triage) = (triage.id.clone(), triage.at(&cluster, &[0]));
    let token = mint(&triage, AWS, false).await.unwrap();
    let first = async || trade(&edge, &token).await.ok();
    let assertion = until("the node had a key for ES256", first).await;
    let claims = verified(&cluster, &assertion).await;
    assert_eq!(claims["sub"], triage_id);
    assert_eq!(claims["aud"], RESERVED);
    assert_eq!(claims["exp"], claims["iat"].as_u64().unwrap() + 300);
    assert_eq!(claims.get("cnf"), None);
    let second = trade(&edge, &token).await.unwrap();
    assert_ne!(verified(&cluster, &second).await["jti"], claims["jti"]);

    let service = Service::register(&cluster, "ledger").await;
    let service = service.at(&cluster, &[0]);
    assert_refused(trade(&service, &token).await, "NOT_A_GATEWAY");
    for other in [&admin, &triage] {
        assert_refused(trade(other, &token).await, "METHOD_NOT_PERMITTED");
    }
    for svid in [false, true] {
        assert_refused(mint(&wild, RESERVED, svid).await, "NOT_GRANTED");
    }

    let coder = agent(&cluster, "coder", GITHUB).await.at(&cluster, &[0]);
    let for_secret = mint(&coder, GITHUB, false).await.unwrap();
    for unfit in [&older, &for_secret, &assertion] {
        assert_refused(trade(&edge, unfit).await, "ASSERTION_NOT_ALLOWED");
    }

    let suspend = [
        "suspend",
        "agent",
        &triage_id,
        "--reason=a test",
        "--profile=profile",
    ];
    succeed(&cluster.path(), &suspend);
    assert_refused(trade(&edge, &token).await, "SUBJECT_TOKEN_NOT_IN_FORCE");
}
