//! The server's work for mints and checks, without its network side. The order of reads is that of
//! the view, the server's own code decides who may mint, and the real `judge` function validates
//! tokens.

use std::{sync::Arc, time::Duration};

use chancery_authority::Principal;
use chancery_consensus::Consensus;
use chancery_credential::{Claims, Restrictions, RuleKind, Scopes, Subject, TokenId};
use chancery_machine::SystemClock;
use chancery_revocation::{
    Clock as _, Expectations, Facts, Limits, Serving, Stale, Standing, Verdict, check,
    validate_facts,
};
use chancery_server_minting::{
    shared_key::Keyring,
    signing_keys::{ActiveSigningKey, Signer},
    tokens::{SingleUse, TokenRequest, act_by, authorize, check_length},
};
use parking_lot::Mutex;

use crate::{
    clock::MachineClock,
    cluster::{AGENTS, agent_id, agent_key},
    oracle::{Minted, Moments, Oracle},
};

/// Only one token in this many is signed and verified, since the arithmetic of signatures is not
/// tested here.
const SIGNED: u32 = 24;

/// The number of tokens that are checked in each round.
const CHECKS: usize = 6;

pub struct Service {
    pub node: u64,
    pub consensus: Consensus,
    pub signer: Arc<Signer>,
    pub clock: Arc<MachineClock>,
    pub oracle: Arc<Mutex<Oracle>>,
    pub random: fastrand::Rng,
    /// The pause between two rounds, microseconds.
    pub pause_us: u64,
    pub single_use: Arc<SingleUse<SystemClock>>,
    /// A random id of this node's current process, which changes at each restart.
    pub process: u64,
    pub keyring: Arc<Keyring>,
    /// When this node began serving without a shared key, or `None` if it is not in that state.
    pub lacks_key_since_us: Option<u64>,
}

/// The randomly chosen parameters of one simulated mint.
struct MintSpec {
    agent: usize,
    /// Whether the token is signed.
    signed: bool,
    /// Whether the token uses the shared ES256 key, instead of the node's own EdDSA key.
    is_es256: bool,
    /// The subject token, if this mint is a token exchange.
    parent: Option<Arc<Minted>>,
}

enum Refused {
    Stale,
    Other,
}

impl From<Stale> for Refused {
    fn from(_: Stale) -> Self {
        Self::Stale
    }
}

impl Service {
    pub async fn run(mut self) {
        loop {
            let pause = self.random.u64(self.pause_us / 2..self.pause_us * 2);
            tokio::time::sleep(Duration::from_micros(pause)).await;
            if self.random.u8(0..4) == 0 {
                self.mint_slowly().await;
            } else {
                self.mint();
            }
            for _ in 0..CHECKS {
                self.check();
            }
            self.mint_single_use();
            self.redeem();
            self.observe_shared_keys();
        }
    }

    fn mint(&mut self) {
        let began_us = self.oracle.lock().true_us;
        let order = self.draw();
        let view = self.consensus.view();
        let clock = self.clock.clone();
        let minted = view.answer(&clock, |serving| self.sign(serving, &order));
        match minted {
            Ok((minted, current)) => {
                let standing = Standing {
                    revision: current.revision,
                    age: current.age,
                };
                self.report_mint(minted, standing, current.boot.0, began_us);
            }
            Err(Refused::Stale) => self.oracle.lock().counts.stale += 1,
            Err(Refused::Other) => {}
        }
    }

    /// Mints like a thread that is delayed between any two of its reads.
    async fn mint_slowly(&mut self) {
        let began_us = self.oracle.lock().true_us;
        let order = self.draw();
        let serving = self.consensus.view().begin();
        self.pause().await;
        let minted = self.sign(&serving, &order);
        self.pause().await;
        let Ok(current) = serving.finish(&self.clock) else {
            return;
        };
        if let Ok(minted) = minted {
            let standing = Standing {
                revision: current.revision,
                age: current.age,
            };
            self.report_mint(minted, standing, current.boot.0, began_us);
        }
    }

    async fn pause(&mut self) {
        let ms = self.random.u64(0..8);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn draw(&mut self) -> MintSpec {
        let is_exchange = self.random.u8(0..3) == 0;
        let oracle = self.oracle.lock();
        let parents = if is_exchange { oracle.tokens.len() } else { 0 };
        let which = self.random.usize(0..parents.max(1));
        MintSpec {
            agent: self.random.usize(0..AGENTS),
            signed: self.random.u32(0..SIGNED) == 0,
            is_es256: self.random.bool(),
            parent: oracle
                .tokens
                .get(which)
                .filter(|_| is_exchange)
                .cloned()
                .map(Arc::new),
        }
    }

    fn sign(&self, serving: &Serving, order: &MintSpec) -> Result<Minted, Refused> {
        let agent = order.agent;
        let rev = serving.view_revision();
        let active = self.signing_key().ok_or(Refused::Other)?;
        if active.opened_at > rev || !active.is_open_in(self.consensus.view()) {
            return Err(Refused::Other);
        }
        let shared = match order.is_es256 {
            true => Some(self.shared_key().filter(|key| key.opened_at <= rev)),
            false => None,
        };
        let shared = shared.map(|key| key.ok_or(Refused::Other)).transpose()?;
        let signing_key = shared.as_ref().map_or(active.number, |key| key.number);
        let directory = self.consensus.directory();
        let Some(Principal::Agent(entry)) = directory.principal(&agent_key(agent)) else {
            return Err(Refused::Other);
        };
        let settings = directory.settings().ok_or(Refused::Other)?;
        let now = self.clock.now().wall.max(serving.time());
        let wanted = TokenRequest {
            tenant: None,
            audience: "https://api.example.org".parse().expect("an audience"),
            scopes: Scopes::default(),
            ttl_seconds: 0,
            until: 0,
            bearer: true.into(),
            algorithm: chancery_credential::Algorithm::default(),
            narrowed: Restrictions::default(),
        };
        let allowed =
            authorize(&wanted, &entry, directory, &settings, now).map_err(|_| Refused::Other)?;
        let mut random = [0; 12];
        getrandom::fill(&mut random).expect("entropy");
        let mut claims = Claims {
            iss: settings.issuer_url.clone(),
            sub: agent_id(agent),
            aud: wanted.audience.clone(),
            client_id: agent_id(agent),
            iat: now,
            exp: now + allowed.ttl_seconds,
            jti: TokenId::new(signing_key, random),
            scope: wanted.scopes.clone(),
            rev,
            own: entry.terms.owners.to_vec(),
            set: allowed.set.into_iter().collect(),
            anc: Vec::new(),
            act: Vec::new(),
            cnf: None,
            narrowed: None,
        };
        if let Some(parent) = &order.parent {
            let limits = Limits {
                leeway: settings.leeway_s,
                ttl_cap: settings.ttl_cap_s,
            };
            let facts = Facts::of(parent.key_id, &parent.claims);
            let view = self.consensus.view();
            let Verdict::Valid(..) = validate_facts(&facts, limits, view, &self.clock) else {
                return Err(Refused::Other);
            };
            act_by(&mut claims, &parent.claims, &wanted, RuleKind::Tools)
                .map_err(|_| Refused::Other)?;
            claims.client_id = claims.acting_agent().clone();
            check_length(&claims).map_err(|_| Refused::Other)?;
        }
        let token = order.signed.then(|| match &shared {
            Some(shared) => shared.key.token(&claims),
            None => active.ed25519.token(&claims),
        });
        let token = token.transpose().expect("claims within bounds");
        Ok(Minted {
            key_id: match &shared {
                Some(shared) => shared.key.public().key_id(),
                None => active.ed25519.public().key_id(),
            },
            signing_key,
            claims,
            token,
            parent: order.parent.clone(),
            seen: rev,
        })
    }

    fn signing_key(&self) -> Option<Arc<ActiveSigningKey>> {
        self.signer.active()
    }

    fn report_mint(&self, minted: Minted, standing: Standing, boot_ns: u64, began_us: u64) {
        let seen = self.consensus.view().revision();
        let mut oracle = self.oracle.lock();
        let moments = Moments { boot_ns, began_us };
        oracle.minted(self.node, minted, standing, seen, moments);
    }

    fn check(&mut self) {
        let mut oracle = self.oracle.lock();
        if oracle.tokens.is_empty() {
            return;
        }
        let which = self.random.usize(0..oracle.tokens.len());
        let minted = oracle.tokens[which].clone();
        oracle.counts.checks += 1;
        drop(oracle);
        let Some(settings) = self.consensus.directory().settings() else {
            return;
        };
        let limits = Limits {
            leeway: settings.leeway_s,
            ttl_cap: settings.ttl_cap_s,
        };
        let view = self.consensus.view();
        let verdict = match &minted.token {
            Some(token) => {
                let expected = Expectations {
                    issuer: settings.issuer_url.clone(),
                    audience: None,
                    limits,
                };
                check(token, &expected, view, &self.clock).map(drop)
            }
            None => {
                let facts = Facts::of(minted.key_id, &minted.claims);
                validate_facts(&facts, limits, view, &self.clock)
            }
        };
        let boot_ns = self.clock.boot_ns();
        match verdict {
            Verdict::Valid((), standing) => {
                let mut oracle = self.oracle.lock();
                oracle.accepted(self.node, &minted, standing, boot_ns);
            }
            Verdict::Stale => self.oracle.lock().counts.stale += 1,
            _ => {}
        }
    }
}

/// The subject of an agent, as the oracle uses it.
pub fn subject(agent: usize) -> Subject {
    Subject::Agent(agent_id(agent))
}
