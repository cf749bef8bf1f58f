//! For any sequence of requests, a delegated token allows no more than each party may do, and
//! becomes invalid with any token that it derives from.

use std::collections::BTreeSet;

use chancery_authority::{Command, Principal};
use chancery_credential::{
    Algorithm, ArgumentLimit, ArgumentValues, CertificateThumbprint, Claims, Conditions, Grant,
    KeyId, Restrictions, SigningKey, SpiffeId, Subject, ToolCalls, UnverifiedToken,
    covers_tool_calls,
};
use chancery_revocation::{Facts, Limits, Verdict, validate_facts};
use chancery_server_listener::caller::CertifiedCaller;
use chancery_server_replica::test_support::{agent, grant, key};
use proptest::{
    bool::weighted,
    collection::vec,
    option,
    prelude::*,
    sample::{select, subsequence},
};

use super::{
    Bearer, Delegator, Requester, SignedIn, TokenRequest,
    certify::authorise_certificate,
    test_support::{MinterFixture, NOW},
};

const AGENTS: usize = 4;
const AUDIENCES: [&str; 2] = ["https://ledger.example/v1", "https://ledger.example/v2"];
const SCOPES: [&str; 3] = ["a", "b", "c"];
/// The bound on steps per test case: below the recorder's capacity, because nothing drains it.
const STEPS: usize = 14;

#[derive(Clone, Debug)]
enum Step {
    Mint(Mint),
    /// Suspends the agent with this index, or the person if the index is `AGENTS`.
    Suspend(usize),
    Resume(usize),
}

#[derive(Clone, Debug)]
struct Mint {
    agent: usize,
    /// The subject token: 0 for the person's token, `None` for a plain mint with the agent's own
    /// key.
    from: Option<usize>,
    audience: usize,
    scopes: Vec<&'static str>,
    most: Option<u64>,
    bearer: Bearer,
    /// Whether to request a JWT-SVID, which has no other restrictions.
    svid: bool,
    ttl_seconds: u32,
    may_act: Option<usize>,
    /// The token whose claims the agent's certificate has, if it calls with one.
    certificate: Option<usize>,
    /// Whether the token is bound to a key of the agent, and not to its certificate.
    by_key: bool,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let mint = (
        0..AGENTS,
        option::weighted(0.8, 0..STEPS),
        0..AUDIENCES.len(),
        subsequence(SCOPES.to_vec(), 0..=3),
        option::of(1..200_u64),
        select(vec![Bearer::No, Bearer::Yes, Bearer::AsGranted]),
        weighted(0.1),
        0..400_u32,
        option::weighted(0.9, 0..AGENTS),
        option::weighted(0.3, 0..STEPS),
        any::<bool>(),
    );
    let mint = mint.prop_map(
        |(
            agent,
            from,
            audience,
            scopes,
            most,
            bearer,
            svid,
            ttl_seconds,
            may_act,
            certificate,
            by_key,
        )| {
            Step::Mint(Mint {
                agent,
                from,
                audience,
                scopes,
                most,
                bearer,
                svid,
                ttl_seconds,
                may_act,
                certificate,
                by_key,
            })
        },
    );
    let step = prop_oneof![
        12 => mint,
        1 => (0..=AGENTS).prop_map(Step::Suspend),
        1 => (0..=AGENTS).prop_map(Step::Resume),
    ];
    vec(step, 1..STEPS)
}

/// A token, and what the test knows of it.
struct Held {
    key_id: KeyId,
    claims: Claims,
    /// The indexes of the agents and the person in the token's delegation chain.
    chain: BTreeSet<usize>,
    is_ended: bool,
}

struct World {
    node: MinterFixture,
    held: Vec<Held>,
    suspended: BTreeSet<usize>,
}

fn name(number: usize) -> String {
    match number {
        AGENTS => "people/ann".to_owned(),
        number => format!("agent-{number}"),
    }
}

fn id(number: usize) -> SpiffeId {
    format!("spiffe://example.org/{}", name(number))
        .parse()
        .unwrap()
}

/// The key to which an agent binds tokens.
fn dpop_key(agent: usize) -> KeyId {
    let seed = [u8::try_from(agent).unwrap() + 1; 32];
    SigningKey::from_seed(&seed).public().key_id()
}

fn certificate_of(agent: usize) -> CertificateThumbprint {
    CertificateThumbprint::of_certificate(name(agent).as_bytes())
}

/// Whether an agent can prove what a token is bound to.
fn is_bound_to(claims: &Claims, agent: usize) -> bool {
    claims.cnf == Some(certificate_of(agent)) || claims.restrictions().key == Some(dpop_key(agent))
}

fn pay(most: u64) -> ToolCalls {
    ToolCalls {
        tool: "pay".parse().unwrap(),
        actions: Vec::new(),
        locations: Vec::new(),
        arguments: vec![ArgumentLimit {
            name: "amount".to_owned(),
            values: ArgumentValues::Between(0, most),
        }],
    }
}

/// What each agent, and the person, may do.
fn granted(number: usize) -> Grant {
    let (scopes, bearer, conditions) = match number {
        0 => (&["a", "b", "c"][..], true, Conditions::default()),
        1 => (&["a", "b"][..], false, Conditions::default()),
        2 => (&["b", "c"][..], true, limited(None, Some(50))),
        3 => (&["a", "b", "c"][..], true, limited(Some(1), None)),
        _ => (&["a", "b"][..], false, limited(None, Some(100))),
    };
    Grant {
        limited: conditions.boxed(),
        ..grant("https://ledger.example/*", scopes, 0, bearer)
    }
}

fn limited(depth: Option<u8>, most: Option<u64>) -> Conditions {
    Conditions {
        depth,
        tool_calls: most.map(pay).into_iter().collect(),
        ..Conditions::default()
    }
}

impl World {
    fn new() -> Self {
        let mut node = MinterFixture::default();
        for number in 0..AGENTS {
            let spec = agent(&name(number), vec![granted(number)]);
            node.fixture.order(Command::RegisterAgent(spec));
        }
        node.fixture.order(Command::PutGrantSet {
            name: "staff".parse().unwrap(),
            grants: vec![granted(AGENTS)],
            keep_tokens: false,
        });
        Self {
            node,
            held: Vec::new(),
            suspended: BTreeSet::new(),
        }
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Mint(mint) => self.mint(mint),
            Step::Suspend(who) => {
                let subject = Subject::Agent(id(*who));
                self.node.fixture.order(Command::Suspend(subject));
                self.suspended.insert(*who);
                let ended = self.held.iter_mut().filter(|held| held.chain.contains(who));
                ended.for_each(|held| held.is_ended = true);
            }
            Step::Resume(who) if self.suspended.contains(who) => {
                let subject = Subject::Agent(id(*who));
                self.node.fixture.order(Command::Resume(subject));
                self.suspended.remove(who);
            }
            Step::Resume(_) => {}
        }
        self.check_certificates();
        for held in self.held.iter().filter(|held| held.is_ended) {
            let facts = Facts::of(held.key_id, &held.claims);
            let limits = Limits {
                leeway: 5,
                ttl_cap: 3_600,
            };
            let verdict = validate_facts(&facts, limits, &self.node.fixture.view, &NOW);
            assert!(matches!(verdict, Verdict::Refused(_)), "{:?}", held.claims);
        }
    }

    /// Asserts that each agent can get a certificate exactly when it is not suspended.
    fn check_certificates(&self) {
        let directory = &self.node.fixture.directory;
        let settings = directory.settings().unwrap();
        for number in 0..AGENTS {
            let Some(Principal::Agent(entry)) = directory.principal(&key(&name(number))) else {
                panic!("agent {number} is not registered");
            };
            let allowed = authorise_certificate(&[], &entry, directory, &settings, NOW.wall);
            assert_eq!(allowed.is_ok(), !self.suspended.contains(&number));
        }
    }

    fn mint(&mut self, mint: &Mint) {
        let certificate = certificate_of(mint.agent);
        let agent = id(mint.agent);
        let own = |held: &&Held| held.claims.sub == agent && held.claims.act.is_empty();
        let shown = mint.certificate.and_then(|number| self.held.get(number));
        let certified = shown.filter(own).map(|held| CertifiedCaller {
            key: key(&name(mint.agent)),
            claims: held.claims.clone(),
            invalid_reason: None,
        });
        let requester = Requester {
            agent: &agent,
            key: key(&name(mint.agent)),
            certificate: Some(certificate),
            certified: certified.as_ref(),
            address: None,
            is_prefetch: false,
        };
        let narrowed = Restrictions {
            key: mint.by_key.then(|| dpop_key(mint.agent)),
            may_act: mint.may_act.map(id),
            tool_calls: mint.most.map(pay).into_iter().collect(),
            ..Restrictions::default()
        };
        let only_svid = Restrictions {
            svid: true,
            ..Restrictions::default()
        };
        let requested = TokenRequest {
            audience: AUDIENCES[mint.audience].parse().unwrap(),
            scopes: mint.scopes.join(" ").parse().unwrap(),
            ttl_seconds: mint.ttl_seconds,
            until: 0,
            bearer: match mint.bearer {
                _ if mint.svid => Bearer::Yes,
                _ if mint.by_key => Bearer::No,
                bearer => bearer,
            },
            algorithm: Algorithm::default(),
            narrowed: if mint.svid { only_svid } else { narrowed },
            tenant: None,
        };
        let is_quarantined = |_: &chancery_credential::Audience| {
            self.node
                .fixture
                .state
                .is_suspended(&Subject::Agent(id(AGENTS)))
        };
        let person = SignedIn {
            id: id(AGENTS),
            grant_set: "staff".parse().unwrap(),
            expires_at: NOW.wall + 100,
            is_quarantined: &is_quarantined,
            tenant: None,
        };
        let parent = mint
            .from
            .and_then(|from| self.held.get(from.checked_sub(1)?));
        let delegator = match (mint.from, parent) {
            (Some(0), _) => Some(Delegator::Person(&person)),
            (_, Some(parent)) => Some(Delegator::Agent {
                key_id: parent.key_id,
                claims: &parent.claims,
                extra: chancery_credential::ExtraClaims::NONE,
                is_proved: is_bound_to(&parent.claims, mint.agent),
            }),
            _ => None,
        };
        let Ok(minted) = self.node.minter.mint_for(requester, &requested, delegator) else {
            return;
        };
        let token = UnverifiedToken::parse(&minted.token).unwrap();
        let claims = token.claims().clone();
        if mint.svid {
            // A JWT-SVID authenticates its holder, so its subject must be the requester.
            assert!(claims.sub == agent && claims.act.is_empty(), "{claims:?}");
            assert!(!self.suspended.contains(&mint.agent), "{claims:?}");
            return;
        }
        if let Some(certified) = &certified {
            assert!(claims.exp <= certified.claims.exp);
            assert!(claims.anc.contains(&certified.claims.jti));
        }
        let mut chain = parent
            .map(|parent| parent.chain.clone())
            .unwrap_or_default();
        chain.insert(mint.agent);
        check_grant(&claims, &granted(mint.agent));
        if let Some(Delegator::Person(person)) = delegator {
            chain.insert(AGENTS);
            check_grant(&claims, &granted(AGENTS));
            assert!(claims.exp <= person.expires_at && claims.sub == person.id);
        } else if let Some(parent) = parent {
            assert!(!parent.is_ended, "{claims:?} comes from what has ended");
            check_within(&claims, &parent.claims, mint.agent);
        }
        assert!(
            chain.is_disjoint(&self.suspended),
            "{claims:?} is for a suspended subject"
        );
        self.held.push(Held {
            key_id: token.key_id(),
            claims,
            chain,
            is_ended: false,
        });
    }
}

fn check_grant(claims: &Claims, grant: &Grant) {
    assert!(grant.permits(&claims.aud, &claims.scope), "{claims:?}");
    let calls = &claims.restrictions().tool_calls;
    assert!(
        covers_tool_calls(&grant.conditions().tool_calls, calls),
        "{claims:?}"
    );
    assert!(grant.bearer || !claims.is_bearer(), "{claims:?}");
}

/// Asserts that a token allows no more than its subject token.
fn check_within(claims: &Claims, parent: &Claims, agent: usize) {
    let (own, previous) = (claims.restrictions(), parent.restrictions());
    let is_own_bearer = parent.is_bearer() && *parent.acting_agent() == id(agent);
    assert!(previous.may_act == Some(id(agent)) || is_bound_to(parent, agent) || is_own_bearer);
    assert!(claims.aud == parent.aud && claims.exp <= parent.exp && claims.sub == parent.sub);
    assert!(
        claims
            .scope
            .iter()
            .all(|scope| parent.scope.contains(scope))
    );
    assert!(covers_tool_calls(&previous.tool_calls, &own.tool_calls));
    assert!(parent.is_bearer() || !claims.is_bearer());
    assert!(claims.anc.contains(&parent.jti) && claims.anc.starts_with(&parent.anc));
    assert!(parent.own.iter().all(|owner| claims.own.contains(owner)));
    assert!(parent.set.iter().all(|set| claims.set.contains(set)));
    let is_further = claims.act.len() > parent.act.len();
    assert!(claims.act.ends_with(&parent.act));
    let left = |depth: Option<u8>| depth.map_or(u16::MAX, u16::from);
    assert!(left(own.depth) <= left(previous.depth));
    assert!(!is_further || previous.depth != Some(0), "{claims:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn delegation_never_widens_access_or_survives_a_suspension(steps in steps()) {
        let mut world = World::new();
        for step in &steps {
            world.take(step);
        }
    }
}

/// Checks that delegation can succeed: the property test would also pass if every request were
/// refused.
#[test]
fn a_token_can_be_delegated_through_several_agents() {
    let mut world = World::new();
    let mint = |agent, from, may_act| {
        Step::Mint(Mint {
            agent,
            from: Some(from),
            audience: 0,
            scopes: vec!["b"],
            most: None,
            bearer: Bearer::No,
            svid: false,
            ttl_seconds: 0,
            may_act: Some(may_act),
            certificate: None,
            by_key: false,
        })
    };
    for step in [mint(0, 0, 1), mint(1, 1, 2), mint(2, 2, 3)] {
        world.take(&step);
    }
    let last = &world.held.last().unwrap().claims;
    assert_eq!(last.sub, id(AGENTS));
    assert_eq!(last.act, [id(2), id(1), id(0)]);
    assert_eq!(last.restrictions().tool_calls, [pay(50)]);
    world.take(&Step::Suspend(1));
    assert_eq!(world.held.iter().filter(|held| held.is_ended).count(), 2);
}
