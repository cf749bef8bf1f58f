//! Checks that the cluster keeps its promises. Nodes and clients report what they do; the oracle
//! also knows the true time. The outcome of a write without an answer is unknown: it may have been
//! applied or not.

mod accounts;
mod budgets;
mod enforcement;
mod held_calls;
mod stops;
mod uses;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use chancery_authority::{Event, State};
use chancery_credential::{Claims, KeyId, Revision, SigningKeyNumber, Subject};
use chancery_revocation::{Freshness, Standing};

use self::{budgets::Spending, stops::Suspensions, uses::Uses};
use crate::{
    cluster::settings,
    plan::Plan,
    trace::Trace,
    truth::{Decided, Truth},
};

/// Lease duration (F) in a cluster with the default durations, milliseconds.
pub const FRESHNESS_MS: u64 = 2_000;
/// The verifiers' max age (V) in a cluster with the default durations, in milliseconds.
pub const V_MS: u64 = 3_000;
/// The inaccuracy that the length of a simulated step causes.
const SLACK_US: u64 = 8_000;
/// The inaccuracy of the time at which a leader was observed.
const LATE_US: u64 = 50_000;

/// The longest real time that `bound_ms` can take on the slowest permitted clock.
const fn longest_us(bound_ms: u64) -> u64 {
    bound_ms * 1_000 * 10 / 9 + SLACK_US
}

/// The time limits that the oracle checks, all in microseconds.
#[derive(Default)]
struct Bounds {
    /// How long a node serves after a read lease, in true time.
    serves: u64,
    /// How long a verifier without a max age of its own relies on an answer, in true time.
    verifies: u64,
    /// How long a leader waits for a lease to expire (W), by its own clock.
    waits: u64,
    /// How long a leader waits for verifiers (their max age times the drift factor κ), by its own
    /// clock.
    waits_for_verifiers: u64,
}
/// How many recently minted tokens the oracle keeps for nodes and verifiers to check.
const TOKENS: usize = 128;
/// How many readings of each machine's boot clock the oracle keeps.
const READINGS: usize = 32_768;

/// A token that was minted.
#[derive(Clone)]
pub struct Minted {
    pub claims: Claims,
    pub key_id: KeyId,
    pub signing_key: SigningKeyNumber,
    /// The encoded JWT; `None` for most tokens, which the simulation does not sign, to save time.
    pub token: Option<String>,
    /// The subject token that was exchanged for this token, if any.
    pub parent: Option<Arc<Minted>>,
    /// The highest revision that the nodes which minted this token or its ancestors could have
    /// seen.
    pub seen: Revision,
}

impl Minted {
    /// This token and its ancestors in the exchange chain.
    pub fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |minted| minted.parent.as_deref())
    }
}

/// When an answer was finished, by its machine's boot clock, and when the operation began, in true
/// time.
#[derive(Clone, Copy, Debug)]
pub struct Moments {
    pub boot_ns: u64,
    pub began_us: u64,
}

/// The acceptance of a token by a node or a verifier, and what it is based on.
struct Acceptance {
    machine: u64,
    standing: Standing,
    moments: Moments,
    /// The greatest allowed age of the underlying state, in true time.
    bound_us: u64,
    /// When each revision was reported as enforced on machines of this kind.
    enforced: fn(&Oracle) -> &BTreeMap<u64, u64>,
}

/// What a machine's boot clock showed at the beginning of each step.
#[derive(Default)]
pub struct Readings(VecDeque<(u64, u64)>);

impl Readings {
    pub fn note(&mut self, boot_ns: u64, at_us: u64) {
        self.0.push_back((boot_ns, at_us));
        if self.0.len() > READINGS {
            self.0.pop_front();
        }
    }

    /// A true time not after the moment at which the clock showed `boot_ns`.
    fn before(&self, boot_ns: u64) -> Option<u64> {
        let after = self.0.partition_point(|(boot, _)| *boot <= boot_ns);
        let (_, at_us) = self.0.get(after.checked_sub(1)?)?;
        Some(*at_us)
    }
}

/// An acknowledged write.
pub struct Acknowledged {
    pub owner: String,
    pub revision: u64,
}

#[derive(Default)]
pub struct Oracle {
    bounds: Bounds,
    pub true_us: u64,
    pub truth: Truth,
    pub trace: Trace,
    pub tokens: VecDeque<Minted>,
    pub readings: BTreeMap<u64, Readings>,
    pub acknowledged: Vec<Acknowledged>,
    leaders: BTreeMap<u64, u64>,
    /// When leadership last changed or a deposed leader was last seen, in true microseconds.
    previous_led_us: u64,
    /// When any node's process last started, in microseconds of true time.
    pub returned_us: u64,
    /// When each node began its latest successful mint, in microseconds on the simulator's own
    /// clock.
    pub minted_us: BTreeMap<u64, u64>,
    pub violations: Vec<String>,
    pub counts: Counts,
    answered: Vec<(u64, u64)>,
    /// When each revision was reported as enforced on every node.
    enforced: BTreeMap<u64, u64>,
    /// When each revision was reported as enforced in every verifier.
    enforced_in_verifiers: BTreeMap<u64, u64>,
    /// Whether the view of each verifier was fresh at its last check.
    pub fresh_verifiers: BTreeMap<u64, bool>,
    /// The enforcement deadlines that leaders announced. Maps (revision, whether verifiers are
    /// included) to the leader's (term, node) and the deadline in microseconds.
    promises: BTreeMap<(u64, bool), (Option<(u64, u64)>, u64)>,
    stops: Suspensions,
    /// The single-use tokens.
    pub uses: Uses,
    pub held_keys: crate::shared_keys::HeldKeys,
    pub spending: Spending,
    /// The refresh tokens that the OAuth provider has received.
    spent_tokens: BTreeSet<Vec<u8>>,
    held_calls: held_calls::HeldCalls,
}

/// The highest revisions that were reported as enforced, on nodes and in verifiers.
#[derive(Clone, Copy, Debug, Default)]
pub struct EnforcedRevisions {
    pub on_nodes: u64,
    pub in_verifiers: u64,
}

/// Event counts and other statistics of one simulation run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub mints: u64,
    pub checks: u64,
    pub accepted: u64,
    pub stale: u64,
    pub writes: u64,
    pub unknown: u64,
    pub faults: u64,
    pub proofs: u64,
    pub enforced: u64,
    pub enforced_in_verifiers: u64,
    pub verifications: u64,
    pub verified: u64,
    /// How many of the responder's suspensions were confirmed as enforced.
    pub stops: u64,
    /// Redemptions of single-use tokens.
    pub redeemed: u64,
    /// Calls that gateways let through, each checked against the budget.
    pub budget_calls: u64,
    /// How often the whole limit was spent or leased: at most once for each limit.
    pub exhaustions: u64,
    /// Refreshes of the OAuth account, each checked for a spent token.
    pub refreshes: u64,
    /// Calls that were sent after their approval.
    pub approved_calls: u64,
    /// The longest time for which a healthy majority had no working leader.
    pub leaderless_ms: u64,
    /// The longest time for which a healthy majority did not serve.
    pub unserved_ms: u64,
    /// Nodes that were replaced, in a run that replaces all.
    pub replaced: u64,
    /// Pool replicas that have joined.
    pub joins: u64,
    /// The size of the largest membership that a leader had.
    pub most_members: usize,
}

impl Oracle {
    pub fn of(plan: &Plan) -> Self {
        let settings = settings(plan);
        let bounds = Bounds {
            serves: longest_us(settings.freshness_ms),
            verifies: longest_us(settings.v_max_ms),
            waits: settings.w_ms() * 1_000,
            waits_for_verifiers: settings.times_kappa(settings.v_max_ms) * 1_000,
        };
        Self {
            bounds,
            truth: Truth::remembering(plan.v_ms() * 6 * 1_000),
            stops: Suspensions::of(plan),
            ..Self::default()
        }
    }

    pub fn violated(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.trace
            .note(self.true_us, format_args!("VIOLATION {what}"));
        if self.violations.len() < 16 {
            self.violations.push(what);
        }
    }

    /// The number that the next node will get, if no other admission is in progress.
    pub fn next_node(&self) -> u64 {
        self.truth.newest_node.max(1) + 1
    }

    fn must(&mut self, holds: Result<(), String>) {
        if let Err(what) = holds {
            self.violated(what);
        }
    }

    pub fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.note(self.true_us, what);
    }

    /// Records that a node applied an entry, and checks it against what other nodes applied.
    pub fn applied(&mut self, node: u64, revision: u64, state: &State, events: &[Event]) {
        self.note(format_args!("node {node} applies {revision}"));
        let at_us = self.true_us;
        let applied = self.truth.applied(at_us, revision, state, events);
        self.must(applied.map_err(|what| format!("node {node}: {what}")));
        if state.revision().0 == revision {
            self.check_issuers(node, state);
            self.must(self.held_keys.check(state));
            self.observe_budget(state);
        }
    }

    /// Checks that the signing keys of an earlier process are closed once a later process has one.
    fn check_issuers(&mut self, node: u64, state: &State) {
        use chancery_authority::SigningKeyStatus::Open;
        let mut processes: BTreeMap<u64, u64> = BTreeMap::new();
        let open = state
            .signing_keys()
            .filter(|signing_key| signing_key.status == Open && signing_key.shared.is_none());
        for signing_key in open {
            let process = *processes
                .entry(signing_key.node.0)
                .or_insert(signing_key.process);
            if process != signing_key.process {
                let of = signing_key.node;
                self.violated(format!(
                    "node {node}: issuers of two processes of node {of} are open"
                ));
                return;
            }
        }
    }

    /// Checks that a state loaded from disk or from a snapshot has the same digest as other nodes'
    /// states at that revision.
    pub fn replaced(&mut self, node: u64, state: &State) {
        let (revision, digest) = (state.revision().0, state.digest());
        self.note(format_args!("node {node} loads {revision}"));
        let same = self.truth.digest(revision, digest);
        self.must(same.map_err(|what| format!("node {node}: {what}")));
    }

    /// The leader of the newest term.
    pub fn leader(&self) -> Option<u64> {
        self.leaders.last_key_value().map(|(_, node)| *node)
    }

    /// A node reports that it leads. openraft orders leaders by term and number: a term may have
    /// several, one after the other.
    pub fn leads(&mut self, node: u64, term: u64) {
        if self.leaders.get(&term) != Some(&node) {
            self.note(format_args!("node {node} leads in term {term}"));
            self.previous_led_us = self.true_us;
        }
        if self.leaders.range(term + 1..).next().is_some() {
            self.previous_led_us = self.true_us;
        }
        self.leaders.insert(term, node);
    }

    /// Checks that a node with a new read lease has applied everything committed before the lease
    /// began.
    pub fn proved(&mut self, node: u64, proof: Freshness, revision: Revision) {
        self.counts.proofs += 1;
        let Some(as_of_us) = self.as_of(node, proof.as_of.0) else {
            return;
        };
        let must = self.truth.reached_before(as_of_us);
        if revision.0 < must {
            self.violated(format!(
                "node {node} is called fresh as of {:.3} s with revision {revision}, and {must} was \
                 committed by then",
                as_of_us as f64 / 1e6
            ));
        }
    }

    pub fn enforced_through(&self) -> EnforcedRevisions {
        let newest = |called: &BTreeMap<u64, u64>| called.last_key_value().map_or(0, |(at, _)| *at);
        EnforcedRevisions {
            on_nodes: newest(&self.enforced),
            in_verifiers: newest(&self.enforced_in_verifiers),
        }
    }

    /// Reports a violation if a node or verifier is serving at a `revision` below
    /// `enforced_through`, the highest revision already reported as enforced.
    pub fn serves(&mut self, machine: u64, revision: Revision, enforced_through: u64) {
        if revision.0 < enforced_through {
            self.violated(format!(
                "node {machine} serves by revision {revision}, after {enforced_through} was called in force"
            ));
        }
    }

    fn as_of(&self, node: u64, boot_ns: u64) -> Option<u64> {
        self.readings.get(&node)?.before(boot_ns)
    }

    /// Checks that the state behind an answer is as fresh as it claims, and at most `bound_us` old.
    fn check_reported_age(&mut self, node: u64, standing: Standing, boot_ns: u64, bound_us: u64) {
        let as_of = boot_ns.saturating_sub(standing.age.as_nanos() as u64);
        // Leases are stored in whole milliseconds.
        let Some(as_of_us) = self.as_of(node, as_of.saturating_sub(1_000_000)) else {
            return;
        };
        let Standing { revision, age } = standing;
        let must = self.truth.reached_before(as_of_us);
        if revision.0 < must {
            self.violated(format!(
                "node {node} answers by revision {revision}, {age:?} old, and {must} was committed \
                 before"
            ));
        }
        if self.true_us.saturating_sub(as_of_us) > bound_us {
            let passed = self.true_us - as_of_us;
            self.violated(format!(
                "node {node} answers by a state that is {passed} us old, and says {age:?}"
            ));
        }
    }

    /// Checks that a removed node no longer answers.
    fn check_membership(&mut self, node: u64) {
        if let Some(removed) = self.truth.removed(node)
            && removed.at_us + SLACK_US < self.true_us
        {
            self.violated(format!("node {node} serves after it was removed"));
        }
    }

    /// Checks that a node which accepted a token was a member, was fresh, and missed no revocation
    /// that it had to enforce.
    pub fn accepted(&mut self, node: u64, minted: &Minted, standing: Standing, boot_ns: u64) {
        self.counts.accepted += 1;
        self.check_membership(node);
        let began_us = self.true_us;
        let acceptance = Acceptance {
            machine: node,
            standing,
            moments: Moments { boot_ns, began_us },
            bound_us: self.bounds.serves,
            enforced: |oracle| &oracle.enforced,
        };
        self.check_acceptance(minted, &acceptance);
    }

    /// Checks that a verifier which accepted a token was within its max age, and missed no
    /// revocation that it had to enforce.
    pub fn verified(
        &mut self,
        (verifier, max_age_ms): (u64, Option<u64>),
        minted: &Minted,
        standing: Standing,
        moments: Moments,
    ) {
        self.counts.verified += 1;
        let acceptance = Acceptance {
            machine: verifier,
            standing,
            moments,
            bound_us: max_age_ms.map_or(self.bounds.verifies, longest_us),
            enforced: |oracle| &oracle.enforced_in_verifiers,
        };
        self.check_acceptance(minted, &acceptance);
    }

    /// A verifier reports whether its view is fresh.
    pub fn verifies(&mut self, verifier: u64, is_fresh: bool) {
        self.fresh_verifiers.insert(verifier, is_fresh);
    }

    /// Picks a random signed token from those minted recently.
    pub fn signed(&self, random: &mut fastrand::Rng) -> Option<Minted> {
        let signed = self.tokens.iter().filter(|minted| minted.token.is_some());
        random.choice(signed.collect::<Vec<_>>()).cloned()
    }

    fn check_acceptance(&mut self, minted: &Minted, acceptance: &Acceptance) {
        let Acceptance {
            machine,
            standing,
            moments: Moments { boot_ns, began_us },
            bound_us,
            enforced,
        } = *acceptance;
        self.check_reported_age(machine, standing, boot_ns, bound_us);
        let revocations = minted.chain();
        let revocations =
            revocations.flat_map(|one| self.truth.revocations_of(&one.claims, one.signing_key));
        for revocation in revocations.collect::<Vec<_>>() {
            let Decided { revision, at_us } = revocation;
            let jti = minted.claims.jti;
            if revision <= standing.revision.0 {
                self.violated(format!(
                    "node {machine} accepts {jti} by revision {}, and entry {revision} revoked it",
                    standing.revision
                ));
            }
            if let Some(since) = is_enforced(enforced(self), revision, began_us) {
                self.violated(format!(
                    "node {machine} accepts {jti} although entry {revision}, which revoked it, was \
                     called in force {} us before",
                    began_us - since
                ));
            }
            if at_us + bound_us < self.true_us {
                let late = self.true_us - at_us;
                self.violated(format!(
                    "node {machine} accepts {jti} {late} us after entry {revision}, which revoked \
                     it, was committed"
                ));
            }
        }
    }

    /// Records a minted token, and checks the node's freshness and the suspensions of the token's
    /// agents. `seen` is the latest revision that the node could have read.
    pub fn minted(
        &mut self,
        node: u64,
        mut minted: Minted,
        standing: Standing,
        seen: Revision,
        Moments { boot_ns, began_us }: Moments,
    ) {
        self.counts.mints += 1;
        self.minted_us.insert(node, began_us);
        self.check_reported_age(node, standing, boot_ns, self.bounds.serves);
        self.check_membership(node);
        // A lagging node can learn from an agent's token that the agent was resumed, so include
        // what the parent token's node had seen.
        let seen = minted
            .parent
            .iter()
            .map(|parent| parent.seen)
            .fold(seen, Revision::max);
        minted.seen = seen;
        let claims = minted.chain().map(|one| &one.claims);
        let agents = claims.flat_map(|claims| [&claims.sub].into_iter().chain(&claims.act));
        let agents: BTreeSet<_> = agents.cloned().map(Subject::Agent).collect();
        for agent in agents {
            self.check_minted(node, &agent, (minted.claims.rev, seen), began_us);
        }
        self.tokens.push_back(minted);
        if self.tokens.len() > TOKENS {
            self.tokens.pop_front();
        }
    }

    /// Reports a violation if `node` minted a token for `agent` despite a suspension that it had to
    /// enforce.
    fn check_minted(
        &mut self,
        node: u64,
        agent: &Subject,
        (rev, seen): (Revision, Revision),
        began_us: u64,
    ) {
        self.check_issuance(node, agent, began_us);
        if let Some(down) = self.truth.suspension_seen_by(agent, rev, seen) {
            let revision = down.revision;
            self.violated(format!(
                "node {node} mints for {agent:?} with rev {rev}, and entry {revision} suspended it"
            ));
        }
        if let Some(down) = self.truth.current_suspension(agent) {
            let late = self.true_us - down.at_us;
            if down.at_us + self.bounds.serves < self.true_us {
                self.violated(format!(
                    "node {node} mints for {agent:?} {late} us after it was suspended"
                ));
            }
            if is_enforced(&self.enforced, down.revision, began_us).is_some() {
                self.violated(format!(
                    "node {node} mints for {agent:?} after entry {}, which suspended it, was \
                     called in force",
                    down.revision
                ));
            }
        }
    }

    /// Records an acknowledged write, and checks that its revision follows all writes acknowledged
    /// before its request was sent at `asked_us`.
    pub fn answered(&mut self, revision: u64, asked_us: u64, owner: Option<String>) {
        self.counts.writes += 1;
        let before = self
            .answered
            .iter()
            .filter(|(_, at_us)| *at_us < asked_us)
            .map(|(revision, _)| *revision)
            .max();
        if before.is_some_and(|before| revision <= before) {
            self.violated(format!(
                "a write that began after {before:?} was answered stands at {revision}"
            ));
        }
        let at_us = self.true_us;
        if self
            .answered
            .last()
            .is_none_or(|(last, _)| *last < revision)
        {
            self.answered.push((revision, at_us));
        }
        if let Some(owner) = owner {
            self.acknowledged.push(Acknowledged { owner, revision });
        }
    }

    /// Whether a client was told that a write succeeded at exactly `revision`. Acknowledgements
    /// that arrived after one for a higher revision are not recorded.
    pub fn has_answered(&self, revision: u64) -> bool {
        let newest_first = self.answered.iter().rev();
        newest_first
            .take_while(|(answered, _)| *answered >= revision)
            .any(|(answered, _)| *answered == revision)
    }

    /// Checks that a node's state has every acknowledged write up to its revision.
    pub fn has_all(&mut self, node: u64, state: &State) {
        let reached = state.revision().0;
        let missing: Vec<String> = self
            .acknowledged
            .iter()
            .filter(|write| write.revision <= reached)
            .filter(|write| {
                let name = write.owner.parse();
                name.map_or(true, |name| state.owner(&name).is_none())
            })
            .map(|write| format!("{} at {}", write.owner, write.revision))
            .collect();
        if !missing.is_empty() {
            self.violated(format!("node {node} at {reached} lacks {missing:?}"));
        }
    }
}

/// Since when a revision was enforced, if that was before the operation began.
fn is_enforced(enforced: &BTreeMap<u64, u64>, revision: u64, began_us: u64) -> Option<u64> {
    let since = *enforced.get(&revision)?;
    (since < began_us).then_some(since)
}
