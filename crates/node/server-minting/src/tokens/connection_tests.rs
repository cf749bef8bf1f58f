//! Tokens for connections.

use chancery_authority::{
    Command, Connection, ConnectionSpec, IdentityProviderSpec, People, Provider, ProviderKeySource,
    ProviderRule, SealedSecret, Upstream, UpstreamCredential,
};
use chancery_credential::{
    Algorithm, Claims, Conditions, Grant, Restrictions, Subject, ToolCalls, UnverifiedToken,
};
use chancery_revocation::{Verdict, check};
use chancery_server_replica::test_support::{agent, grant, key};

use super::{
    AssertionError, AssertionRequest, Bearer, Delegator, MintError, Requester, SignedIn,
    TokenRequest, authorize_stream,
    test_support::{MinterFixture, NOW, certificate},
};

const AUDIENCE: &str = "connection:github";

fn with_rule(audience: &str) -> Grant {
    let conditions = Conditions {
        tool_calls: vec![ToolCalls {
            tool: "/repos/*".parse().unwrap(),
            actions: Vec::new(),
            locations: Vec::new(),
            arguments: Vec::new(),
        }],
        ..Conditions::default()
    };
    Grant {
        limited: conditions.boxed(),
        ..grant(audience, &[], 0, true)
    }
}

/// Grants that match the audience, but do not open the connection.
fn near_misses() -> Vec<Grant> {
    let plain = |audience| grant(audience, &[], 0, true);
    let wildcards = [plain("*"), with_rule("*"), with_rule("connection:*")];
    wildcards.into_iter().chain([plain(AUDIENCE)]).collect()
}

/// A minter with two agents, each with a grant set of the same name. The grants of `wild` match the
/// connection's audience without allowing access. `triage` also has one that allows it.
fn node() -> MinterFixture {
    let mut node = MinterFixture::default();
    let both = [near_misses(), vec![with_rule(AUDIENCE)]].concat();
    for (name, grants) in [("wild", near_misses()), ("triage", both)] {
        (node.fixture).order(Command::RegisterAgent(agent(name, grants.clone())));
        node.fixture.order(Command::PutGrantSet {
            name: name.parse().unwrap(),
            grants,
            keep_tokens: false,
        });
    }
    node
}

fn create_connection(node: &mut MinterFixture) {
    create_with(node, None);
}

/// Registers the `github` connection, with `provider` if given, and otherwise with a secret.
fn create_with(node: &mut MinterFixture, provider: Option<Provider>) {
    let secret = provider.is_none().then(|| SealedSecret {
        key_id: "0".repeat(16),
        ciphertext: [7; 64].into(),
    });
    let connection = Box::new(Connection {
        spec: ConnectionSpec {
            name: "github".parse().unwrap(),
            upstreams: vec![Upstream {
                host: "api.example".to_owned(),
                port: 443,
                credential: UpstreamCredential::QueryParameter("key".to_owned()),
            }],
            mcp_path: String::new(),
            error_format: String::new(),
            key_variables: Vec::new(),
            placeholder_prefix: String::new(),
            base_url_variable: String::new(),
            base_url_path: String::new(),
            api_kind: None,
            provider,
        },
        secret,
    });
    node.fixture.order(Command::PutConnection {
        connection,
        replaces: None,
    });
}

fn mint(
    node: &MinterFixture,
    name: &str,
    delegator: Option<Delegator<'_>>,
) -> Result<String, &'static str> {
    mint_at(node, name, AUDIENCE, delegator)
}

fn mint_at(
    node: &MinterFixture,
    name: &str,
    audience: &str,
    delegator: Option<Delegator<'_>>,
) -> Result<String, &'static str> {
    let requester = Requester {
        agent: &agent(name, Vec::new()).id,
        key: key(name),
        certificate: Some(certificate()),
        certified: None,
        address: None,
        is_prefetch: false,
    };
    let requested = TokenRequest {
        audience: audience.parse().unwrap(),
        scopes: Default::default(),
        ttl_seconds: 0,
        until: 0,
        bearer: Bearer::No,
        algorithm: Algorithm::default(),
        narrowed: Restrictions::default(),
        tenant: None,
    };
    match node.minter.mint_for(requester, &requested, delegator) {
        Ok(minted) => Ok(minted.token),
        Err(MintError::Refused(refusal)) => Err(refusal.code().as_str()),
        Err(MintError::NotDelegated(refusal)) => Err(refusal.code().as_str()),
        Err(other) => panic!("{other}"),
    }
}

fn claims(token: &str) -> Claims {
    UnverifiedToken::parse(token).unwrap().claims().clone()
}

fn exchange(node: &MinterFixture, name: &str, token: &str) -> Result<String, &'static str> {
    let delegator = Delegator::Agent {
        extra: chancery_credential::ExtraClaims::NONE,
        key_id: UnverifiedToken::parse(token).unwrap().key_id(),
        claims: &claims(token),
        is_proved: true,
    };
    mint(node, name, Some(delegator))
}

#[test]
fn minting_for_a_connection_needs_a_grant_with_its_exact_audience_and_a_rule() {
    let mut node = node();
    let before = claims(&mint(&node, "wild", None).unwrap());
    assert!(before.set.is_empty(), "an ordinary audience so far");
    create_connection(&mut node);
    assert_eq!(mint(&node, "wild", None), Err("NOT_GRANTED"));

    let after = claims(&mint(&node, "triage", None).unwrap());
    let rules = with_rule(AUDIENCE).conditions().tool_calls.clone();
    assert_eq!(after.restrictions().tool_calls, rules);
    let created_at = node.fixture.state.connection("github").unwrap().created_at;
    assert!(before.rev < created_at && created_at <= after.rev);
}

#[test]
fn a_delegate_gets_the_overlap_with_whichever_of_its_grants_has_one() {
    let mut node = node();
    create_connection(&mut node);
    let grant = |tool: &str, methods: &[&str]| {
        let mut grant = with_rule(AUDIENCE);
        let rule = &mut grant.limited.as_mut().unwrap().tool_calls[0];
        rule.tool = tool.parse().unwrap();
        rule.actions = methods.iter().map(|it| it.parse().unwrap()).collect();
        grant
    };
    for (name, grants) in [
        ("lead", vec![grant("/repos/acme/*", &["GET"])]),
        (
            "app",
            vec![
                grant("/a", &[]),
                grant("/repos/acme/app/*", &["GET", "POST"]),
            ],
        ),
        ("any", vec![grant("/*", &[])]),
        ("keys", vec![grant("admin.keys", &[])]),
        ("issues", vec![grant("issues.*", &[])]),
    ] {
        node.fixture
            .order(Command::RegisterAgent(agent(name, grants)));
    }
    for (from, to, expected) in [
        ("lead", "app", Ok(grant("/repos/acme/app/*", &["GET"]))),
        ("any", "issues", Ok(grant("issues.*", &[]))),
        ("lead", "issues", Err("TOOL_CALLS_NOT_DELEGATED")),
        ("any", "keys", Err("TOOL_CALLS_NOT_DELEGATED")),
    ] {
        let token = exchange(&node, to, &mint(&node, from, None).unwrap());
        let rules = token.map(|it| claims(&it).restrictions().tool_calls.clone());
        assert_eq!(
            rules,
            expected.map(|it| it.conditions().tool_calls.clone()),
            "{from} → {to}"
        );
    }
}

#[test]
fn both_parties_of_an_exchange_need_a_grant_for_the_connection() {
    let mut node = node();
    let under_wildcard = mint(&node, "wild", None).unwrap();
    create_connection(&mut node);
    let refused = exchange(&node, "triage", &under_wildcard);
    assert_eq!(refused, Err("SUBJECT_TOKEN_NOT_IN_FORCE"));
    let token = mint(&node, "triage", None).unwrap();
    assert_eq!(exchange(&node, "wild", &token), Err("NOT_GRANTED"));
    let narrowed = exchange(&node, "triage", &token).unwrap();
    assert_eq!(claims(&narrowed).set, claims(&token).set);

    let for_person_in = |grant_set: &str| {
        let person = SignedIn {
            id: "spiffe://example.org/people/ann".parse().unwrap(),
            grant_set: grant_set.parse().unwrap(),
            expires_at: NOW.wall + 60,
            is_quarantined: &|_| false,
            tenant: None,
        };
        mint(&node, "triage", Some(Delegator::Person(&person))).map(drop)
    };
    assert_eq!(for_person_in("wild"), Err("PERSON_NOT_GRANTED"));
    assert_eq!(for_person_in("triage"), Ok(()));
}

#[test]
fn removing_a_connection_revokes_its_tokens_and_ends_minting() {
    let mut node = node();
    create_connection(&mut node);
    let (token, unrelated) = (mint(&node, "triage", None).unwrap(), node.token());
    let is_valid = |node: &MinterFixture, token: &str| {
        let verdict = check(token, &node.expected(), &node.fixture.view, &NOW);
        matches!(verdict, Verdict::Valid(..))
    };
    assert!(is_valid(&node, &token));
    (node.fixture).order(Command::RemoveConnection("github".parse().unwrap()));
    assert!(!is_valid(&node, &token) && is_valid(&node, &unrelated));
    for name in ["triage", "wild"] {
        assert_eq!(mint(&node, name, None), Err("CONNECTION_REMOVED"));
    }
}

#[test]
fn no_grant_covers_the_audience_of_assertions() {
    let mut node = node();
    let reserved = "urn:chancery:gateway:github";
    let grants = ["urn:*", reserved].map(|audience| grant(audience, &[], 0, true));
    (node.fixture).order(Command::RegisterAgent(agent("exact", grants.into())));
    for name in ["wild", "exact"] {
        for audience in [reserved, "URN:Chancery:gateway:github"] {
            assert_eq!(mint_at(&node, name, audience, None), Err("NOT_GRANTED"));
        }
        assert!(mint_at(&node, name, "urn:chancery:gateways", None).is_ok());
    }
}

#[test]
fn an_assertion_names_the_acting_agent_of_a_valid_token_for_the_connection() {
    let mut node = node();
    let older = mint(&node, "wild", None).unwrap();
    let provider = Provider {
        kind: "aws".to_owned(),
        settings: Vec::new(),
    };
    create_with(&mut node, Some(provider));
    let person = SignedIn {
        id: "spiffe://example.org/people/ann".parse().unwrap(),
        grant_set: "triage".parse().unwrap(),
        expires_at: NOW.wall + 60,
        is_quarantined: &|_| false,
        tenant: None,
    };
    let token = mint(&node, "triage", Some(Delegator::Person(&person))).unwrap();
    let unrelated = node.token();
    let trade = |node: &MinterFixture, token: &str| {
        node.minter.mint_assertion(AssertionRequest {
            key_id: UnverifiedToken::parse(token).unwrap().key_id(),
            token: &claims(token),
            gateway_key: key("edge"),
            address: None,
        })
    };

    let recorded = node.minter.records.waiting();
    let assertion = claims(&trade(&node, &token).unwrap());
    assert_eq!(node.minter.records.waiting(), recorded + 1);
    let triage = agent("triage", Vec::new()).id;
    assert_eq!((&assertion.sub, assertion.act.len()), (&triage, 0));
    assert_eq!(assertion.anc, [claims(&token).jti]);
    assert!(assertion.is_bearer() && assertion.restrictions().svid);

    let refused = trade(&node, &older);
    assert!(matches!(refused, Err(AssertionError::NotForConnection)));
    let refused = trade(&node, &unrelated);
    assert!(matches!(refused, Err(AssertionError::NoProvider(_))));
    (node.fixture).order(Command::Suspend(Subject::Agent(triage)));
    let refused = trade(&node, &token);
    assert!(matches!(refused, Err(AssertionError::Invalid(_))));
}

#[test]
fn a_stream_for_a_person_needs_the_persons_grant_and_names_the_agents_current_owners() {
    let mut node = node();
    create_connection(&mut node);
    let person = SignedIn {
        id: "spiffe://example.org/people/ann".parse().unwrap(),
        grant_set: "triage".parse().unwrap(),
        expires_at: NOW.wall + 60,
        is_quarantined: &|_| false,
        tenant: None,
    };
    let mut token = claims(&mint(&node, "triage", Some(Delegator::Person(&person))).unwrap());
    let owners = std::mem::replace(&mut token.own, vec!["previous".parse().unwrap()]);
    let authorize = |MinterFixture { fixture, .. }: &MinterFixture| {
        authorize_stream(
            &token,
            &fixture.state,
            &fixture.directory,
            token.exp * 1_000,
        )
    };
    assert!(authorize(&node).is_err(), "no provider names the person");
    node.fixture
        .order(Command::PutIdentityProvider(IdentityProviderSpec {
            name: "sso".parse().unwrap(),
            issuer: "https://issuer.example".to_owned(),
            audience: "chancery".to_owned(),
            keys: ProviderKeySource::Given("{}".to_owned()),
            review_url: String::new(),
            rules: vec![ProviderRule {
                claims: Vec::new(),
                agent: "spiffe://example.org/people/{sub}".to_owned(),
                like: None,
                lifetime_ms: 3_600_000,
                people: Some(Box::new(People {
                    grant_set: person.grant_set.clone(),
                    agents: Vec::new(),
                })),
                operators: None,
            }],
            tenant: String::new(),
            account_claim: String::new(),
        }));
    assert_eq!(authorize(&node).unwrap().owners, owners);
    node.fixture.order(Command::PutGrantSet {
        name: person.grant_set,
        grants: near_misses(),
        keep_tokens: true,
    });
    assert!(authorize(&node).is_err());
}
