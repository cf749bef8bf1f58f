//! Validates tokens with a view in which many tokens are revoked.

use std::{hint::black_box, time::Instant};

use chancery_credential::{Claims, KeyId, Revision, SigningKeyNumber, TokenId};
use chancery_revocation::{
    Change, Facts, Limits, Verdict, View, validate_facts, validate_facts_together,
};
use fastrand::Rng;

use crate::{
    claims, key, now,
    resident::{resident_bytes, settle},
    view,
};

/// The number of different tokens in each measurement.
const TOKENS: usize = 1 << 20;
/// The number of tokens in a batch.
const BATCH: usize = 16;
/// The most memory that a node uses to keep recent changes for watchers that come back, bytes
/// (`crates/node/server-replica/src/feed/recent.rs`).
const KEPT_FOR_WATCHERS: f64 = 16.0 * 1024.0 * 1024.0;

/// A revocation view with many revoked tokens, and tokens to validate against it.
pub struct Revoked {
    view: View,
    bytes_each: f64,
    key_id: KeyId,
    /// The claims of tokens that were minted after the last suspension, and of older ones.
    claims: [Claims; 2],
    in_force: Vec<TokenId>,
    revoked: Vec<TokenId>,
}

impl Revoked {
    /// The clock leeway and maximum lifetime with which all benchmark tokens are validated.
    pub const LIMITS: Limits = Limits {
        leeway: 2,
        ttl_cap: 900,
    };

    /// A view with `count` revoked tokens and the watermarks of 10,000 agents.
    #[must_use]
    pub fn of(count: u32) -> Self {
        let view = view(10_000);
        let rng = || Rng::with_seed(u64::from(count) + 1);
        let mut first = rng();
        // Made before the measurement begins, since these ids are not part of the view.
        let revoked = (0..count).take(TOKENS).map(|_| id(&mut first)).collect();
        let mut rng = rng();
        settle();
        let before = resident_bytes("self");
        for at in 0..count {
            let (revision, token) = (Revision(3 + u64::from(at)), id(&mut rng));
            view.publish_changes(revision, &[Change::TokenRevoked(token)]);
        }
        view.publish_revision(Revision(3 + u64::from(count)));
        settle();
        let grown = (resident_bytes("self") - before).max(0.0);
        Self {
            view,
            bytes_each: (grown + KEPT_FOR_WATCHERS) / f64::from(count.max(1)),
            key_id: key().public().key_id(),
            claims: [claims().rev, Revision(1)].map(|rev| Claims { rev, ..claims() }),
            in_force: (0..TOKENS).map(|_| id(&mut rng)).collect(),
            revoked,
        }
    }

    /// The revocation view.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// The bytes of memory per revocation, including a share of the change buffer for watchers.
    #[must_use]
    pub const fn bytes_each(&self) -> f64 {
        self.bytes_each
    }

    /// Tokens that are valid, with this many ancestors each.
    #[must_use]
    pub fn in_force(&self, ancestors: usize) -> TokenCycle<'_> {
        TokenCycle {
            of: self,
            ids: &self.in_force,
            ancestors,
            next: 0,
            claims: &self.claims[0],
        }
    }

    /// Tokens that are revoked themselves, if there are any.
    #[must_use]
    pub fn revoked(&self) -> Option<TokenCycle<'_>> {
        (!self.revoked.is_empty()).then_some(TokenCycle {
            of: self,
            ids: &self.revoked,
            ancestors: 0,
            next: 0,
            claims: &self.claims[0],
        })
    }

    /// How long it takes to validate a single token that is valid, in nanoseconds.
    ///
    /// # Panics
    /// When a token is not valid.
    #[must_use]
    pub fn single_ns(&self) -> f64 {
        self.generations_ns(0)
    }

    /// Like [`Self::single_ns`], for a token with this many ancestors.
    ///
    /// # Panics
    /// When a token is not valid.
    #[must_use]
    pub fn generations_ns(&self, ancestors: usize) -> f64 {
        self.in_force(ancestors).each_ns()
    }

    /// Like [`Self::single_ns`], for a token older than the last suspension, whose subjects must be
    /// looked up.
    ///
    /// # Panics
    /// When a token is not valid.
    #[must_use]
    pub fn older_ns(&self) -> f64 {
        let tokens = TokenCycle {
            claims: &self.claims[1],
            ..self.in_force(0)
        };
        tokens.each_ns()
    }

    /// The time per token when 16 are validated in a batch, in nanoseconds.
    ///
    /// # Panics
    /// When a token is not valid.
    #[must_use]
    pub fn batch_ns(&self) -> f64 {
        let (mut tokens, began) = (self.in_force(0), Instant::now());
        for _ in 0..TOKENS / BATCH {
            assert!(tokens.next_are_valid());
        }
        each(began)
    }
}

/// Tokens that are validated in turn, again and again.
pub struct TokenCycle<'a> {
    of: &'a Revoked,
    ids: &'a [TokenId],
    ancestors: usize,
    next: usize,
    claims: &'a Claims,
}

impl<'a> TokenCycle<'a> {
    fn each_ns(mut self) -> f64 {
        let began = Instant::now();
        for _ in 0..TOKENS {
            assert!(self.next_is_valid());
        }
        each(began)
    }

    fn facts(&self, token_id: &TokenId, ancestors: &'a [TokenId]) -> Facts<'a> {
        Facts {
            token_id: *token_id,
            ancestors,
            ..Facts::of(self.of.key_id, self.claims)
        }
    }

    /// Validates the next token.
    pub fn next_is_valid(&mut self) -> bool {
        let (token, ancestors) = self.take(1 + self.ancestors).split_first().unwrap();
        let facts = black_box(self.facts(token, ancestors));
        let verdict = validate_facts(&facts, Revoked::LIMITS, &self.of.view, &now());
        matches!(verdict, Verdict::Valid(..))
    }

    /// Validates the next 16 tokens together.
    pub fn next_are_valid(&mut self) -> bool {
        let together = self.take(BATCH).iter();
        let facts: Vec<_> = together.map(|id| self.facts(id, &[])).collect();
        let view = &self.of.view;
        let verdicts = validate_facts_together(black_box(&facts), Revoked::LIMITS, view, &now());
        let in_force = |verdict| matches!(verdict, &Verdict::Valid(..));
        verdicts.iter().all(in_force)
    }

    fn take(&mut self, count: usize) -> &'a [TokenId] {
        let from = if self.next + count > self.ids.len() {
            0
        } else {
            self.next
        };
        self.next = from + count;
        &self.ids[from..self.next]
    }
}

fn each(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e9 / TOKENS as f64
}

fn id(rng: &mut Rng) -> TokenId {
    let mut random = [0; 12];
    let (head, tail) = random.split_at_mut(8);
    head.copy_from_slice(&rng.u64(..).to_be_bytes());
    tail.copy_from_slice(&rng.u64(..).to_be_bytes()[..4]);
    TokenId::new(SigningKeyNumber(1), random)
}
