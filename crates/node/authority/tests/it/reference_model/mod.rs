//! Compares the state machine with a deliberately naive reference model on random histories.
//! Outcomes, state and token verdicts must all match.

mod actors;
mod model;
mod people;
mod rules;
mod suspensions;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::support::histories::{AGENTS, KEYS, OWNERS, SETS, Step, history, setup_steps};
use crate::support::{World, agent_id, bootstrap, key, later_peer_key, owner, set};
use chancery_authority::{Actor, Holder, Settings, SigningKeyStatus};
use chancery_credential::{
    KeyThumbprint, NodeNumber, OwnerName, Revision, SigningKeyNumber, Subject, UnverifiedToken,
};
use model::{ReferenceModel, Standing};
use proptest::prelude::*;

/// The thumbprints of the peer keys in these histories.
static PEERS: LazyLock<Vec<KeyThumbprint>> = LazyLock::new(|| {
    let keys = (1..5).flat_map(|number| (0..4).map(move |times| later_peer_key(number, times)));
    keys.map(|key| key.public().thumbprint()).collect()
});

/// The reference model of [`World::bootstrapped`].
fn bootstrapped_model(world: &World) -> ReferenceModel {
    let bootstrap = bootstrap();
    let operators = bootstrap.operators.iter();
    let mut twin = ReferenceModel {
        cluster_id: bootstrap.cluster_id,
        settings: Some(bootstrap.settings.clone()),
        revision: world.state.revision().0,
        time_ms: world.state.log_time_ms(),
        operators: operators
            .map(|spec| (spec.name.clone(), spec.clone()))
            .collect(),
        operators_asked: bootstrap
            .operators
            .iter()
            .map(|spec| (spec.name.clone(), world.state.log_time_ms()))
            .collect(),
        epoch: 1,
        epoch_opened_ms: world.state.log_time_ms(),
        ..ReferenceModel::default()
    };
    twin.nodes.push(model::Node {
        spec: bootstrap.node,
        quarantined: false,
        retiring: false,
        removed: false,
        votes: true,
    });
    twin
}

fn check_history(history: &[Step]) {
    let mut world = World::bootstrapped();
    let mut twin = bootstrapped_model(&world);
    let mut tokens: Vec<String> = Vec::new();
    for step in setup_steps().iter().chain(history) {
        let stamped = step.resolve(&mut world);
        let real = world.apply(stamped.clone());
        let told = twin.step(world.state.revision().0, &stamped);
        match (&real, &told) {
            (Ok(events), Ok(expected)) => assert_eq!(crate::support::answer(events), *expected),
            (Err(rejection), Err(reasons)) => assert!(
                reasons.contains(&rejection.reason()),
                "{rejection} is none of {reasons:?}: {stamped:?}"
            ),
            _ => panic!("{real:?}, and the twin says {told:?}: {stamped:?}"),
        }
        compare(&world, &twin);
        mint(&world, &twin, &mut tokens);
        for token in &tokens {
            let claims = UnverifiedToken::parse(token).unwrap().claims().clone();
            let validated = world.consumers.validate(token, claims.iat);
            let valid = twin.is_valid(&claims);
            assert_eq!(validated == "VALID", valid, "{validated}: {claims:?}");
        }
    }
}

/// Mints a token with the newest active signing key for each agent that may mint, and keeps ten
/// tokens.
fn mint(world: &World, twin: &ReferenceModel, tokens: &mut Vec<String>) {
    let open =
        (world.state.signing_keys()).filter(|issuer| issuer.status == SigningKeyStatus::Open);
    let newest = open.last().map(|issuer| issuer.number);
    for name in AGENTS {
        let Some(issuer) = newest.filter(|issuer| world.consumers.signers.contains_key(issuer))
        else {
            continue;
        };
        let minted = world.mint(name, issuer);
        assert_eq!(
            minted.is_ok(),
            twin.may_mint(&agent_id(name)),
            "{name}: {minted:?}"
        );
        tokens.extend(minted);
    }
    let surplus = tokens.len().saturating_sub(10);
    // Drop surplus tokens from near the front, sparing the oldest so that some tokens age.
    tokens.drain(surplus / 2..surplus / 2 + surplus);
}

fn compare(world: &World, twin: &ReferenceModel) {
    let state = &world.state;
    assert_eq!(state.log_time_ms(), twin.time_ms);
    assert_eq!(state.gc_horizon(), Revision(twin.gc_horizon));
    assert_eq!(state.epoch().unwrap().number.0, twin.epoch);
    assert_eq!(
        state.settings().map(|settings| &**settings),
        twin.settings.as_ref()
    );
    assert_eq!(state.agent_count(), twin.agents.len());
    for (id, spec) in &twin.agents {
        let record = state.agent(id).unwrap();
        let owners: BTreeSet<&OwnerName> = spec.terms.owners.iter().collect();
        let keys: BTreeSet<&KeyThumbprint> = spec.keys.iter().collect();
        assert!(record.terms.owners.iter().eq(owners));
        assert!(record.keys.iter().eq(keys));
        assert_eq!(record.terms.grants, spec.terms.grants);
        assert_eq!(record.terms.limits, spec.terms.limits);
        assert_eq!(record.expires_at, spec.expires_at);
    }
    for key in KEYS.into_iter().map(key).chain(PEERS.iter().copied()) {
        let holder = state.holder(&key).map(|holder| match holder {
            Holder::Agent(id) => Actor::Agent(id).to_string(),
            Holder::Operator(name) => Actor::Operator(name).to_string(),
            Holder::Service(name) => Actor::Service(name).to_string(),
            Holder::Node(number) => Actor::Node(number).to_string(),
            Holder::Instance(number) => format!("instance:{number}"),
            Holder::Login(_) => "login".to_owned(),
        });
        assert_eq!(holder, twin.holder(&key));
    }
    let subjects = (AGENTS.into_iter().map(crate::support::agent))
        .chain(OWNERS.into_iter().map(|name| Subject::Owner(owner(name))))
        .chain(SETS.into_iter().map(|name| Subject::GrantSet(set(name))))
        .chain([Subject::Everything]);
    for subject in subjects {
        assert_eq!(
            state.is_suspended(&subject),
            twin.suspended.contains_key(&subject)
        );
        let watermark = state.watermark(&subject).map(|revision| revision.0);
        assert_eq!(watermark, twin.watermark(&subject), "{subject}");
    }
    compare_issuers(world, twin);
}

fn compare_issuers(world: &World, twin: &ReferenceModel) {
    for (number, node) in (1..).zip(&twin.nodes) {
        let record = world.state.node(NodeNumber(number)).unwrap();
        assert_eq!(
            (
                record.quarantined,
                record.retiring,
                record.removed_at.is_some()
            ),
            (node.quarantined, node.retiring, node.removed)
        );
        assert_eq!(record.votes, node.votes);
        assert_eq!(
            record.newest_signing_key,
            twin.newest_of(number).map(SigningKeyNumber)
        );
    }
    assert_eq!(world.state.signing_keys().count(), twin.unexpired().count());
    for (number, issuer) in twin.unexpired() {
        let record = world.state.signing_key(SigningKeyNumber(number)).unwrap();
        let standing = match record.status {
            SigningKeyStatus::Open => Standing::Open,
            SigningKeyStatus::Retired(at) => Standing::Retired(at.0),
            SigningKeyStatus::Revoked(_) => Standing::Revoked,
        };
        assert_eq!(standing, issuer.standing);
        assert_eq!((record.node.0, record.epoch.0), (issuer.node, issuer.epoch));
        assert_eq!(record.opened_at.0, issuer.opened_at);
        let expiries = issuer.outlives.iter().map(Settings::signing_key_expiry_ms);
        assert_eq!(Some(record.expiry_ms), expiries.max());
    }
    for revocation in &twin.revocations {
        // An id that the horizon has just passed stays until the next command.
        if let model::Revocation::Token(token, at) = revocation
            && *at > twin.gc_horizon
        {
            let counts = twin.issuer(token.issuer().0).unwrap().standing != Standing::Revoked;
            if counts {
                assert_eq!(world.state.is_revoked(token), twin.is_revoked(token));
            }
        }
    }
}

proptest! {
    #![proptest_config(crate::support::histories::config(96))]

    #[test]
    fn state_machine_matches_the_reference_model(history in history(80)) {
        check_history(&history);
    }
}
