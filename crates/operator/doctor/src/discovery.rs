//! Checks that the published discovery document and JWKS match the cluster's signing keys.

use chancery_client::{Client, v1};
use chancery_outbound::fetch::Fetcher;
use chancery_provision::discovery::{
    DISCOVERY_PATH, Destination, Issuer, JWKS_PATH, NOT_PUBLIC_REMEDY, is_private,
};
use serde::Deserialize;
use v1::issuer::State;

use crate::finding::Finding;

const PUBLISH: &str = "run `chancery discovery publish DESTINATION --watch` as a service, and \
    check that DESTINATION is served at the issuer URL";

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Jwk {
    #[serde(default)]
    kid: String,
}

/// Checks the published discovery document and JWKS against the cluster's keys. Reads them from
/// `published`, or else from the issuer URL.
pub(crate) async fn check(client: &Client, published: Option<&Destination>) -> Option<Finding> {
    let issuer = match Issuer::read(client).await {
        Ok(issuer) => issuer,
        Err(failure) => {
            let what = format!("the published JWKS was not checked: {}", failure.message);
            return Some(Finding::warning(None, what, failure.next));
        }
    };
    if published.is_none() && is_private(&issuer.url) {
        let what = format!(
            "the issuer URL {} is not public, so providers cannot verify agents' assertions",
            issuer.url
        );
        return Some(Finding::warning(None, what, NOT_PUBLIC_REMEDY));
    }
    let read = async |path: &str| match published {
        Some(destination) => destination.read(path).await.map_err(|it| it.message),
        None => Fetcher::new("")?.get(&issuer.url_of(path), None).await,
    };
    match tokio::try_join!(read(DISCOVERY_PATH), read(JWKS_PATH)) {
        Ok((metadata, jwks)) => compare(&issuer, &metadata, &jwks),
        Err(why) => Some(Finding::fault(
            None,
            format!("the discovery document or the JWKS cannot be read: {why}"),
            format!("{PUBLISH}; if only this machine cannot reach that URL, give --published"),
        )),
    }
}

/// Compares the published documents with the cluster's keys, and returns the most serious problem.
fn compare(issuer: &Issuer, metadata: &str, jwks: &str) -> Option<Finding> {
    let fault = |what: &str| Some(Finding::fault(None, what, PUBLISH));
    let is_right =
        |it: Metadata| it.issuer == issuer.url && it.jwks_uri == issuer.url_of(JWKS_PATH);
    if !serde_json::from_str(metadata).is_ok_and(is_right) {
        let url = &issuer.url;
        return fault(&format!(
            "the published discovery document is not that of {url}"
        ));
    }
    let Ok(Jwks { keys: published }) = serde_json::from_str(jwks) else {
        return fault("the published JWKS is not valid");
    };
    let is_published = |key: &v1::Issuer| published.iter().any(|it| it.kid == key.p256_key_id);
    let in_state = |state: State| issuer.keys.iter().filter(move |key| key.state() == state);
    if in_state(State::Revoked).any(is_published) {
        return fault("the published JWKS is stale: it has a revoked signing key");
    }
    // A node that has a persistent key signs assertions with that, and its oldest key signs first.
    let open: Vec<_> = in_state(State::Open).collect();
    let is_used =
        |key: &v1::Issuer| key.lasting || !open.iter().any(|it| it.node == key.node && it.lasting);
    let used: Vec<_> = open.iter().copied().filter(|key| is_used(key)).collect();
    let is_next = |key: &v1::Issuer| {
        key.standby || (used.iter()).any(|it| it.node == key.node && it.number < key.number)
    };
    let missing = used.iter().copied().filter(|key| !is_published(key));
    let key = missing.min_by_key(|key| is_next(key))?;
    let what = match key.node {
        0 => "the published JWKS is stale: it lacks a shared signing key".to_owned(),
        node => format!("the published JWKS is stale: it lacks a signing key of node {node}"),
    };
    match is_next(key) {
        true => Some(Finding::warning(
            None,
            format!("{what} that will sign next"),
            PUBLISH,
        )),
        false => fault(&what),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::finding::Severity::{Fault, Warning},
        *,
    };

    #[test]
    fn a_jwks_without_a_current_key_is_a_fault_and_without_the_next_key_a_warning() {
        let key = |number: u32, node, persistent, state: State| v1::Issuer {
            number,
            node,
            lasting: persistent,
            state: state.into(),
            p256_key_id: number.to_string(),
            ..v1::Issuer::default()
        };
        let issuer = Issuer {
            url: "https://id.example".to_owned(),
            keys: vec![
                key(1, 1, false, State::Open),
                key(2, 1, true, State::Open),
                key(3, 1, true, State::Open),
                key(4, 2, false, State::Open),
                key(5, 2, false, State::Revoked),
            ],
        };
        let severity = |metadata: &str, ids: &str| {
            let keys: Vec<_> = ids.split(' ').map(|id| json!({ "kid": id })).collect();
            compare(&issuer, metadata, &json!({ "keys": keys }).to_string()).map(|it| it.severity)
        };
        let metadata = issuer.discovery_document();
        assert_eq!(severity(&metadata, "2 3 4"), None);
        assert_eq!(severity(&metadata, "2 4"), Some(Warning));
        assert_eq!(severity(&metadata, "2"), Some(Fault));
        assert_eq!(severity(&metadata, "3 4"), Some(Fault));
        assert_eq!(severity(&metadata, "2 3 4 5"), Some(Fault));
        let other = metadata.replace("id.example", "other.example");
        assert_eq!(severity(&other, "2 3 4"), Some(Fault));
    }
}
