//! Verifies tokens in this process, with the SDK's verifier, which follows a node.

use std::{hint::black_box, time::Instant};

use chancery_client::{Expectations, Proof, Verifier, VerifierConfig};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    cluster::Cluster,
    until::until,
};

/// The number of different tokens, which are presented in turn.
const TOKENS: usize = 2_000;
/// How often each token is presented.
const TIMES: u32 = 200;

/// A verifier, with tokens that it has already accepted once.
pub struct Followed {
    verifier: Verifier,
    tokens: Vec<String>,
    expected: Expectations,
    proof: Proof,
    next: usize,
}

impl Followed {
    /// A verifier of the cluster, with tokens of a new agent.
    ///
    /// # Panics
    /// When a token is not accepted.
    pub async fn of(cluster: &Cluster) -> Self {
        let agent = Agent::register(cluster, "presented").await;
        let client = agent.at(cluster, &[0]);
        let mut tokens = Vec::with_capacity(TOKENS);
        while tokens.len() < TOKENS {
            tokens.push(mint(&client).await.unwrap().token);
        }
        let followed = Self {
            verifier: Verifier::follow(&cluster.operator(), VerifierConfig::default()),
            tokens,
            expected: Expectations::of(AUDIENCE.parse().unwrap()),
            proof: Proof {
                certificate: Some(agent.identity().certificate_thumbprint()),
            },
            next: 0,
        };
        until("the verifier accepted every token", || async {
            let mut tokens = followed.tokens.iter();
            tokens.all(|token| followed.accepts(token)).then_some(())
        })
        .await;
        followed
    }

    fn accepts(&self, token: &str) -> bool {
        let verified = self.verifier.verify_now(token, &self.expected, &self.proof);
        black_box(verified).is_ok()
    }

    /// Verifies the next token in the cycle, and returns whether it was accepted.
    pub fn next_is_accepted(&mut self) -> bool {
        self.next = (self.next + 1) % self.tokens.len();
        self.accepts(black_box(&self.tokens[self.next]))
    }

    /// How long it takes to verify a token whose signature was verified before, in nanoseconds.
    ///
    /// # Panics
    /// When a token is not accepted.
    #[must_use]
    pub fn verification_ns(&self) -> f64 {
        let began = Instant::now();
        for _ in 0..TIMES {
            for token in &self.tokens {
                assert!(self.accepts(black_box(token)));
            }
        }
        let verified = f64::from(TIMES) * self.tokens.len() as f64;
        began.elapsed().as_secs_f64() * 1e9 / verified
    }
}
