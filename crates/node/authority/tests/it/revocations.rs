//! How suspending, resuming, revoking and removing affect existing tokens and minting. Tokens are
//! minted and validated as on a node.

use crate::support::{World, agent, agent_spec, grant, key, owner, set};
use chancery_authority::{Answer, Command, Reason};
use chancery_credential::{
    EpochNumber, NodeNumber, SigningKeyNumber, Subject, TokenId, UnverifiedToken,
};

/// A cluster with one token for each of three agents: `a` (owner alice, grant set `base`), `b`
/// (owner bob, no grant set) and `c` (both owners, `base`).
struct Fixture {
    world: World,
    signing_key: SigningKeyNumber,
    tokens: [String; 3],
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Fixture {
    fn new() -> Self {
        let mut world = World::with_owners_and_set();
        for (name, owners, sets) in [
            ("a", vec!["alice"], vec!["base"]),
            ("b", vec!["bob"], vec![]),
            ("c", vec!["alice", "bob"], vec!["base"]),
        ] {
            let mut spec = agent_spec(name);
            spec.terms_mut().owners = owners.into_iter().map(owner).collect();
            spec.terms_mut().grant_sets = sets.into_iter().map(set).collect();
            world.must("rita", Command::RegisterAgent(spec));
        }
        let issuer = world.open_signing_key(1, 100);
        let tokens = NAMES.map(|name| world.mint(name, issuer).unwrap());
        Self {
            world,
            signing_key: issuer,
            tokens,
        }
    }

    /// The current verdict on each token.
    fn validated(&self) -> [&'static str; 3] {
        [0, 1, 2].map(|at| self.world.validate(&self.tokens[at]))
    }

    /// The outcome of minting again: a verdict on the new token, or the refusal.
    fn minting(&self) -> [String; 3] {
        NAMES.map(|name| match self.world.mint(name, self.signing_key) {
            Ok(token) => self.world.validate(&token).to_owned(),
            Err(refusal) => refusal,
        })
    }

    fn token_id(&self, at: usize) -> TokenId {
        UnverifiedToken::parse(&self.tokens[at])
            .unwrap()
            .claims()
            .jti
    }
}

#[test]
fn the_fixtures_tokens_are_valid_and_its_agents_can_mint_before_any_revocation() {
    let fixture = Fixture::new();
    assert_eq!(fixture.validated(), ["VALID"; 3]);
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn revoking_one_token_affects_no_other_token_or_mint() {
    let mut fixture = Fixture::new();
    let token = fixture.token_id(0);
    let agent = Some(crate::support::agent_id("a"));
    fixture
        .world
        .must("agent:a", Command::RevokeToken { token, agent });
    assert_eq!(fixture.validated(), ["TOKEN_REVOKED", "VALID", "VALID"]);
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn suspension_revokes_tokens_and_blocks_minting_until_resumed() {
    let owner_of = |name: &str| Subject::Owner(owner(name));
    for (subject, validated, minting) in [
        (
            agent("a"),
            ["AGENT_REVOKED", "VALID", "VALID"],
            ["AGENT_SUSPENDED", "VALID", "VALID"],
        ),
        (
            owner_of("alice"),
            ["OWNER_REVOKED", "VALID", "OWNER_REVOKED"],
            ["OWNER_SUSPENDED", "VALID", "OWNER_SUSPENDED"],
        ),
        (
            Subject::GrantSet(set("base")),
            ["GRANT_SET_REVOKED", "VALID", "GRANT_SET_REVOKED"],
            // They still mint under their own grants, but not under the set.
            ["VALID", "VALID", "VALID"],
        ),
        (
            Subject::Everything,
            ["EVERYTHING_REVOKED"; 3],
            ["EVERYTHING_SUSPENDED"; 3],
        ),
    ] {
        let mut fixture = Fixture::new();
        fixture.world.must("rob", Command::Suspend(subject.clone()));
        assert_eq!(fixture.validated(), validated, "{subject}");
        assert_eq!(fixture.minting(), minting, "{subject}");
        fixture.world.must("rob", Command::Resume(subject.clone()));
        assert_eq!(
            fixture.validated(),
            validated,
            "{subject}: revoked for good"
        );
        assert_eq!(fixture.minting(), ["VALID"; 3], "{subject}");
    }
}

#[test]
fn nothing_is_minted_under_a_suspended_set() {
    let mut fixture = Fixture::new();
    fixture
        .world
        .must("rob", Command::Suspend(Subject::GrantSet(set("base"))));
    let token = fixture.world.mint("a", fixture.signing_key).unwrap();
    assert_eq!(UnverifiedToken::parse(&token).unwrap().claims().set, []);
    let mut spec = agent_spec("a");
    spec.terms_mut().grants = [].into();
    spec.terms_mut().grant_sets = [set("base")].into();
    let keep_tokens = true;
    fixture.world.must(
        "rita",
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        },
    );
    let refusal = fixture.world.mint("a", fixture.signing_key).unwrap_err();
    assert_eq!(refusal, "NOTHING_GRANTED");
}

#[test]
fn revoke_tokens_says_whether_the_subject_can_mint_again() {
    let mut fixture = Fixture::new();
    let answer = fixture.world.must("rob", Command::RevokeTokens(agent("a")));
    assert_eq!(answer, Answer::MayMintAnew(true));
    assert_eq!(fixture.validated(), ["AGENT_REVOKED", "VALID", "VALID"]);
    assert_eq!(fixture.minting(), ["VALID"; 3]);

    fixture
        .world
        .must("rob", Command::Suspend(Subject::Owner(owner("alice"))));
    let answer = fixture.world.must("rob", Command::RevokeTokens(agent("a")));
    assert_eq!(answer, Answer::MayMintAnew(false), "its owner is suspended");
    let answer = fixture.world.must("rob", Command::RevokeTokens(agent("b")));
    assert_eq!(answer, Answer::MayMintAnew(true));
    let answer = fixture
        .world
        .must("rob", Command::RevokeTokens(Subject::Everything));
    assert_eq!(answer, Answer::MayMintAnew(true));
    assert_eq!(
        fixture.validated(),
        ["AGENT_REVOKED", "AGENT_REVOKED", "OWNER_REVOKED"]
    );
}

#[test]
fn removing_an_agent_revokes_its_tokens_and_frees_its_id() {
    let mut fixture = Fixture::new();
    fixture
        .world
        .must("rita", Command::RemoveAgent(crate::support::agent_id("a")));
    assert_eq!(fixture.validated(), ["AGENT_REVOKED", "VALID", "VALID"]);
    assert_eq!(fixture.minting(), ["UNKNOWN_KEY", "VALID", "VALID"]);
    fixture
        .world
        .must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(
        fixture.validated(),
        ["AGENT_REVOKED", "VALID", "VALID"],
        "revoked for good"
    );
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn removing_and_registering_again_does_not_undo_a_suspension() {
    let mut fixture = Fixture::new();
    fixture.world.must("rob", Command::Suspend(agent("a")));
    fixture
        .world
        .must("rita", Command::RemoveAgent(crate::support::agent_id("a")));
    fixture
        .world
        .must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(fixture.minting(), ["AGENT_SUSPENDED", "VALID", "VALID"]);
    fixture
        .world
        .must("rita", Command::RemoveAgent(crate::support::agent_id("a")));
    fixture.world.must("rob", Command::Resume(agent("a")));
    assert_eq!(
        fixture.world.refused("rob", Command::Resume(agent("a"))),
        Reason::AgentUnknown
    );
    fixture
        .world
        .must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn resume_reports_whether_another_suspension_still_blocks_the_subject_from_minting() {
    let mut fixture = Fixture::new();
    for subject in [
        agent("a"),
        Subject::Owner(owner("alice")),
        Subject::Everything,
    ] {
        fixture.world.must("rob", Command::Suspend(subject));
    }
    let mut resumed = |subject| fixture.world.must("rob", Command::Resume(subject));
    assert_eq!(resumed(Subject::Everything), Answer::MayMintAnew(true));
    assert_eq!(
        resumed(agent("a")),
        Answer::MayMintAnew(false),
        "its owner is suspended"
    );
    let alice = Subject::Owner(owner("alice"));
    assert_eq!(resumed(alice), Answer::MayMintAnew(true));
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn revoking_a_signing_key_epoch_or_node_invalidates_its_tokens() {
    for command in [
        Command::RevokeSigningKey(SigningKeyNumber(1)),
        Command::RevokeEpoch(EpochNumber(1)),
        Command::RevokeNode(NodeNumber(1)),
    ] {
        let mut fixture = Fixture::new();
        fixture.world.must("root", command.clone());
        assert_eq!(fixture.validated(), ["ISSUER_REVOKED"; 3], "{command:?}");
        // Tokens forged with the stolen key and a current `rev` are refused too.
        assert_eq!(fixture.minting(), ["ISSUER_REVOKED"; 3], "{command:?}");
        if let Command::RevokeNode(number) = command {
            fixture.world.readmit(number.0);
        }
        fixture.signing_key = fixture.world.open_signing_key(1, 100);
        assert_eq!(fixture.validated(), ["ISSUER_REVOKED"; 3], "{command:?}");
        assert_eq!(
            fixture.minting(),
            ["VALID"; 3],
            "by other issuers: {command:?}"
        );
    }
}

#[test]
fn a_retired_signing_key_verifies_only_tokens_from_before_its_retirement() {
    let mut fixture = Fixture::new();
    fixture
        .world
        .must("node:1", Command::RetireSigningKey(fixture.signing_key));
    assert_eq!(fixture.validated(), ["VALID"; 3]);
    let successor = fixture.world.open_signing_key(1, 200);
    // The old key signs again, with a `rev` from after its retirement.
    assert_eq!(fixture.minting(), ["AFTER_RETIREMENT"; 3]);
    fixture
        .world
        .must("node:1", Command::ExpireSigningKey(fixture.signing_key));
    assert_eq!(fixture.validated(), ["ISSUER_EXPIRED"; 3]);
    fixture.signing_key = successor;
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn an_update_that_takes_something_away_revokes_tokens_unless_asked_to_keep_them() {
    let narrowed = || {
        let mut spec = agent_spec("b");
        spec.terms_mut().owners = [owner("bob")].into();
        spec.terms_mut().grants = [grant("files:other")].into();
        spec
    };
    let mut fixture = Fixture::new();
    let (spec, keep_tokens) = (narrowed(), false);
    let answer = fixture.world.must(
        "rita",
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        },
    );
    assert_eq!(answer, Answer::TokensRevoked(true));
    assert_eq!(fixture.validated(), ["VALID", "AGENT_REVOKED", "VALID"]);
    assert_eq!(fixture.minting(), ["VALID"; 3]);

    let mut fixture = Fixture::new();
    let (spec, keep_tokens) = (narrowed(), true);
    let answer = fixture.world.must(
        "rita",
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        },
    );
    assert_eq!(answer, Answer::TokensRevoked(false));
    assert_eq!(fixture.validated(), ["VALID"; 3]);
}

/// An update sends back the whole registration that was read before, including what another
/// operator has taken away since.
#[test]
fn an_update_based_on_a_stale_read_does_not_undo_a_narrowing() {
    let mut fixture = Fixture::new();
    let previous = agent_spec("b");
    let mut narrowed = previous.clone();
    narrowed.terms_mut().grants = [grant("files:other")].into();
    let update = |spec: &chancery_authority::AgentSpec, changed_at| Command::UpdateAgent {
        spec: spec.clone(),
        keep_tokens: false,
        changed_at: Some(changed_at),
    };
    let changed_at =
        |fixture: &Fixture| fixture.world.state.agent(&previous.id).unwrap().changed_at;
    let read = changed_at(&fixture);
    fixture.world.must("rita", update(&narrowed, read));
    let late = fixture.world.refused("rita", update(&previous, read));
    assert_eq!(late, chancery_authority::Reason::AgentChanged);
    let stands = fixture.world.state.agent(&previous.id).unwrap();
    assert_eq!(stands.terms.grants, narrowed.terms.grants);

    let read = changed_at(&fixture);
    fixture.world.must("rita", update(&previous, read));
}

#[test]
fn removing_an_agents_key_revokes_its_tokens_but_adding_one_does_not() {
    let mut fixture = Fixture::new();
    let mut spec = agent_spec("b");
    spec.terms_mut().owners = [owner("bob")].into();
    spec.keys = [key("b"), key("b-2")].into();
    let both = Command::UpdateAgent {
        spec: spec.clone(),
        keep_tokens: false,
        changed_at: None,
    };
    assert_eq!(
        fixture.world.must("rita", both),
        Answer::TokensRevoked(false)
    );
    assert_eq!(fixture.validated(), ["VALID"; 3]);
    let directory = &fixture.world.consumers.directory;
    let generation = directory.authorization_generation();
    assert!(directory.principal(&key("b-2")).is_some());

    spec.keys = [key("b-2")].into();
    let keep_tokens = false;
    let answer = fixture.world.must(
        "rita",
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        },
    );
    assert_eq!(answer, Answer::TokensRevoked(true));
    assert_eq!(fixture.validated(), ["VALID", "AGENT_REVOKED", "VALID"]);
    let directory = &fixture.world.consumers.directory;
    assert!(directory.principal(&key("b")).is_none());
    assert!(directory.authorization_generation() > generation);
}

#[test]
fn narrowing_a_grant_set_revokes_the_tokens_minted_under_it() {
    let put = |grants: &[&str], keep_tokens| Command::PutGrantSet {
        name: set("base"),
        grants: grants.iter().map(|text| grant(text)).collect(),
        keep_tokens,
    };
    let mut fixture = Fixture::new();
    let answer = fixture
        .world
        .must("rita", put(&["mail:send", "mail:list"], false));
    assert_eq!(answer, Answer::TokensRevoked(false), "it widened");
    let answer = fixture.world.must("rita", put(&["mail:send"], true));
    assert_eq!(answer, Answer::TokensRevoked(false), "asked to keep");
    assert_eq!(fixture.validated(), ["VALID"; 3]);
    let answer = fixture.world.must("rita", put(&[], false));
    assert_eq!(answer, Answer::TokensRevoked(true));
    assert_eq!(
        fixture.validated(),
        ["GRANT_SET_REVOKED", "VALID", "GRANT_SET_REVOKED"]
    );
}

#[test]
fn tokens_older_than_the_gc_horizon_are_refused() {
    let mut fixture = Fixture::new();
    fixture.world.must("rob", Command::RevokeTokens(agent("b")));
    let revoked_at = fixture.world.state.revision();
    let fresh = fixture.world.mint("b", fixture.signing_key).unwrap();
    fixture
        .world
        .must("node:1", Command::RaiseGcHorizon(revoked_at));
    // Revoked tokens are still invalid, although their watermark is dropped.
    assert_eq!(fixture.validated(), ["BELOW_FLOOR"; 3]);
    assert_eq!(fixture.world.validate(&fresh), "VALID");
    assert_eq!(fixture.minting(), ["VALID"; 3]);
}

#[test]
fn a_revoked_id_leaves_the_view_at_the_gc_horizon_and_its_token_stays_refused() {
    let mut fixture = Fixture::new();
    let [old, new] = [(); 2].map(|()| {
        let minted = fixture.world.mint("a", fixture.signing_key).unwrap();
        let claims = chancery_credential::UnverifiedToken::parse(&minted).unwrap();
        let (token, agent) = (claims.claims().jti, None);
        fixture
            .world
            .must("rob", Command::RevokeToken { token, agent });
        (minted, fixture.world.state.revision(), token)
    });
    assert_eq!(fixture.world.state.gc_horizon_due(old.1), Some(old.1));
    fixture.world.must("node:1", Command::RaiseGcHorizon(old.1));
    let changes = fixture.world.state.view().unwrap().changes;
    let is_listed = |id| changes.contains(&chancery_revocation::Change::TokenRevoked(id));
    assert_eq!([old.2, new.2].map(is_listed), [false, true]);
    assert_eq!(fixture.world.validate(&old.0), "BELOW_FLOOR");
    assert_eq!(fixture.world.validate(&new.0), "TOKEN_REVOKED");
    fixture.world.must("node:1", Command::Tick);
    assert_eq!(fixture.world.state.revoked_tokens(fixture.signing_key), 1);
}

#[test]
fn resuming_or_revoking_an_unknown_subject_is_rejected() {
    let mut fixture = Fixture::new();
    for (subject, reason) in [
        (agent("x"), Reason::AgentUnknown),
        (Subject::Owner(owner("x")), Reason::OwnerUnknown),
        (Subject::GrantSet(set("x")), Reason::GrantSetUnknown),
    ] {
        for command in [Command::Resume, Command::RevokeTokens] {
            assert_eq!(
                fixture.world.refused("rob", command(subject.clone())),
                reason
            );
        }
    }
}

#[test]
fn removing_a_grant_set_requires_that_no_agent_has_it_and_revokes_its_tokens() {
    let mut fixture = Fixture::new();
    let remove = || Command::RemoveGrantSet(set("base"));
    assert_eq!(
        fixture.world.refused("rita", remove()),
        Reason::GrantSetInUse
    );
    for (name, owned_by) in [("a", "alice"), ("c", "alice")] {
        let mut spec = agent_spec(name);
        spec.terms_mut().owners = [owner(owned_by)].into();
        let keep_tokens = true;
        fixture.world.must(
            "rita",
            Command::UpdateAgent {
                spec,
                keep_tokens,
                changed_at: None,
            },
        );
    }
    assert_eq!(fixture.validated(), ["VALID"; 3], "asked to keep");
    fixture.world.must("rita", remove());
    assert_eq!(
        fixture.validated(),
        ["GRANT_SET_REVOKED", "VALID", "GRANT_SET_REVOKED"]
    );
    assert_eq!(
        fixture.world.refused("rita", remove()),
        Reason::GrantSetUnknown
    );
    assert!(
        fixture
            .world
            .consumers
            .directory
            .grant_set(&set("base"))
            .is_none()
    );
}

#[test]
fn the_rejection_for_resuming_or_revoking_an_unknown_subject_includes_its_name() {
    let mut world = World::with_owners_and_set();
    for (subject, name) in [
        (agent("ghost"), "/ghost"),
        (Subject::Owner(owner("nobody")), "nobody"),
        (Subject::GrantSet(set("nothing")), "nothing"),
    ] {
        for command in [Command::Resume, Command::RevokeTokens] {
            let rejection = world.by("rob", command(subject.clone())).unwrap_err();
            assert!(rejection.to_string().contains(name), "{rejection}");
        }
    }
}
