//! What may be minted, and what no longer may be after a change.

use chancery_authority::{Command, SettingsChange, WhenBehind};
use chancery_credential::{
    Algorithm, Conditions, Grant, Restrictions, StatusPosition, Subject, ToolCalls, UnverifiedToken,
};
use chancery_revocation::{Now, Proof, Reason, Verdict, validate};
use chancery_server_replica::test_support::{agent, grant, key};

use super::{
    MintError, Requester, TokenRequest,
    authorize::{Bearer, MintRefusal},
    test_support::{FRESH, MinterFixture, NOW, ROOM, certificate, wanted_for},
};

const LEDGER: &str = "https://ledger.example/v1";

impl MinterFixture {
    fn refusal(&self, requested: &TokenRequest) -> MintRefusal {
        match self.mint(requested) {
            Err(MintError::Refused(refusal)) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    fn validated(&self, token: &str) -> Verdict<()> {
        let proof = Proof {
            certificate: Some(certificate()),
        };
        match validate(token, &self.expected(), &proof, &self.fixture.view, &NOW) {
            Verdict::Valid(_, standing) => Verdict::Valid((), standing),
            Verdict::Refused(reason) => Verdict::Refused(reason),
            Verdict::Behind(behind) => Verdict::Behind(behind),
            _ => Verdict::Stale,
        }
    }
}

fn requested(audience: &str, scopes: &str) -> TokenRequest {
    TokenRequest {
        audience: audience.parse().unwrap(),
        scopes: scopes.parse().unwrap(),
        ttl_seconds: 0,
        until: 0,
        bearer: Bearer::No,
        algorithm: Algorithm::default(),
        narrowed: Restrictions::default(),
        tenant: None,
    }
}

#[test]
fn one_grant_has_to_cover_all_that_is_asked() {
    let node = MinterFixture::default();
    assert!(node.mint(&requested(LEDGER, "ledger:read")).is_ok());
    for (audience, scopes) in [
        (LEDGER, "ledger:write"),
        (LEDGER, "ledger:read mail:send"),
        ("https://mail.example/v1", "ledger:read"),
        ("https://other.example/v1", "ledger:read"),
    ] {
        let refusal = node.refusal(&requested(audience, scopes));
        assert!(
            matches!(refusal, MintRefusal::NotGranted { .. }),
            "{audience} {scopes}: {refusal}"
        );
    }
}

/// A cached status list shows a new token as valid until the next revocation.
#[test]
fn a_status_list_token_revoked_during_its_mint_is_not_returned() {
    let mut node = MinterFixture::default();
    node.fixture.order(Command::PutAudience {
        audience: LEDGER.parse().unwrap(),
        algorithm: None,
        status_list: Some(true),
        agent: None,
        introspection: Default::default(),
        token_rules: Default::default(),
    });
    let token = node.mint(&requested(LEDGER, "ledger:read")).unwrap();
    let claims = UnverifiedToken::parse(&token).unwrap().claims().clone();
    let (minter, list) = (&node.minter, StatusPosition::of(&claims.jti).list);
    let track = || minter.track_for_revocation(&minter.status_lists.issued, list, &claims);
    assert_eq!(track(), Ok(()));
    let subject = Subject::Agent(node.agent.clone());
    node.fixture.order(Command::Suspend(subject));
    assert_eq!(track(), Err(super::certify::TrackError::Revoked));
}

#[test]
fn a_grant_limits_lifetime_and_bearer_tokens() {
    let node = MinterFixture::default();
    let bearer = |audience, scopes| TokenRequest {
        bearer: Bearer::Yes,
        ..requested(audience, scopes)
    };
    assert!(
        node.mint(&bearer("https://mail.example/v1", "mail:send"))
            .is_ok()
    );
    let refusal = node.refusal(&bearer(LEDGER, "ledger:read"));
    assert_eq!(refusal, MintRefusal::BearerNotGranted);

    let persistent = |seconds| TokenRequest {
        ttl_seconds: seconds,
        ..requested("https://mail.example/v1", "mail:send")
    };
    assert!(node.mint(&persistent(60)).is_ok());
    let (asked, cap) = (61, 60);
    assert_eq!(
        node.refusal(&persistent(61)),
        MintRefusal::TtlOverCap { asked, cap }
    );
}

#[test]
fn a_suspended_agent_cannot_mint_until_resumed() {
    let mut node = MinterFixture::default();
    let requested = requested(LEDGER, "ledger:read");
    let held = node.mint(&requested).unwrap();
    let subjects = [
        Subject::Agent(node.agent.clone()),
        Subject::Owner("payments".parse().unwrap()),
        Subject::Everything,
    ];
    for subject in subjects {
        node.fixture.order(Command::Suspend(subject.clone()));
        let refusal = node.refusal(&requested);
        assert!(
            refusal.code().as_str().ends_with("_SUSPENDED"),
            "{subject}: {refusal}"
        );
        node.fixture.order(Command::Resume(subject));
        let again = node.mint(&requested).unwrap();
        assert!(matches!(node.validated(&again), Verdict::Valid(..)));
    }
    assert!(
        matches!(node.validated(&held), Verdict::Refused(_)),
        "revoked for good"
    );
}

/// The key still belonged to the agent when the request arrived.
#[test]
fn an_agent_cannot_mint_with_a_key_removed_from_its_registration() {
    let mut node = MinterFixture::default();
    let mut spec = agent("billing", Vec::new());
    let read = grant("https://ledger.example/*", &["ledger:read"], 0, false);
    spec.terms_mut().grants = [read].into();
    spec.keys = [key("another")].into();
    node.fixture.order(Command::UpdateAgent {
        spec,
        keep_tokens: true,
        changed_at: None,
    });
    let refused = node.mint(&requested(LEDGER, "ledger:read")).unwrap_err();
    assert!(matches!(refused, MintError::KeyLost(_)), "{refused}");
}

#[test]
fn an_issuer_that_was_revoked_signs_nothing_more() {
    let mut node = MinterFixture::default();
    let requested = requested(LEDGER, "ledger:read");
    let held = node.mint(&requested).unwrap();
    let number = node.minter.signer.active().unwrap().number;
    node.fixture.order(Command::RevokeSigningKey(number));
    let refused = node.mint(&requested).unwrap_err();
    assert!(matches!(refused, MintError::NoSigningKey), "{refused}");
    assert_eq!(
        node.validated(&held),
        Verdict::Refused(Reason::IssuerRevoked(number))
    );
}

#[test]
fn a_node_without_a_read_lease_mints_nothing() {
    let mut node = MinterFixture::default();
    node.minter.clock = Now {
        boot: NOW.boot.plus(FRESH),
        ..NOW
    };
    // A stale node cannot deny a request either, because a grant may have been added meanwhile.
    for scope in ["ledger:read", "ledger:write"] {
        let refused = node.mint(&requested(LEDGER, scope)).unwrap_err();
        assert!(matches!(refused, MintError::Stale), "{scope}: {refused}");
    }
}

#[test]
fn a_mint_fails_without_a_record_unless_dropping_is_allowed() {
    let mut node = MinterFixture::default();
    let requested = requested(LEDGER, "ledger:read");
    for _ in 0..ROOM {
        node.mint(&requested).unwrap();
    }
    let refused = node.mint(&requested).unwrap_err();
    assert!(matches!(refused, MintError::RecordError(_)), "{refused}");
    assert_eq!(node.minter.records.waiting(), ROOM);

    node.fixture.order(Command::SetSettings(SettingsChange {
        records_when_behind: Some(WhenBehind::Drop),
        ..SettingsChange::default()
    }));
    node.mint(&requested).unwrap();
    assert_eq!(node.minter.records.waiting(), ROOM, "it was dropped");
    let refused = node.mint(&requested).unwrap_err();
    assert!(
        matches!(refused, MintError::RecordError(_)),
        "no more are dropped than the file says may be: {refused}"
    );
}

/// What is refused after the signature leaves no record either.
#[test]
fn a_refused_mint_leaves_no_issuance_record() {
    let mut node = MinterFixture::default();
    let requested = requested(LEDGER, "ledger:read");
    node.mint(&requested).unwrap();
    assert_eq!(node.minter.records.waiting(), 1);
    node.minter.clock = Now {
        boot: NOW.boot.plus(FRESH),
        ..NOW
    };
    node.mint(&requested).unwrap_err();
    assert_eq!(node.minter.records.waiting(), 1);
}

#[test]
fn a_grant_that_limits_tools_still_allows_a_jwt_svid() {
    let mut node = MinterFixture::default();
    let limits = Conditions {
        depth: Some(1),
        tool_calls: vec![ToolCalls {
            tool: "pay".parse().unwrap(),
            actions: Vec::new(),
            locations: Vec::new(),
            arguments: Vec::new(),
        }],
        ..Conditions::default()
    };
    let limited = Grant {
        limited: limits.boxed(),
        ..grant("https://pay.example/v1", &["pay:send"], 0, true)
    };
    let spec = agent(
        "buyer",
        vec![limited, grant(LEDGER, &["ledger:read"], 0, false)],
    );
    let id = spec.id.clone();
    node.fixture.order(Command::RegisterAgent(spec));
    let requester = Requester {
        agent: &id,
        key: key("buyer"),
        certificate: Some(certificate()),
        certified: None,
        address: None,
        is_prefetch: false,
    };
    let svid = |audience| TokenRequest {
        bearer: Bearer::Yes,
        narrowed: Restrictions {
            svid: true,
            ..Restrictions::default()
        },
        ..requested(audience, "")
    };
    let mint = |audience| node.minter.mint_for(requester, &svid(audience), None);
    assert!(mint("https://pay.example/v1").is_ok());
    let Err(MintError::Refused(refusal)) = mint(LEDGER) else {
        panic!("it was not refused");
    };
    assert!(refusal.remedy().contains("add `bearer`"), "{refusal}");
}

#[test]
fn a_token_cannot_outlive_the_credential_used_to_request_it() {
    let node = MinterFixture::default();
    let until = |until| TokenRequest {
        until,
        ..requested(LEDGER, "ledger:read")
    };
    let token = node.mint(&until(NOW.wall + 7)).unwrap();
    let claims = UnverifiedToken::parse(&token).unwrap().claims().clone();
    assert_eq!(claims.exp, NOW.wall + 7);
    let refusal = node.refusal(&until(NOW.wall));
    assert_eq!(refusal.code(), "PLATFORM_TOKEN_INVALID");
}

#[test]
fn a_node_without_the_shared_key_is_unready_and_refuses_only_es256_tokens() {
    let node = MinterFixture::default();
    let es256 = wanted_for("https://ledger.example/es256");
    node.mint(&es256).unwrap();
    assert!(!node.minter.signer.refuses_es256(&node.minter.view));
    node.minter.signer.set_shared(None);
    assert!(node.minter.signer.refuses_es256(&node.minter.view));
    assert!(matches!(node.mint(&es256), Err(MintError::NoSigningKey)));
    node.mint(&wanted_for(LEDGER)).unwrap();
}
