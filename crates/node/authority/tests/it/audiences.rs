//! Per-audience signature algorithms, and the signing keys that support them.

use crate::support::{CLUSTER_ID, World, peer_key, signing_key};
use chancery_authority::{Command, ProvedP256Key, Reason, TokenForm, open_signing_key_message};
use chancery_credential::{Algorithm, Audience, P256SigningKey, PeerSigningKey};

fn audience() -> Audience {
    "https://spring.example".parse().unwrap()
}

fn es256() -> Command {
    Command::PutAudience {
        audience: audience(),
        algorithm: Some(Algorithm::Es256),
        status_list: None,
        agent: None,
        introspection: Default::default(),
        token_rules: Default::default(),
    }
}

fn form(world: &World) -> Option<TokenForm> {
    world
        .consumers
        .directory
        .token_form(&audience())
        .as_deref()
        .cloned()
}

#[test]
fn a_registrar_can_set_and_remove_an_audiences_signature_algorithm() {
    let mut world = World::with_owners_and_set();
    let algorithm = |world: &World| form(world).and_then(|form| form.algorithm);
    assert_eq!(algorithm(&world), None);
    world.must("rita", es256());
    assert_eq!(algorithm(&world), Some(Algorithm::Es256));
    world.must("rita", Command::RemoveAudience(audience()));
    assert_eq!(algorithm(&world), None);
    let refused = world.refused("rita", Command::RemoveAudience(audience()));
    assert_eq!(refused, Reason::AudienceUnknown);
    assert_eq!(world.refused("rob", es256()), Reason::RoleMissing);
}

#[test]
fn toggling_the_status_list_keeps_the_audiences_algorithm() {
    let mut world = World::with_owners_and_set();
    let listed = |status_list| Command::PutAudience {
        audience: audience(),
        algorithm: None,
        status_list: Some(status_list),
        agent: None,
        introspection: Default::default(),
        token_rules: Default::default(),
    };
    assert_eq!(
        world.refused("rita", listed(false)),
        Reason::AudienceUnknown
    );
    let expected = |algorithm, status_list| {
        Some(TokenForm {
            algorithm: Some(algorithm),
            status_list,
            rules: Default::default(),
        })
    };
    world.must("rita", listed(true));
    assert_eq!(form(&world), expected(Algorithm::Es256, true));
    // An older client that sets only the algorithm does not disable the status list.
    let by_eddsa = Command::PutAudience {
        audience: audience(),
        algorithm: Some(Algorithm::EdDsa),
        status_list: None,
        agent: None,
        introspection: Default::default(),
        token_rules: Default::default(),
    };
    world.must("rita", by_eddsa);
    assert_eq!(form(&world), expected(Algorithm::EdDsa, true));
    world.must("rita", listed(false));
    assert_eq!(form(&world), expected(Algorithm::EdDsa, false));
}

#[test]
fn registering_a_p256_signing_key_needs_its_own_and_the_peer_keys_signature() {
    let mut world = World::with_owners_and_set();
    let peer: PeerSigningKey = peer_key(1);
    let second = P256SigningKey::from_seed(&[9; 32]).unwrap();
    let mut request = world.open_request(1, 100, &signing_key(1));
    let proved = |message: &[u8]| {
        Some(ProvedP256Key {
            key: *second.public(),
            signature: second.sign(message).to_vec(),
        })
    };
    request.p256 = proved(b"");
    let message = open_signing_key_message(CLUSTER_ID, &request);
    // The peer key signed a request without the second key.
    request.p256 = proved(&message);
    let refused = world.refused("node:1", Command::OpenSigningKey(request.clone()));
    assert_eq!(refused, Reason::PeerProofWrong);
    request.peer_signature = peer.sign(&message);
    request.key_signatures = vec![signing_key(1).sign(&message).to_vec()];
    request.p256 = proved(b"something else");
    let refused = world.refused("node:1", Command::OpenSigningKey(request.clone()));
    assert_eq!(refused, Reason::KeyProofWrong);
    request.p256 = proved(&message);
    world.must("node:1", Command::OpenSigningKey(request));
    let issuer = world.state.signing_keys().next().unwrap();
    assert_eq!(issuer.keys.p256.as_ref(), Some(second.public()));

    // The same P-256 key cannot be registered twice.
    let mut again = world.open_request(1, 100, &signing_key(2));
    again.p256 = proved(&message);
    let refused = world.refused("node:1", Command::OpenSigningKey(again));
    assert_eq!(refused, Reason::SigningKeyInUse);
}
