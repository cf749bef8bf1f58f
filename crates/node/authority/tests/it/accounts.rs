//! OAuth accounts: no generation can be claimed twice, whatever is repeated, delayed or restored.

use chancery_authority::{
    ACCOUNT_PROVIDER, ACCOUNT_TOKENS_PREFIX, Account, AccountPhase,
    AccountStep::{self, Claim, Close, Commit, Release, Reseal, SignOut},
    Answer, Command, Connection, Provider, Reason, Role, SealedSecret, SettingsChange,
};
use chancery_credential::ClusterId;

use crate::support::{
    World,
    gateway::{self, update_account},
    operator_spec, service_spec,
};

const KEY: &str = "0123456789abcdef";
const NEW_KEY: &str = "fedcba9876543210";

fn sealed(key_id: &str, bytes: &[u8]) -> SealedSecret {
    SealedSecret {
        key_id: key_id.to_owned(),
        ciphertext: [ACCOUNT_TOKENS_PREFIX, bytes].concat().into(),
    }
}

/// Tokens of the first sign-in.
fn tokens(byte: u8) -> SealedSecret {
    sealed(KEY, &[[0; 32], [byte; 32]].concat())
}

fn other_sign_in() -> SealedSecret {
    sealed(KEY, &[5; 64])
}

fn notes(secret: Option<SealedSecret>) -> Connection {
    let mut spec = gateway::connection("notes").spec;
    spec.provider = Some(Provider {
        kind: ACCOUNT_PROVIDER.to_owned(),
        settings: Vec::new(),
    });
    Connection { spec, secret }
}

fn put(world: &mut World, connection: Connection) -> Answer {
    let replaces = world.state.connection("notes").map(|it| it.changed_at);
    world.must("root", gateway::put(connection, replaces))
}

fn signed_in() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
    put(&mut world, notes(Some(tokens(0))));
    world
}

fn account(world: &World) -> Account {
    world
        .state
        .connection("notes")
        .unwrap()
        .account
        .clone()
        .unwrap()
}

fn accepts(world: &mut World, holder: u64, step: AccountStep) -> bool {
    let command = update_account(account(world).position, holder, step);
    world.by("service:g", command).is_ok()
}

#[test]
fn a_claim_excludes_others_for_ever_and_its_holder_may_commit_late() {
    let mut world = signed_in();
    let claim = update_account(account(&world).position, 1, Claim);
    world.must("rita", Command::AddService(service_spec("s")));
    assert_eq!(
        world.refused("service:s", claim.clone()),
        Reason::RoleMissing
    );
    assert!(!accepts(&mut world, 1, Commit(tokens(1))));
    assert!(accepts(&mut world, 1, Claim));
    assert!(accepts(&mut world, 1, Claim));
    assert!(!accepts(&mut world, 2, Reseal(tokens(9))));
    world.pass_ms(61_000);
    for step in [
        Claim,
        Release(0),
        SignOut,
        Commit(tokens(2)),
        Reseal(tokens(9)),
        Close(true),
    ] {
        assert!(!accepts(&mut world, 2, step));
    }
    assert!(account(&world).is_overdue(world.state.wall_clock_ms()));
    assert!(accepts(&mut world, 1, Commit(tokens(1))));
    assert_eq!(account(&world).tokens, Some(tokens(1)));
    assert_eq!(world.refused("service:g", claim), Reason::AccountChanged);
}

#[test]
fn a_release_a_reseal_and_a_sign_in_each_outdate_a_delayed_claim() {
    for step in [None, Some(Release(0)), Some(Reseal(tokens(9)))] {
        let mut world = signed_in();
        let claim = update_account(account(&world).position, 1, Claim);
        if let Some(step) = step {
            assert!(accepts(&mut world, 1, step));
        } else {
            put(&mut world, notes(Some(other_sign_in())));
        }
        assert_eq!(world.refused("service:g", claim), Reason::AccountChanged);
        assert!(accepts(&mut world, 2, Claim));
    }
}

#[test]
fn a_description_without_tokens_keeps_the_account_unless_it_differs() {
    let mut world = signed_in();
    let (before, mut changed) = (account(&world), notes(None));
    put(&mut world, notes(None));
    assert_eq!(account(&world), before);
    changed.spec.upstreams[0].port = 8443;
    put(&mut world, changed);
    assert_eq!(
        (account(&world).phase, account(&world).tokens),
        (AccountPhase::SignedOut, None)
    );
}

#[test]
fn a_removal_during_a_refresh_leaves_the_new_tokens_for_revocation() {
    let mut world = signed_in();
    assert!(accepts(&mut world, 1, Claim));
    world.must("root", gateway::remove("notes"));
    assert!(!accepts(&mut world, 2, Close(true)));
    assert!(accepts(&mut world, 1, Commit(tokens(1))));
    assert!(!accepts(&mut world, 2, Claim));
    assert!(accepts(&mut world, 2, Close(true)));
    assert_eq!(
        (account(&world).phase, account(&world).tokens),
        (AccountPhase::Revoked, None)
    );
}

fn with_approvals() -> World {
    let mut world = signed_in();
    for admin in ["anna", "ben"] {
        world.must(
            "root",
            Command::AddOperator(operator_spec(admin, &[Role::Admin])),
        );
    }
    let change = SettingsChange {
        two_person_approval: Some(true),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world
}

#[test]
fn a_pending_sign_in_survives_a_refresh_but_no_token_survives_a_restore() {
    let mut world = with_approvals();
    let Answer::Pending(number) = put(&mut world, notes(Some(other_sign_in()))) else {
        panic!("the sign-in did not wait for approval");
    };
    assert!(accepts(&mut world, 1, Claim) && accepts(&mut world, 1, Commit(tokens(1))));
    let pending = world.state.clone();
    world.must("anna", Command::Approve(number));
    assert_eq!(account(&world).tokens, Some(other_sign_in()));
    world.must("root", gateway::remove("notes"));
    for mut state in [pending, world.state.clone()] {
        state
            .succeed(
                ClusterId {
                    generation: 2,
                    random: 9,
                },
                None,
            )
            .unwrap();
        assert_eq!(state.all_pending().count(), 0);
        assert_eq!(
            state
                .connection("notes")
                .unwrap()
                .account
                .as_ref()
                .unwrap()
                .tokens,
            None
        );
    }
}

#[test]
fn a_gateway_changes_neither_the_sign_in_nor_the_key_without_approval() {
    let mut world = with_approvals();
    let resealed = sealed(NEW_KEY, &[0; 64]);
    let Answer::Pending(number) = put(&mut world, notes(Some(sealed(NEW_KEY, &[])))) else {
        panic!("the new key did not wait for approval");
    };
    for unapproved in [other_sign_in(), resealed.clone()] {
        assert!(!accepts(&mut world, 1, Reseal(unapproved.clone())));
        assert!(accepts(&mut world, 1, Claim));
        assert!(!accepts(&mut world, 1, Commit(unapproved)));
        assert!(accepts(&mut world, 1, Commit(tokens(1))));
    }
    // The approval brings back no spent token, and ends no claim.
    assert!(accepts(&mut world, 1, Claim));
    world.must("anna", Command::Approve(number));
    assert_eq!(account(&world).tokens, Some(tokens(1)));
    assert!(accepts(&mut world, 1, Commit(tokens(2))));
    assert!(accepts(&mut world, 1, Reseal(resealed)));
    assert!(!accepts(&mut world, 1, Reseal(tokens(2))));
}

#[test]
fn only_a_new_sign_in_replaces_the_tokens() {
    let mut world = signed_in();
    let replaces = world.state.connection("notes").map(|it| it.changed_at);
    let rotated = notes(gateway::connection("notes").secret);
    let mut disguised = notes(Some(sealed(NEW_KEY, &[])));
    disguised.spec.upstreams[0].port = 8443;
    for connection in [rotated, notes(Some(tokens(0))), disguised] {
        let reason = world.refused("root", gateway::put(connection, replaces));
        assert_eq!(reason, Reason::ConnectionInvalid);
    }
}

#[test]
fn a_signed_out_generation_is_never_claimed_again() {
    let mut world = signed_in();
    assert!(accepts(&mut world, 1, Claim) && accepts(&mut world, 1, SignOut));
    assert!(accepts(&mut world, 1, Reseal(tokens(9))));
    assert!(!accepts(&mut world, 1, Release(0)) && !accepts(&mut world, 1, Claim));
}
