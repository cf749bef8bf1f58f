//! Property test of delegation, with random grants, rules and tenants. No sequence of token
//! exchanges may exceed the grants of anyone in the delegation chain, change the tenant, keep a
//! custom claim after dropping its scope, or produce a token that survives a suspension.

use std::collections::BTreeMap;

use chancery_authority::{Command, TokenRules};
use chancery_credential::{
    ArgumentLimit, ArgumentValues, Audience, Claims, Conditions, ExtraClaims, Grant, GrantSetName,
    KeyId, OwnerName, SpiffeId, Subject, ToolCalls, UnverifiedToken, covers_tool_calls,
};
use chancery_revocation::{Facts, Possession, Verdict, validate_facts};
use chancery_server_replica::test_support::{agent, grant, key};
use proptest::{
    prelude::Rng,
    test_runner::{RngAlgorithm, TestRng},
};
use serde_json::{Value, json};

use super::{
    Bearer, Delegator, Requester, SignedIn, TokenRequest,
    test_support::{MinterFixture, NOW, wanted_for},
};

/// The number of agents. They are numbered from 0, and agent N serves audience N.
const AGENTS: usize = 5;
/// The member number of the person in a delegation chain. It follows the agents' numbers.
const PERSON: usize = AGENTS;
const SCOPES: [&str; 2] = ["a", "b"];
const TENANTS: [&str; 2] = ["acme", "globex"];
const CLAIM_RULES: [&str; 3] = [
    "role={tenant}-writer scope=b",
    "role=reader scope=a",
    "groups[]=writers scope=b",
];

fn name(member: usize) -> String {
    format!("member-{member}")
}

fn id(member: usize) -> SpiffeId {
    format!("spiffe://example.org/{}", name(member))
        .parse()
        .unwrap()
}

fn audience(number: usize) -> Audience {
    format!("https://service-{number}.example").parse().unwrap()
}

/// Returns the name of the grant set that holds the grants of `member` (an agent or the person) for
/// audience number `at`. The person has one set for all audiences.
fn set(member: usize, at: usize) -> GrantSetName {
    let at = if member == PERSON { 0 } else { at };
    format!("set-{member}-{at}").parse().unwrap()
}

fn pay(most: u64) -> ToolCalls {
    let values = ArgumentValues::Between(0, most);
    ToolCalls {
        tool: "pay".parse().unwrap(),
        actions: Vec::new(),
        locations: Vec::new(),
        arguments: vec![ArgumentLimit {
            name: "amount".to_owned(),
            values,
        }],
    }
}

struct Held {
    key_id: KeyId,
    claims: Claims,
    extra: ExtraClaims,
    /// The number of the token's audience.
    at: usize,
    /// The members of the delegation chain in order, as (member number, test step at which it
    /// joined).
    chain: Vec<(usize, usize)>,
    /// The agents, grant sets and tenant that the token depends on, as (subject, test step).
    /// Suspending a subject after its step must revoke the token.
    needs: Vec<(Subject, usize)>,
}

struct World {
    random: TestRng,
    node: MinterFixture,
    grants: BTreeMap<(usize, usize), Vec<Grant>>,
    /// The tenants that each member may act for.
    tenants: Vec<Vec<Option<OwnerName>>>,
    rules: BTreeMap<usize, TokenRules>,
    held: Vec<Held>,
    step: usize,
    /// Each suspension, with its step.
    suspensions: Vec<(Subject, usize)>,
}

impl World {
    fn new(seed: u16) -> Self {
        let seed = seed.to_be_bytes().repeat(16);
        let mut world = Self {
            random: TestRng::from_seed(RngAlgorithm::ChaCha, &seed),
            node: MinterFixture::default(),
            grants: BTreeMap::new(),
            tenants: Vec::new(),
            rules: BTreeMap::new(),
            held: Vec::new(),
            step: 0,
            suspensions: Vec::new(),
        };
        for name in TENANTS {
            world.order(Command::AddOwner {
                name: name.parse().unwrap(),
                description: String::new(),
                is_tenant: true,
            });
        }
        (0..=PERSON).for_each(|member| world.add(member));
        (0..AGENTS).for_each(|at| world.put_rules(at));
        world
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len())].clone()
    }

    fn scopes(&mut self) -> &'static [&'static str] {
        self.pick(&[&SCOPES[..], &SCOPES, &SCOPES[..1], &SCOPES[1..]])
    }

    fn tenant(&mut self) -> Option<OwnerName> {
        self.pick(&["", "acme", "acme", "acme", "globex"])
            .parse()
            .ok()
    }

    fn order(&mut self, command: Command) {
        self.node.fixture.order(command);
    }

    fn grant(&mut self, at: usize) -> Grant {
        let conditions = Conditions {
            depth: self.one_in(5).then(|| self.pick(&[0, 1, 2])),
            tool_calls: Vec::from_iter(self.one_in(5).then(|| pay(self.pick(&[10, 20])))),
            ..Conditions::default()
        };
        let ttl = self.pick(&[0, 0, 60, 120]);
        Grant {
            limited: conditions.boxed(),
            ..grant(audience(at).as_str(), self.scopes(), ttl, !self.one_in(4))
        }
    }

    fn add(&mut self, member: usize) {
        let mut sets = BTreeMap::<_, Vec<_>>::new();
        for at in 0..AGENTS {
            let count = self.pick(&[0, 1, 1, 1, 1, 2, 2, 2]);
            let grants = Vec::from_iter((0..count).map(|_| self.grant(at)));
            sets.entry(set(member, at))
                .or_default()
                .extend(grants.clone());
            self.grants.insert((member, at), grants);
        }
        for (name, grants) in sets.clone() {
            self.order(Command::PutGrantSet {
                name,
                grants,
                keep_tokens: false,
            });
        }
        let (own, any_tenant) = (self.tenant(), member != PERSON && !self.one_in(3));
        self.tenants.push(match any_tenant {
            true => ["", TENANTS[0], TENANTS[1]]
                .map(|it| it.parse().ok())
                .into(),
            false => vec![own.clone()],
        });
        if member != PERSON {
            let mut spec = agent(&name(member), Vec::new());
            let terms = spec.terms_mut();
            terms.grant_sets = sets.into_keys().collect();
            terms.limits.any_tenant = any_tenant;
            terms.owners = [own
                .filter(|_| !any_tenant)
                .unwrap_or(terms.owners[0].clone())]
            .into();
            self.order(Command::RegisterAgent(spec));
        }
    }

    fn put_rules(&mut self, at: usize) {
        let mut onward = Vec::new();
        for next in (0..AGENTS).filter(|it| *it != at) {
            let rule = format!(
                "{} {} {}",
                self.pick(&SCOPES),
                audience(next),
                self.scopes().join(" ")
            );
            onward.extend((!self.one_in(4)).then(|| rule.parse().unwrap()));
        }
        let claims = CLAIM_RULES.map(|it| it.parse().unwrap()).into();
        let token_rules = TokenRules {
            claims: Some(if at.is_multiple_of(2) {
                claims
            } else {
                Vec::new()
            }),
            onward: Some(onward),
            ttl_s: None,
        };
        self.rules.insert(at, token_rules.clone());
        self.order(Command::PutAudience {
            audience: audience(at),
            algorithm: None,
            status_list: None,
            agent: Some(Some(id(at))),
            introspection: Default::default(),
            token_rules,
        });
    }

    fn take_step(&mut self) {
        self.step += 1;
        let (member, at) = (self.below(PERSON + 1), self.below(AGENTS));
        let subject = match self.below(60) {
            0 => Subject::Agent(id(member)),
            1 => Subject::Owner(self.pick(&TENANTS).parse().unwrap()),
            2..6 => Subject::GrantSet(set(member, at)),
            6 => return self.put_rules(at),
            _ => return self.mint(),
        };
        // Resume at once, to check that tokens and onward entries stay revoked after the suspension
        // is lifted.
        self.order(Command::Suspend(subject.clone()));
        self.order(Command::Resume(subject.clone()));
        self.suspensions.push((subject, self.step));
        for held in self.held.iter().filter(|it| self.has_ended(it)) {
            let facts = Facts::of(held.key_id, &held.claims);
            let verdict = validate_facts(
                &facts,
                self.node.expected().limits,
                &self.node.fixture.view,
                &NOW,
            );
            assert!(
                matches!(verdict, Verdict::Refused(_)),
                "{:?} survives {:?}",
                held.claims,
                self.suspensions
            );
        }
    }

    fn has_ended(&self, held: &Held) -> bool {
        (self.suspensions.iter()).any(|(subject, step)| {
            held.needs
                .iter()
                .any(|(it, since)| it == subject && since < step)
        })
    }

    fn mint(&mut self) {
        let recent = self.below(3) + 1;
        let from = self
            .held
            .len()
            .checked_sub(recent)
            .filter(|_| !self.one_in(10));
        let member = match from.filter(|_| !self.one_in(5)) {
            Some(from) => self.held[from].at,
            None => self.below(AGENTS),
        };
        // Usually request one of the subject token's onward entries, so that exchanges succeed and
        // chains grow long.
        let entries = from
            .map(|it| self.held[it].extra.onward())
            .unwrap_or_default();
        let entry = (!entries.is_empty() && !self.one_in(4)).then(|| self.pick(&entries));
        let named = entry
            .as_ref()
            .and_then(|entry| (0..AGENTS).find(|it| audience(*it) == entry.aud));
        let (at, scopes) = (named.unwrap_or(self.below(AGENTS)), self.scopes().join(" "));
        let entry = entry.filter(|_| !self.one_in(4));
        let requested = TokenRequest {
            scopes: entry.map_or_else(|| scopes.parse().unwrap(), |it| it.scope),
            bearer: if self.one_in(5) {
                Bearer::Yes
            } else {
                Bearer::No
            },
            tenant: self.tenant().filter(|_| from.is_none() || self.one_in(5)),
            ..wanted_for(audience(at).as_str())
        };
        let person = SignedIn {
            id: id(PERSON),
            grant_set: set(PERSON, 0),
            expires_at: NOW.wall + 200,
            tenant: self.tenants[PERSON][0].clone(),
            is_quarantined: &|_| false,
        };
        let is_for_person = from.is_none() && self.one_in(2);
        let (parent, agent) = (from.map(|it| &self.held[it]), id(member));
        let delegator = parent.map(|it| Delegator::Agent {
            key_id: it.key_id,
            claims: &it.claims,
            extra: &it.extra,
            is_proved: *it.claims.acting_agent() == agent,
        });
        let delegator = delegator.or(is_for_person.then_some(Delegator::Person(&person)));
        let requester = Requester {
            agent: &agent,
            key: key(&name(member)),
            ..self.node.requester()
        };
        let Ok(minted) = self.node.minter.mint_for(requester, &requested, delegator) else {
            return;
        };
        self.node.minter.records.forget();

        let mut chain = parent.map(|it| it.chain.clone()).unwrap_or_default();
        chain.extend(is_for_person.then_some((PERSON, self.step)));
        if chain.last().is_none_or(|it| it.0 != member) {
            chain.push((member, self.step));
        }
        let verified = self.node.accepted(&minted.token, Possession::default());
        let extra = verified.extra_claims().clone();
        let mut needs = parent.map(|it| it.needs.clone()).unwrap_or_default();
        for (member, since) in &chain {
            needs.extend(
                [
                    Subject::Agent(id(*member)),
                    Subject::GrantSet(set(*member, at)),
                ]
                .map(|it| (it, *since)),
            );
        }
        needs.extend(
            extra
                .tenant()
                .map(|it| (Subject::Owner(it.parse().unwrap()), self.step)),
        );
        let key_id = UnverifiedToken::parse(&minted.token).unwrap().key_id();
        let held = Held {
            key_id,
            claims: Claims::clone(&verified),
            extra,
            at,
            chain,
            needs,
        };
        assert!(
            !self.has_ended(&held),
            "{:?} was minted despite {:?}",
            held.claims,
            self.suspensions
        );
        self.check_members(&held);
        Self::check_custom_claims(&held);
        assert!(
            requested
                .tenant
                .is_none_or(|it| Some(it.as_str()) == held.extra.tenant())
        );
        if let Some(parent) = parent {
            self.check_exchange(&held, parent, member);
        }
        self.held.push(held);
    }

    /// Asserts that each member of the delegation chain may act for the token's tenant, and has a
    /// single grant that allows everything that the token allows.
    fn check_members(
        &self,
        Held {
            claims,
            extra,
            at,
            chain,
            ..
        }: &Held,
    ) {
        let tenant = extra.tenant().map(|it| it.parse().unwrap());
        let agents = Vec::from_iter(chain.iter().map(|it| it.0).filter(|it| *it != PERSON));
        for (member, _) in chain {
            assert!(
                self.tenants[*member].contains(&tenant),
                "{member} in {claims:?} for {tenant:?}"
            );
            let hops = agents.len() - 1 - agents.iter().position(|it| it == member).unwrap_or(0);
            let allows = |grant: &Grant| {
                grant.permits(&claims.aud, &claims.scope)
                    && (grant.bearer || !claims.is_bearer())
                    && (grant.max_ttl_seconds == 0
                        || claims.exp <= NOW.wall + u64::from(grant.max_ttl_seconds))
                    && grant.conditions().depth.is_none_or(|it| hops <= it.into())
                    && covers_tool_calls(
                        &grant.conditions().tool_calls,
                        &claims.restrictions().tool_calls,
                    )
            };
            let grants = &self.grants[&(*member, *at)];
            assert!(
                grants.iter().any(allows),
                "{claims:?} exceeds {grants:?} of {member}"
            );
        }
    }

    fn check_custom_claims(
        Held {
            claims, extra, at, ..
        }: &Held,
    ) {
        let has =
            |scope: &str| at.is_multiple_of(2) && claims.scope.contains(&scope.parse().unwrap());
        let writer = extra
            .tenant()
            .filter(|_| has("b"))
            .map(|it| format!("{it}-writer"));
        let role = writer.or(has("a").then(|| "reader".to_owned()));
        assert_eq!(
            extra.get("role"),
            role.map(Value::from).as_ref(),
            "{claims:?}"
        );
        assert_eq!(
            extra.get("groups"),
            has("b").then(|| json!(["writers"])).as_ref(),
            "{claims:?}"
        );
    }

    fn check_exchange(&self, held: &Held, parent: &Held, member: usize) {
        let claims = &held.claims;
        assert_eq!(held.extra.tenant(), parent.extra.tenant());
        assert!(
            claims.sub == parent.claims.sub
                && claims.exp <= parent.claims.exp
                && claims.anc.contains(&parent.claims.jti)
        );
        if held.at == parent.at {
            assert_eq!(*parent.claims.acting_agent(), id(member));
            return;
        }
        assert_eq!(member, parent.at, "only the audience's agent calls onward");
        let rules = self.rules[&parent.at].onward().iter();
        let rules = Vec::from_iter(
            rules.filter(|it| it.audience == claims.aud && parent.claims.scope.contains(&it.scope)),
        );
        assert!(
            rules.iter().any(|it| claims.scope.is_subset_of(&it.scopes)),
            "no rule allows {claims:?}"
        );
    }
}

#[test]
fn no_sequence_of_exchanges_exceeds_a_grant_changes_the_tenant_or_survives_a_suspension() {
    let (mut long_chains, mut with_tool_limits) = (0, 0);
    for seed in 0..300 {
        let mut world = World::new(seed);
        (0..150).for_each(|_| world.take_step());
        let is_long = |it: &&Held| {
            it.claims.anc.len() >= 2 && it.chain.len() >= 3 && it.extra.tenant().is_some()
        };
        long_chains += world.held.iter().filter(is_long).count();
        let inherits = |it: &&Held| {
            let own = &world.grants[&(it.chain.last().unwrap().0, it.at)];
            !it.claims.restrictions().tool_calls.is_empty()
                && own.iter().all(|it| it.conditions().tool_calls.is_empty())
        };
        with_tool_limits += world.held.iter().filter(is_long).filter(inherits).count();
    }
    // Require some long chains, because the checks above would pass even if every exchange were refused.
    assert!(
        with_tool_limits >= 10,
        "only {with_tool_limits} long chains passed on a tool limit"
    );
    assert!(
        long_chains >= 100,
        "only {long_chains} tokens of a tenant came through three members"
    );
}
