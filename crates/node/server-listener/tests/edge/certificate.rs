//! The server certificate: its files, and their replacement while it serves.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use chancery_admission::{
    InstalledNode, JoinBundle, NodeKeys, NodeRequest, Root, SERVER_CERTIFICATE_FILE,
};
use chancery_credential::{ClusterId, NodeNumber, Revision};
use chancery_server_listener::tls::{IdentityError, ServerIdentity};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::support::{Node, ServerFiles, call, node::NOW};

async fn shown(node: &Node) -> CertificateDer<'static> {
    let tls = call::shake_hands(node.address, call::client_config(None, b"h2"))
        .await
        .unwrap();
    tls.get_ref().1.peer_certificates().unwrap()[0].clone()
}

#[tokio::test]
async fn a_renewed_certificate_is_shown_from_the_next_handshake_on() {
    let node = Node::start().await;
    let previous = shown(&node).await;
    let standing = node.connect_as_nobody().await;
    let (certificate, key) = ServerFiles::issue((2020, 2090));

    // Only the new key is there: the previous certificate stays.
    node.files.write_key(&key);
    assert!(matches!(
        node.identity.reload(NOW as i64),
        Err(IdentityError::Mismatch { .. })
    ));
    assert_eq!(shown(&node).await, previous);

    node.files.write_certificate(&certificate);
    assert!(node.identity.reload(NOW as i64).unwrap());
    let renewed = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    assert_eq!(shown(&node).await, renewed);
    assert!(
        !node.identity.reload(NOW as i64).unwrap(),
        "nothing changed since"
    );

    let answer = standing.call("/grpc.health.v1.Health/Check").await;
    assert_eq!(answer.status().await.code(), tonic::Code::Ok);
}

#[tokio::test]
async fn an_expired_certificate_is_not_reloaded() {
    let node = Node::start().await;
    let previous = shown(&node).await;
    let (certificate, key) = ServerFiles::issue((2020, 2021));
    node.files.write_key(&key);
    node.files.write_certificate(&certificate);
    assert!(matches!(
        node.identity.reload(NOW as i64),
        Err(IdentityError::OutOfDate { .. })
    ));
    assert_eq!(shown(&node).await, previous);
    // An expired certificate still loads at startup, so that the node can vote.
    let validity = ServerIdentity::load(node.files.paths()).unwrap().validity();
    assert!(validity.remaining(NOW as i64) < 0);
}

#[test]
fn a_key_that_others_can_read_is_refused_with_the_remedy() {
    let files = ServerFiles::new();
    let key = files.paths().key;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    let error = ServerIdentity::load(files.paths()).unwrap_err();
    assert!(matches!(
        error,
        IdentityError::KeyExposed { mode: 0o640, .. }
    ));
    assert!(
        error
            .to_string()
            .contains(&format!("chmod 600 {}", key.display())),
        "{error}"
    );
}

#[test]
fn the_error_for_invalid_pem_names_the_file() {
    let files = ServerFiles::new();
    let paths = files.paths();
    files.write_certificate("nothing");
    assert!(
        matches!(ServerIdentity::load(files.paths()), Err(IdentityError::NoCertificate(path)) if path == paths.certificate)
    );
    let files = ServerFiles::new();
    let paths = files.paths();
    files.write_key("nothing");
    assert!(
        matches!(ServerIdentity::load(files.paths()), Err(IdentityError::NoKey(path)) if path == paths.key)
    );
    files.write_key(&"x".repeat(70_000));
    assert!(
        matches!(ServerIdentity::load(files.paths()), Err(IdentityError::TooLong(path)) if path == paths.key)
    );
    fs::remove_file(&paths.key).unwrap();
    assert!(matches!(
        ServerIdentity::load(files.paths()),
        Err(IdentityError::Unreadable { .. })
    ));
}

#[test]
fn debug_output_of_the_server_identity_omits_the_private_key() {
    let identity = ServerIdentity::load(ServerFiles::new().paths()).unwrap();
    let printed = format!("{identity:?}");
    assert!(
        printed.contains("not_after") && !printed.contains("PRIVATE"),
        "{printed}"
    );
}

/// A certificate that was corrupted on the disk can still be read, but no client would accept it.
#[test]
fn a_certificate_with_a_flipped_bit_is_not_served() {
    let home = tempfile::tempdir().unwrap();
    let (now, directory) = (SystemTime::now(), home.path().join("node"));
    let root = Root::create(
        &home.path().join("ca"),
        &"example.org".parse().unwrap(),
        now,
    )
    .unwrap();
    let keys = NodeKeys::generate_in(&directory).unwrap();
    let [api, peer] = ["127.0.0.1:7411", "127.0.0.1:7412"].map(str::to_owned);
    let request = NodeRequest::new("node".parse().unwrap(), api, peer, &keys).unwrap();
    let chain = || {
        root.sign(&request, &["127.0.0.1".parse().unwrap()], now)
            .unwrap()
    };
    let admission = JoinBundle {
        cluster_id: ClusterId {
            generation: 1,
            random: 1,
        },
        trust_domain: "example.org".parse().unwrap(),
        node: NodeNumber(2),
        name: request.name().clone(),
        api_address: request.api_address().to_owned(),
        peer_address: request.peer_address().to_owned(),
        peer_key: request.peer_key().clone(),
        server_certificate_chain: chain(),
        root_certificate: root.certificate_pem().to_owned(),
        peers: Vec::new(),
        as_of: Revision(0),
        bootstrap: None,
        readmitted: false,
    };
    admission.install(&directory, &keys, now).unwrap();

    let file = directory.join(SERVER_CERTIFICATE_FILE);
    let serves = |pem: &[u8]| {
        fs::write(&file, pem).unwrap();
        let installed = InstalledNode::load(&directory);
        installed.is_ok_and(|node| ServerIdentity::load(node.server_identity_files()).is_ok())
    };
    let certificate = |pem: &[u8]| {
        let text = std::str::from_utf8(pem).ok()?;
        chancery_files::certificates(text).ok()
    };
    let intact = fs::read(&file).unwrap();
    assert!(serves(&intact));
    for position in 0..intact.len() {
        let mut changed = intact.clone();
        changed[position] ^= 1 << (position % 8);
        let is_the_same = certificate(&changed) == certificate(&intact);
        let length = intact.len();
        assert!(
            is_the_same || !serves(&changed),
            "byte {position} of {length}"
        );
    }
    assert!(
        serves(chain().as_bytes()),
        "a certificate that was put there is used"
    );
}
