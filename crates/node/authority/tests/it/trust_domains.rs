//! Storing, refreshing and dropping the bundles of federated trust domains.

use crate::support::{
    World, agent_spec,
    trust_domain::{bundle, renewal, trust_domain},
};
use chancery_authority::{
    BUNDLE_ENDPOINT, BundleProfile, Command, Reason, TrustBundle, TrustDomainRecord,
    TrustDomainSpec,
};
use chancery_credential::{NodeNumber, Revision};

const OTHER: &str = "other.example";

fn record(world: &World) -> &TrustDomainRecord {
    world.state.trust_domain(&OTHER.parse().unwrap()).unwrap()
}

/// Puts the trust domain, and returns at which revision.
fn put(world: &mut World, spec: TrustDomainSpec) -> Revision {
    world.must("root", Command::PutTrustDomain(spec));
    record(world).changed_at
}

fn by_spiffe(given: Option<TrustBundle>) -> TrustDomainSpec {
    TrustDomainSpec {
        profile: BundleProfile::Spiffe {
            endpoint: "spiffe://other.example/bundles".parse().unwrap(),
        },
        bundle: given,
        ..trust_domain(OTHER)
    }
}

#[test]
fn the_last_fetched_bundle_is_kept_until_replaced() {
    let mut world = World::with_owners_and_set();
    let put_at = put(&mut world, trust_domain(OTHER));
    assert_eq!(record(&world).bundle(), None);
    world.must("node:1", renewal(OTHER, put_at, Ok(bundle(1))));
    let since = record(&world).fetched.as_ref().unwrap().since;

    world.must("node:1", renewal(OTHER, put_at, Err("no answer".into())));
    let failed_at = record(&world).failure.as_ref().unwrap().since_ms;
    world.pass_ms(5_000);
    world.must("node:1", renewal(OTHER, put_at, Err("not JSON".into())));
    let failure = record(&world).failure.as_ref().unwrap();
    assert_eq!((failure.since_ms, &*failure.why), (failed_at, "not JSON"));
    assert_eq!(record(&world).bundle(), Some(&bundle(1)));

    // Fetching the same bundle clears the failure without changing the bundle's revision.
    world.must("node:1", renewal(OTHER, put_at, Ok(bundle(1))));
    assert_eq!(record(&world).failure, None);
    assert_eq!(record(&world).fetched.as_ref().unwrap().since, since);
    world.must("node:1", renewal(OTHER, put_at, Ok(bundle(2))));
    assert_eq!(record(&world).bundle(), Some(&bundle(2)));

    // An update without a bundle keeps the fetched one, but an admin-supplied bundle replaces it.
    put(&mut world, trust_domain(OTHER));
    assert_eq!(record(&world).bundle(), Some(&bundle(2)));
    put(&mut world, by_spiffe(Some(bundle(3))));
    assert_eq!(record(&world).bundle(), Some(&bundle(3)));
}

#[test]
fn a_bundle_fetched_under_an_outdated_configuration_is_rejected() {
    let mut world = World::with_owners_and_set();
    let put_at = put(&mut world, trust_domain(OTHER));
    put(&mut world, trust_domain(OTHER));
    let late = renewal(OTHER, put_at, Ok(bundle(1)));
    assert_eq!(
        world.refused("node:1", late.clone()),
        Reason::TrustDomainChanged
    );
    let name = OTHER.parse().unwrap();
    world.must("root", Command::RemoveTrustDomain(name));
    assert_eq!(world.refused("node:1", late), Reason::TrustDomainUnknown);
}

#[test]
fn revoking_a_node_drops_the_bundles_that_it_fetched() {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::AdmitNode(crate::support::node_spec(2)));
    let put_at = put(&mut world, by_spiffe(Some(bundle(1))));
    world.must("node:2", renewal(OTHER, put_at, Ok(bundle(66))));
    assert_eq!(record(&world).bundle(), Some(&bundle(66)));
    world.must("root", Command::RevokeNode(NodeNumber(2)));
    assert_eq!(record(&world).bundle(), Some(&bundle(1)), "the admin's own");
}

#[test]
fn an_invalid_trust_domain_is_rejected() {
    let mut world = World::with_owners_and_set();
    let mut refused = |spec: TrustDomainSpec| world.refused("root", Command::PutTrustDomain(spec));
    let invalid = Reason::TrustDomainInvalid;
    assert_eq!(refused(trust_domain("example.org")), invalid, "its own");
    assert_eq!(refused(by_spiffe(None)), invalid, "nothing to begin with");
    for url in ["http://a/b", "https://", "https://user@host/b"] {
        let spec = TrustDomainSpec {
            bundle_url: url.to_owned(),
            ..trust_domain(OTHER)
        };
        assert_eq!(refused(spec), invalid, "{url}");
    }
    let large = TrustBundle {
        x509_authorities: vec![[1; 4_000].into(); 13],
        jwt_authorities: String::new(),
    };
    assert_eq!(refused(by_spiffe(Some(large))), invalid, "too large");
}

#[test]
fn the_bundle_endpoints_id_cannot_be_registered_as_an_agent() {
    let mut world = World::with_owners_and_set();
    let name = BUNDLE_ENDPOINT.trim_start_matches('/');
    let command = Command::RegisterAgent(agent_spec(name));
    assert_eq!(world.refused("rita", command), Reason::AgentIdReserved);
}
