use std::{fs, io::Write, os::unix::fs::OpenOptionsExt};

use chancery_credential::{ClusterId, ConsistencyToken};
use tempfile::TempDir;

use super::*;
use crate::credential::Credential;

fn store(directory: &TempDir, key: &SealingKey) {
    let path = directory.path().join(format!("{}.key", key.public().id()));
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .unwrap();
    file.write_all(key.to_secret_text().as_bytes()).unwrap();
}

pub(crate) fn start() -> (Connections, SealingKey, TempDir) {
    let (directory, key) = (TempDir::new().unwrap(), SealingKey::generate().unwrap());
    store(&directory, &key);
    let telemetry = Arc::new(Telemetry::new().unwrap());
    let connections = Connections::new(directory.path().to_owned(), telemetry);
    (connections.unwrap(), key, directory)
}

pub(crate) fn message(
    revision: u64,
    key: &SealingKey,
    host: &str,
    secret: &str,
) -> v1::WatchConnectionsResponse {
    let spec = v1::ConnectionSpec {
        name: "api".to_owned(),
        upstreams: vec![v1::Upstream {
            host: host.to_owned(),
            port: 443,
            credential: Some(v1::upstream::Credential::QueryParameter("key".to_owned())),
        }],
        ..v1::ConnectionSpec::default()
    };
    let state = ConsistencyToken {
        lineage: ClusterId::default(),
        revision: Revision(revision),
    };
    v1::WatchConnectionsResponse {
        consistency_token: state.to_string(),
        trust_domain: "test".to_owned(),
        connections: vec![v1::Connection {
            secret: Some(key.public().seal("test", &spec, secret.as_bytes()).unwrap()),
            spec: Some(spec),
            changed_revision: revision,
            ..v1::Connection::default()
        }],
        ..v1::WatchConnectionsResponse::default()
    }
}

fn attached(connections: &Connections) -> Option<String> {
    let secret = connections.get("api")?.secret.clone()?;
    match secret.upstreams[0].credentials.first()? {
        Credential::Query(pair) => Some(format!("?{}", **pair)),
        Credential::Header(..) => None,
    }
}

#[tokio::test]
async fn a_lagging_node_cannot_bring_back_an_old_secret() {
    let (connections, key, _directory) = start();
    connections.update(message(5, &key, "a.test", "new")).await;
    connections.update(message(4, &key, "a.test", "old")).await;
    assert_eq!(attached(&connections).unwrap(), "?key=new");
}

#[tokio::test]
async fn the_previous_secret_is_used_until_the_new_key_arrives() {
    let (connections, key, directory) = start();
    let next_key = SealingKey::generate().unwrap();
    connections.update(message(1, &key, "a.test", "one")).await;
    connections
        .update(message(2, &next_key, "a.test", "two"))
        .await;
    assert_eq!(attached(&connections).unwrap(), "?key=one");
    assert_eq!(connections.status().unusable_revisions, [2]);
    assert!(!connections.has_no_usable_secret());

    store(&directory, &next_key);
    connections.retry_unusable().await;
    assert_eq!(attached(&connections).unwrap(), "?key=two");
    assert!(connections.status().unusable_revisions.is_empty());
}

#[tokio::test]
async fn the_previous_secret_is_not_used_for_a_changed_connection() {
    let (connections, key, _directory) = start();
    connections.update(message(1, &key, "a.test", "one")).await;
    let mut moved = message(2, &key, "b.test", "unused");
    moved.connections[0].secret = connections
        .sources
        .lock()
        .await
        .latest
        .clone()
        .unwrap()
        .connections[0]
        .secret
        .clone();
    connections.update(moved).await;
    assert_eq!(attached(&connections), None);
    assert!(connections.has_no_usable_secret());
}

#[tokio::test]
async fn the_secret_before_a_rotation_is_scrubbed_too_even_after_a_reseal() {
    let (connections, key, _directory) = start();
    for (revision, secret) in (1..).zip(["first", "second", "third", "third"]) {
        (connections.update(message(revision, &key, "a.test", secret))).await;
    }
    let secret = connections.get("api").unwrap().secret.clone().unwrap();
    let scrubbed = secret.scrubber.whole("first second third".into());
    assert_eq!(scrubbed, "first ****** *****");
}

#[tokio::test]
async fn a_secret_sealed_to_an_unknown_key_reloads_the_sealing_keys() {
    let (connections, _, directory) = start();
    let key = SealingKey::generate().unwrap();
    store(&directory, &key);
    connections.update(message(1, &key, "a.test", "one")).await;
    assert_eq!(attached(&connections).unwrap(), "?key=one");
}

#[tokio::test]
async fn a_request_waits_for_a_connection_that_the_gateway_has_not_received_yet() {
    let (connections, key, _directory) = start();
    let (found, ()) = tokio::join!(
        biased;
        connections.wait_for("api", Revision(3)),
        connections.update(message(3, &key, "a.test", "one")),
    );
    assert!(found.is_ok());
    let refusal = connections
        .wait_for("other", Revision(3))
        .await
        .err()
        .unwrap();
    assert_eq!(refusal.reason, "UNKNOWN_CONNECTION");
}
