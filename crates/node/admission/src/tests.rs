//! Nodes that join, that are rejected, and that come back.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use chancery_consensus::DirectoryIdentity;
use chancery_credential::{ClusterId, NodeNumber, Revision};
use chancery_files::spki_pem;

use super::*;

const API: &str = "127.0.0.1:7411";

/// Test fixture: an operator's root CA, and a temporary directory that holds node directories.
struct Operator {
    home: tempfile::TempDir,
    root: Root,
    now: SystemTime,
}

impl Operator {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let domain = "example.org".parse().unwrap();
        let root = Root::create(&home.path().join("ca"), &domain, now).unwrap();
        Self { home, root, now }
    }

    fn node(&self, name: &str) -> (PathBuf, NodeKeys, NodeRequest) {
        let directory = self.home.path().join(name);
        let keys = NodeKeys::generate_in(&directory).unwrap();
        let request = NodeRequest::new(
            name.parse().unwrap(),
            API.to_owned(),
            "127.0.0.1:7412".to_owned(),
            &keys,
        );
        (directory, keys, request.unwrap())
    }

    fn names() -> [SubjectName; 1] {
        ["127.0.0.1".parse().unwrap()]
    }

    fn admit(&self, request: &NodeRequest, node: u64) -> JoinBundle {
        let keys = NodeKeys::generate_in(&self.home.path().join(format!("op-{node}")));
        JoinBundle {
            cluster_id: ClusterId {
                generation: 1,
                random: u64::MAX - 7,
            },
            trust_domain: "example.org".parse().unwrap(),
            node: NodeNumber(node),
            name: request.name().clone(),
            api_address: request.api_address().to_owned(),
            peer_address: request.peer_address().to_owned(),
            peer_key: request.peer_key().clone(),
            server_certificate_chain: self.root.sign(request, &Self::names(), self.now).unwrap(),
            root_certificate: self.root.certificate_pem().to_owned(),
            peers: Vec::new(),
            as_of: Revision(0),
            bootstrap: Some(Bootstrap {
                settings: BootstrapSettings::new("example.org", "https://issuer.example.org")
                    .unwrap(),
                operators: vec![FirstOperator {
                    name: "alice".parse().unwrap(),
                    public_keys: vec![keys.unwrap().peer_public().spki().to_vec()],
                }],
            }),
            readmitted: false,
        }
    }
}

#[test]
fn a_node_joins_once_and_starts_from_what_was_installed() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let before = InstalledNode::load(&directory).unwrap_err();
    assert!(matches!(before, AdmissionError::NotJoined(_)), "{before}");

    let file = operator.home.path().join("node-1.admission.json");
    operator.admit(&request, 1).write_new(&file).unwrap();
    let join_bundle = JoinBundle::read(&file).unwrap();
    assert_eq!(join_bundle, operator.through_file(&join_bundle));
    assert_eq!(
        join_bundle
            .install(&directory, &keys, operator.now)
            .unwrap(),
        Installation::Joined
    );

    let installed = InstalledNode::load(&directory).unwrap();
    assert_eq!(installed.join_bundle(), &join_bundle);
    assert_eq!(
        DirectoryIdentity::of_directory(&installed.data_directory()).unwrap(),
        Some(join_bundle.identity())
    );
    let bootstrap = installed.join_bundle().bootstrap().unwrap().unwrap();
    assert_eq!(bootstrap.operators.len(), 1);
    assert!(bootstrap.settings.check().is_ok());
    let files = installed.server_identity_files();
    assert!(files.certificate.exists() && files.key.exists());
}

impl Operator {
    fn through_file(&self, join_bundle: &JoinBundle) -> JoinBundle {
        let path = self.home.path().join("again.json");
        join_bundle.write_new(&path).unwrap();
        JoinBundle::read(&path).unwrap()
    }
}

#[test]
fn a_join_bundle_for_other_keys_is_refused_and_installs_nothing() {
    let operator = Operator::new();
    let (_, _, first) = operator.node("node-1");
    let (directory, keys, second) = operator.node("node-2");

    let refused = operator
        .admit(&first, 1)
        .install(&directory, &keys, operator.now)
        .unwrap_err();
    assert!(
        matches!(refused, AdmissionError::OtherKeys("peer")),
        "{refused}"
    );

    // The right peer key, with the certificate of the other node.
    let mixed = JoinBundle {
        server_certificate_chain: operator.admit(&first, 3).server_certificate_chain,
        ..operator.admit(&second, 2)
    };
    let refused = mixed.install(&directory, &keys, operator.now).unwrap_err();
    assert!(
        matches!(refused, AdmissionError::OtherKeys("server")),
        "{refused}"
    );
    assert!(!directory.join(JOIN_BUNDLE_FILE).exists() && !directory.join("data").exists());
}

#[test]
fn a_certificate_that_clients_would_not_trust_is_refused() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let join_bundle = operator.admit(&request, 1);
    let day = Duration::from_secs(24 * 60 * 60);
    for (what, now) in [
        ("expired", operator.now + 91 * day),
        ("not yet", operator.now - 2 * day),
    ] {
        let refused = join_bundle.install(&directory, &keys, now).unwrap_err();
        assert!(
            matches!(refused, AdmissionError::Untrusted(_)),
            "{what}: {refused}"
        );
    }
    let stranger = Operator::new();
    let other_root = JoinBundle {
        root_certificate: stranger.root.certificate_pem().to_owned(),
        ..join_bundle.clone()
    };
    let refused = other_root
        .install(&directory, &keys, operator.now)
        .unwrap_err();
    assert!(matches!(refused, AdmissionError::Untrusted(_)), "{refused}");
    let elsewhere = JoinBundle {
        api_address: "127.0.0.2:7411".to_owned(),
        ..join_bundle
    };
    let refused = elsewhere
        .install(&directory, &keys, operator.now)
        .unwrap_err();
    assert!(matches!(refused, AdmissionError::Untrusted(_)), "{refused}");
}

#[test]
fn only_the_same_nodes_join_bundle_renews_its_certificate() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let previous = operator.admit(&request, 1);
    previous.install(&directory, &keys, operator.now).unwrap();

    let later = operator.now + Duration::from_secs(80 * 24 * 60 * 60);
    let renewed = operator
        .root
        .renew(&previous, &Operator::names(), later)
        .unwrap();
    assert_ne!(
        renewed.server_certificate_chain,
        previous.server_certificate_chain
    );
    assert_eq!(
        renewed.install(&directory, &keys, later).unwrap(),
        Installation::Renewed
    );
    let certificate = directory.join(SERVER_CERTIFICATE_FILE);
    assert_eq!(
        fs::read_to_string(certificate).unwrap(),
        renewed.server_certificate_chain
    );

    let renumbered = JoinBundle {
        node: NodeNumber(9),
        ..previous.clone()
    };
    let refused = renumbered
        .install(&directory, &keys, operator.now)
        .unwrap_err();
    assert!(
        matches!(refused, AdmissionError::AlreadyJoined { node: 1, .. }),
        "{refused}"
    );

    let stranger = Operator::new();
    let refused = stranger
        .root
        .renew(&previous, &Operator::names(), later)
        .unwrap_err();
    assert!(matches!(refused, AdmissionError::OtherRoot), "{refused}");
}

#[test]
fn a_joined_nodes_missing_data_directory_is_not_recreated() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let join_bundle = operator.admit(&request, 1);
    join_bundle
        .install(&directory, &keys, operator.now)
        .unwrap();
    fs::remove_dir_all(directory.join("data")).unwrap();
    let refused = join_bundle
        .install(&directory, &keys, operator.now)
        .unwrap_err();
    assert!(
        matches!(refused, AdmissionError::DataGone { node: 1, .. }),
        "{refused}"
    );
    assert!(!directory.join("data").exists());
}

#[test]
fn a_member_does_not_start_without_its_own_data() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let join_bundle = operator.admit(&request, 1);
    join_bundle
        .install(&directory, &keys, operator.now)
        .unwrap();
    let data = directory.join("data");

    fs::remove_dir_all(&data).unwrap();
    let missing = InstalledNode::load(&directory).unwrap_err();
    fs::create_dir(&data).unwrap();
    let empty = InstalledNode::load(&directory).unwrap_err();
    for refused in [missing, empty] {
        assert!(
            matches!(refused, AdmissionError::DataGone { node: 1, .. }),
            "{refused}"
        );
    }

    let elsewhere = JoinBundle {
        node: NodeNumber(2),
        ..join_bundle
    };
    elsewhere.identity().create_directory(&data).unwrap();
    let other = InstalledNode::load(&directory).unwrap_err();
    assert!(matches!(other, AdmissionError::OtherData { .. }), "{other}");
    assert!(other.to_string().contains("node 2 of cluster"), "{other}");
}

#[test]
fn joining_that_was_interrupted_can_be_done_again() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    let join_bundle = operator.admit(&request, 1);
    join_bundle
        .identity()
        .create_directory(&directory.join("data"))
        .unwrap();
    assert_eq!(
        join_bundle
            .install(&directory, &keys, operator.now)
            .unwrap(),
        Installation::Joined
    );
}

#[test]
fn a_node_does_not_start_with_another_nodes_keys() {
    let operator = Operator::new();
    let (directory, keys, request) = operator.node("node-1");
    operator
        .admit(&request, 1)
        .install(&directory, &keys, operator.now)
        .unwrap();
    let (other, ..) = operator.node("node-2");
    fs::rename(other.join("peer.key"), directory.join("peer.key")).unwrap();
    let refused = InstalledNode::load(&directory).unwrap_err();
    assert!(
        matches!(refused, AdmissionError::OtherKeys("peer")),
        "{refused}"
    );
}

#[test]
fn the_fuzz_corpus_has_sample_requests_and_join_bundles() {
    let operator = Operator::new();
    let (_, _, request) = operator.node("node-1");
    let text = request.text().unwrap();
    chancery_fuzzing::keep("node_request", "ok-of-node-1", text.as_bytes());
    let first = operator.admit(&request, 1);
    chancery_fuzzing::keep(
        "join_bundle",
        "ok-of-the-first",
        first.text().unwrap().as_bytes(),
    );
    let mut second = operator.admit(&request, 2);
    second.bootstrap = None;
    second.peers = vec![AdmittedPeer {
        number: NodeNumber(1),
        name: "node-1".to_owned(),
        peer_address: "127.0.0.1:7412".to_owned(),
        api_address: API.to_owned(),
        public_key: request.peer_key().clone(),
    }];
    chancery_fuzzing::keep(
        "join_bundle",
        "ok-of-the-second",
        second.text().unwrap().as_bytes(),
    );
    let pem = spki_pem(request.server_key().spki());
    chancery_fuzzing::keep("public_key_pem", "ok-public-key", pem.as_bytes());
    let certificate = operator.root.certificate_pem();
    chancery_fuzzing::keep("public_key_pem", "ok-certificate", certificate.as_bytes());
}
