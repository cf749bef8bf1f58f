//! The algorithm that signs tokens for an audience, and the issuers that have a key for it.

use crate::support::{LINEAGE, World, peer_key, signing_key};
use chancery_authority::{
    ALGORITHMS_SINCE, Command, ProvedP256Key, Reason, STATUS_LISTS_SINCE, TokenForm,
    open_issuer_message,
};
use chancery_credential::{Algorithm, Audience, EpochNumber, P256SigningKey, PeerSigningKey};

fn audience() -> Audience {
    "https://spring.example".parse().unwrap()
}

fn es256() -> Command {
    Command::PutAudience {
        audience: audience(),
        algorithm: Some(Algorithm::Es256),
        status_list: None,
    }
}

fn form(world: &World) -> Option<TokenForm> {
    world.consumers.directory.token_form(&audience())
}

#[test]
fn an_audience_has_the_default_until_something_else_is_said() {
    let mut world = World::with_owners_and_set();
    assert_eq!(world.refused("rita", es256()), Reason::VersionTooLow);
    world.must("root", Command::RaiseVersion(ALGORITHMS_SINCE));
    let algorithm = |world: &World| form(world).map(|form| form.algorithm);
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
fn a_status_list_comes_and_goes_and_leaves_the_algorithm_alone() {
    let mut world = World::with_owners_and_set();
    let listed = |status_list| Command::PutAudience {
        audience: audience(),
        algorithm: None,
        status_list: Some(status_list),
    };
    world.must("root", Command::RaiseVersion(STATUS_LISTS_SINCE - 1));
    assert_eq!(world.refused("rita", listed(true)), Reason::VersionTooLow);
    world.must("root", Command::RaiseVersion(STATUS_LISTS_SINCE));
    assert_eq!(
        world.refused("rita", listed(false)),
        Reason::AudienceUnknown
    );
    let expected = |algorithm, status_list| {
        Some(TokenForm {
            algorithm,
            status_list,
        })
    };
    world.must("rita", listed(true));
    assert_eq!(form(&world), expected(Algorithm::Es256, true));
    // What an older program says about the algorithm ends no list.
    let by_eddsa = Command::PutAudience {
        audience: audience(),
        algorithm: Some(Algorithm::EdDsa),
        status_list: None,
    };
    world.must("rita", by_eddsa);
    assert_eq!(form(&world), expected(Algorithm::EdDsa, true));
    world.must("rita", listed(false));
    assert_eq!(form(&world), expected(Algorithm::EdDsa, false));
}

#[test]
fn the_version_that_has_es256_begins_with_an_epoch_whose_issuers_can_sign_it() {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::RaiseVersion(ALGORITHMS_SINCE - 1));
    world.open_issuer(1, 100);
    let epoch = |world: &World| world.state.epoch().unwrap().number;
    assert_eq!(epoch(&world), EpochNumber(1));
    world.must("root", Command::RaiseVersion(ALGORITHMS_SINCE));
    assert_eq!(epoch(&world), EpochNumber(2));
    world.must("root", Command::RaiseVersion(ALGORITHMS_SINCE));
    assert_eq!(epoch(&world), EpochNumber(2));

    // A cluster without issuers has none to replace.
    let mut new = World::with_owners_and_set();
    new.must("root", Command::RaiseVersion(ALGORITHMS_SINCE));
    assert_eq!(epoch(&new), EpochNumber(1));
}

#[test]
fn both_keys_of_an_issuer_are_proved() {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::RaiseVersion(ALGORITHMS_SINCE));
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
    let message = open_issuer_message(LINEAGE, &request);
    // The peer key signed a request without the second key.
    request.p256 = proved(&message);
    let refused = world.refused("node:1", Command::OpenIssuer(request.clone()));
    assert_eq!(refused, Reason::PeerProofWrong);
    request.peer_signature = peer.sign(&message);
    request.key_signatures = vec![signing_key(1).sign(&message).to_vec()];
    request.p256 = proved(b"something else");
    let refused = world.refused("node:1", Command::OpenIssuer(request.clone()));
    assert_eq!(refused, Reason::KeyProofWrong);
    request.p256 = proved(&message);
    world.must("node:1", Command::OpenIssuer(request));
    let issuer = world.state.issuers().next().unwrap();
    assert_eq!(issuer.keys.p256.as_ref(), Some(second.public()));

    // No other issuer has it.
    let mut again = world.open_request(1, 100, &signing_key(2));
    again.p256 = proved(&message);
    let refused = world.refused("node:1", Command::OpenIssuer(again));
    assert_eq!(refused, Reason::IssuerKeyInUse);
}
