use std::{fs, path::PathBuf};

use chancery_keystore::KeyStorage;
use rcgen::{BasicConstraints, GeneralSubtree, IsCa, NameConstraints};

use super::*;
use crate::{node_keys::NodeKeys, previous_root::PREVIOUS_ROOT_KEY_FILE, root::params_for};

/// A root CA, and a node that it has certified.
struct Scene {
    _home: tempfile::TempDir,
    ca: PathBuf,
    root: Root,
    request: NodeRequest,
    chain: String,
}

fn names(text: &str) -> Vec<SubjectName> {
    text.split(' ').map(|it| it.parse().unwrap()).collect()
}

impl Scene {
    fn new() -> Self {
        let (home, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let ca = home.path().join("ca");
        let root = Root::create(&ca, &"example.org".parse().unwrap(), now).unwrap();
        let keys = NodeKeys::generate_in(&home.path().join("node")).unwrap();
        let (api, peer) = ("n1.example:1".to_owned(), "n1.example:2".to_owned());
        let request = NodeRequest::new("n1".parse().unwrap(), api, peer, &keys).unwrap();
        let chain = root.sign(&request, &names("n1.example"), now).unwrap();
        Self {
            _home: home,
            ca,
            root,
            request,
            chain,
        }
    }

    fn node(&self) -> NodeCertificate<'_> {
        NodeCertificate {
            chain: &self.chain,
            name: self.request.name(),
            api_address: self.request.api_address(),
        }
    }

    fn replace_root(&mut self) {
        self.root = Root::replace(&self.ca, &KeyStorage::Plain, SystemTime::now()).unwrap();
    }

    fn renew(&self, enough: Duration) -> Result<Option<String>, AdmissionError> {
        (self.root).renew_chain(self.node(), &[], enough, SystemTime::now())
    }
}

#[test]
fn renewed_and_new_certificates_stay_at_the_same_stage_of_a_root_ca_replacement() {
    let (mut scene, now) = (Scene::new(), SystemTime::now());
    scene.replace_root();
    for stage in [
        ChainStage::Previous,
        ChainStage::CrossSigned,
        ChainStage::Current,
    ] {
        if let Some(chain) = scene.root.advance_chain(scene.node(), stage, now).unwrap() {
            scene.chain = chain;
        }
        assert_eq!(scene.renew(Duration::ZERO).unwrap(), None);
        let renewed = scene.renew(Duration::MAX).unwrap().unwrap();
        let (new, _) = (scene.root)
            .sign_like(&scene.chain, &scene.request, &names("n1.example"), now)
            .unwrap();
        for chain in [&scene.chain, &renewed, &new] {
            assert_eq!(scene.root.stage_of(chain).unwrap(), stage);
        }
    }
    Root::retire_previous(&scene.ca).unwrap();
    assert!(!scene.ca.join(PREVIOUS_ROOT_KEY_FILE).exists());
}

/// The key is missing if release 0.11.0 replaced the root CA, because that release did not keep the
/// previous root's key.
#[test]
fn a_renewal_that_needs_the_missing_previous_root_key_says_to_run_root_switch() {
    let mut scene = Scene::new();
    scene.replace_root();
    fs::remove_file(scene.ca.join(PREVIOUS_ROOT_KEY_FILE)).unwrap();
    assert_eq!(scene.renew(Duration::ZERO).unwrap(), None);
    let refused = scene.renew(Duration::MAX).unwrap_err().to_string();
    assert!(refused.contains("chancery root switch"), "{refused}");
}

#[test]
fn renewal_adds_missing_names_once_and_keeps_the_others() {
    let (mut scene, now) = (Scene::new(), SystemTime::now());
    let required = names("N1.example lb.example 2001:db8::1");
    let renew = |it: &Scene| (it.root).renew_chain(it.node(), &required, Duration::ZERO, now);
    scene.chain = renew(&scene).unwrap().unwrap();
    let all = names("n1.example lb.example 2001:db8::1");
    assert_eq!(scene.node().names().unwrap(), all);
    assert_eq!(renew(&scene).unwrap(), None);
}

#[test]
fn a_root_with_name_constraints_permits_only_its_names() {
    let mut root = Scene::new().root;
    let [inside, outside] = ["lb.corp.example", "id.example"].map(|it| it.parse().unwrap());
    assert!(root.permits(&outside));
    let mut params = params_for("constrained").unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("corp.example".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    root.certificate = params.self_signed(&root.key).unwrap().pem();
    assert!(root.permits(&inside));
    assert!(!root.permits(&outside));
}

#[test]
fn another_roots_certificate_copied_into_the_ca_directory_is_not_a_previous_root() {
    let (theirs, own) = (Scene::new(), Scene::new());
    let forged = [own.root.certificate_pem(), theirs.root.certificate_pem()].concat();
    fs::write(own.ca.join("root-former.pem"), forged).unwrap();
    assert!(!Root::load(&own.ca).unwrap().has_previous());
}
