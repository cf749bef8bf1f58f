use std::time::{Duration, SystemTime};

use chancery_keystore::KeyStorage;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;
use crate::{NewRoot, NodeKeys, NodeRequest, Root};

const MINUTE: Duration = Duration::from_secs(60);
const NODE: [&str; 3] = ["n2", "n2.example:7411", "n2.example:7412"];

fn root() -> Root {
    let domain = "example.org".parse().unwrap();
    let new = NewRoot::generate(&domain, &KeyStorage::Plain, SystemTime::now());
    new.unwrap().root
}

fn token(root: &Root) -> JoinToken {
    let [name, api, peer] = NODE;
    let expires = SystemTime::now() + 15 * MINUTE;
    JoinToken::new(
        root,
        name.parse().unwrap(),
        api.into(),
        peer.into(),
        expires,
    )
    .unwrap()
}

fn request([name, api, peer]: [&str; 3]) -> NodeRequest {
    let directory = tempfile::tempdir().unwrap();
    let keys = NodeKeys::generate_in(&directory.path().join("keys")).unwrap();
    NodeRequest::new(name.parse().unwrap(), api.into(), peer.into(), &keys).unwrap()
}

#[test]
fn a_token_with_any_character_changed_or_missing_is_refused() {
    let text = token(&root()).text();
    assert_eq!(JoinToken::parse(&text).unwrap().text(), text);
    for at in 0..text.len() {
        let mut altered = text.to_string();
        let other = if altered.as_bytes()[at] == b'A' {
            "B"
        } else {
            "A"
        };
        altered.replace_range(at..=at, other);
        assert!(JoinToken::parse(&altered).is_err(), "changed at {at}");
        assert!(JoinToken::parse(&text[..at]).is_err(), "cut at {at}");
    }
}

#[test]
fn only_the_holder_of_the_unaltered_token_is_accepted_before_it_expires() {
    let (root, now) = (root(), SystemTime::now());
    let token = token(&root);
    let accepts = |held: &JoinToken, node, now| {
        let message = held.request_message(&request(node)).unwrap();
        token.verify_request(&message, now).is_some()
    };
    assert!(accepts(&token, NODE, now + 14 * MINUTE));
    assert!(!accepts(&token, NODE, now + 15 * MINUTE), "expired");

    let mut guessed = token.clone();
    guessed.secret[0] ^= 1;
    assert!(!accepts(&guessed, NODE, now), "another secret");
    let mut extended = token.clone();
    extended.expires_at += 3_600;
    assert!(!accepts(&extended, NODE, now), "other terms");
    for at in 0..NODE.len() {
        let mut other = NODE;
        other[at] = ["n3", "other.example:7411", "other.example:7412"][at];
        assert!(!accepts(&token, other, now), "{other:?}");
    }
}

#[test]
fn a_relay_cannot_substitute_its_own_keys() {
    let token = token(&root());
    let message = token.request_message(&request(NODE)).unwrap();
    let mut message: serde_json::Value = serde_json::from_str(&message).unwrap();
    message["request"] = request(NODE).text().unwrap().into();
    let accepted = token.verify_request(&message.to_string(), SystemTime::now());
    assert!(accepted.is_none());
}

#[test]
fn a_node_accepts_only_what_the_pinned_root_signed_for_its_token_and_keys() {
    let (pinned, own) = (root(), request(NODE));
    let held = token(&pinned);
    let signed = |token: &JoinToken, root, request| {
        let message = token.answer_message(root, request, &JoinAnswer::Pending);
        message.unwrap()
    };
    let genuine = signed(&held, &pinned, &own);
    assert_eq!(
        held.verify_answer(&own, &genuine),
        Some(JoinAnswer::Pending)
    );

    let (other_root, other_keys) = (root(), request(NODE));
    let by_other_root = signed(&held, &other_root, &own);
    let mut claims_pinned_root: serde_json::Value = serde_json::from_str(&by_other_root).unwrap();
    claims_pinned_root["root_certificate"] = pinned.certificate_pem().into();
    for forged in [
        by_other_root,
        claims_pinned_root.to_string(),
        signed(&token(&pinned), &pinned, &own),
        signed(&held, &pinned, &other_keys),
    ] {
        assert_eq!(held.verify_answer(&own, &forged), None, "{forged}");
    }
}

#[tokio::test]
async fn a_relay_sends_nothing_to_an_unrelated_server_and_does_not_leak_its_banner() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        // After 17 bytes, the greeting's length, this banner looks like a valid join message.
        let banner = b"220 private host\n\0\0\0\x07private";
        stream.write_all(banner).await.unwrap();
        let mut received = Vec::new();
        drop(stream.read_to_end(&mut received).await);
        received
    };
    let (received, contacted) = tokio::join!(server, contact_joining_node(&address, Some("QUIT")));
    assert_eq!(received, b"");
    assert!(!contacted.unwrap_err().to_string().contains("private"));
}
