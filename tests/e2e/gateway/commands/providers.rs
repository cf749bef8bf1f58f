//! Connections with providers, `connection test` and `discovery publish`.

use std::fs;

use chancery_tests::{bucket::BucketServer, cluster::ISSUER, gateway::Process, until::until};
use serde_json::Value;

use super::{REFUSED, UNWELL, USAGE, deploy, expect, json, text, words};

const AWS: &str = "aws --preset aws --host api.test --set role-arn=arn:aws:iam::123456789012:role/agents \
                   --set region=us-east-1 --set token-url=https://api.test/sts";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_without_a_secret_needs_no_sealing_key_but_a_published_jwks() {
    let (d, _) = deploy(1).await;
    let home = d.cluster.path();
    fs::remove_file(home.join("profile/sealing-key.pub")).unwrap();
    let add = format!("connection add {AWS}");
    let with_secret = format!("{add} --secret-file new.secret");
    expect(&d, &with_secret, USAGE, "has no secret");
    let added = expect(&d, &add, 0, "create-open-id-connect-provider");
    assert!(added.contains("is not public"), "{added}");
    let shown = json(&d, "connection show aws");
    assert_eq!(shown["setup"]["audience"], "urn:chancery:gateway:aws");
    assert_eq!(shown["sealing_key_id"], Value::Null);
    expect(&d, "connection rotate aws", USAGE, "no secret to rotate");

    let entry = d.succeed(&words(&format!("connection seal {AWS}")));
    fs::write(home.join("aws.toml"), &entry).unwrap();
    assert_eq!(json(&d, "diff -f aws.toml"), json!([]));
    fs::write(home.join("aws.toml"), entry.replace("/agents", "/other")).unwrap();
    expect(&d, "apply -f aws.toml", 0, "role/other");
    expect(
        &d,
        "gateway reseal g1 --to g1/sealing-key.pub",
        0,
        "unchanged",
    );

    let doctor = || text(&d.run(&words("doctor --published site")));
    assert!(doctor().contains("JWKS cannot be read"));
    // A node that has just started may still be registering signing keys.
    until("the published documents were current", || async {
        let published = json(&d, "discovery publish site");
        assert_eq!(
            published["jwks_uri"],
            format!("{ISSUER}/.well-known/jwks.json")
        );
        (!doctor().contains("discovery publish")).then_some(())
    })
    .await;
    assert!(!doctor().contains("connection aws"));
    fs::write(home.join("site/.well-known/jwks.json"), r#"{"keys":[]}"#).unwrap();
    assert!(doctor().contains("JWKS is stale"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_test_fails_without_a_credential_and_a_new_token_url_needs_confirmation() {
    let (d, _) = deploy(1).await;
    let add = "connection add crm --preset oauth --host api.test --secret-file new.secret \
               --set client-id=c --set token-url=https://api.test";
    expect(&d, &format!("{add}/one"), 0, "client credentials grant");
    expect(&d, "connection test crm --agent a", REFUSED, "has a grant");
    expect(&d, "allow a 'connection:crm GET /'", 0, "");
    expect(&d, "connection test crm --agent a", UNWELL, "at gateway g1");
    assert!(d.upstream.requests().iter().any(|it| it.target == "/one"));
    assert_eq!(json(&d, "connection test api --agent a")[0]["ok"], true);

    // As if another admin had changed it.
    let record = d.cluster.path().join("profile/connections/crm.digest");
    let confirmed = fs::read(&record).unwrap();
    expect(&d, &format!("{add}/two --replace"), 0, "adds token-url=");
    fs::write(record, confirmed).unwrap();
    let rotate = "connection rotate crm --secret-file new.secret";
    expect(
        &d,
        rotate,
        REFUSED,
        "provider oauth at https://api.test/two",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jwks_published_to_a_bucket_is_updated_after_a_key_revocation() {
    let ((d, _), bucket) = (deploy(1).await, BucketServer::start("issuer").await);
    let mut watch = d.command(&words("discovery publish s3://issuer/prod --watch"));
    let _watch = Process(watch.envs(bucket.environment()).spawn().unwrap());
    let read = |name: &str| {
        let file = bucket.file("issuer", &format!("prod/.well-known/{name}"));
        serde_json::from_slice::<Value>(&fs::read(file).ok()?).ok()
    };
    let keys = || {
        read("jwks.json")?["keys"]
            .as_array()
            .cloned()
            .filter(|it| !it.is_empty())
    };
    let document = until("it was published", || async {
        read("openid-configuration")
    })
    .await;
    assert_eq!(document["issuer"], ISSUER);
    let first = until("a key was published", || async { keys() }).await;

    d.succeed(&words("epoch revoke --node 1 --reason theft"));
    until("the revoked keys were withdrawn", || async {
        let keys = read("jwks.json")?["keys"].as_array()?.clone();
        keys.iter().all(|it| !first.contains(it)).then_some(())
    })
    .await;
}
