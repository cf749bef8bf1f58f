//! A minter without a server around it: for this crate's tests, and to measure a mint by
//! itself.

#![allow(clippy::unwrap_used)]

mod certifier;

use std::{sync::Arc, time::Duration};

use chancery_authority::Command;
use chancery_credential::{
    Algorithm, CertificateThumbprint, Claims, KeyThumbprint, P256SigningKey, Restrictions,
    SpiffeId, Transaction, UnverifiedToken, Verified,
};
use chancery_records::Recorder;
use chancery_revocation::{BootTime, Expectations, Limits, Now, Possession, Verdict, validate};
use chancery_server_listener::rate_limit::Rates;
use chancery_server_replica::test_support::{NOW_MS, StateFixture, agent, grant, key};

pub use self::certifier::CertifierFixture;
use super::{
    Bearer, Delegator, MintError, Minter, Redeemed, Requester, SingleUse, TokenRequest,
    throttle::Throttles,
};
use crate::{
    signing_keys::{ActiveSigningKey, PersistentSigningKey, Signer},
    status_lists::StatusLists,
};

/// The time of every mint.
pub(crate) const NOW: Now = Now {
    wall: NOW_MS / 1000,
    boot: BootTime(1_000_000_000),
};
/// How long the node's read lease lasts after [`NOW`].
pub(crate) const FRESH: Duration = Duration::from_secs(2);
/// An audience whose tokens are signed by ES256.
const ES256_AUDIENCE: &str = "https://ledger.example/es256";
/// The number of records that the recorder can queue; none is written here.
pub(crate) const ROOM: usize = 16;

/// A node with a signing key, a new read lease, and one agent, `billing`.
pub struct MinterFixture {
    pub(crate) fixture: StateFixture,
    pub minter: Minter<Now>,
    pub agent: SpiffeId,
}

impl Default for MinterFixture {
    fn default() -> Self {
        let mut fixture = StateFixture::bootstrapped();
        fixture.order(Command::PutAudience {
            audience: ES256_AUDIENCE.parse().unwrap(),
            algorithm: Some(Algorithm::Es256),
            status_list: None,
            agent: None,
            introspection: Default::default(),
            token_rules: Default::default(),
        });
        let (number, key) = fixture.open_signing_key();
        let signer = Arc::new(Signer::default());
        signer.switch_to(ActiveSigningKey {
            number,
            epoch: fixture.state.epoch().unwrap().number,
            opened_at: fixture.state.revision(),
            known_since: NOW.boot,
            follows_another: false,
            ed25519: key,
        });
        let shared = P256SigningKey::from_seed(&[7; 32]).unwrap();
        let record = fixture.share_key(&shared);
        signer.set_shared(Some(Arc::new(PersistentSigningKey::new(&record, shared))));
        let spec = agent(
            "billing",
            vec![
                grant("https://ledger.example/*", &["ledger:read"], 0, false),
                grant("https://mail.example/*", &["mail:*"], 60, true),
            ],
        );
        let id = spec.id.clone();
        fixture.order(Command::RegisterAgent(spec));
        fixture.view.prove_fresh(NOW.boot, FRESH);
        let minter = Minter {
            view: fixture.view.clone(),
            directory: fixture.directory.clone(),
            signer,
            records: recorder(),
            rates: Rates::new(NOW),
            throttles: Throttles::default(),
            single_use: Arc::new(SingleUse::new(NOW)),
            status_lists: Arc::new(StatusLists::new(Arc::default())),
            clock: NOW,
        };
        Self {
            fixture,
            minter,
            agent: id,
        }
    }
}

/// A recorder that accepts records.
fn recorder() -> Arc<Recorder> {
    let recorder = Recorder::new(1, ROOM, NOW.boot);
    recorder.begin();
    recorder.allow_drops(1);
    Arc::new(recorder)
}

pub fn certificate() -> CertificateThumbprint {
    CertificateThumbprint::of_certificate(b"billing's")
}

pub(crate) fn wanted_for(audience: &str) -> TokenRequest {
    TokenRequest {
        audience: audience.parse().unwrap(),
        scopes: "ledger:read".parse().unwrap(),
        ttl_seconds: 0,
        until: 0,
        bearer: Bearer::No,
        algorithm: Algorithm::default(),
        narrowed: Restrictions::default(),
        tenant: None,
    }
}

fn transfer() -> Transaction {
    Transaction::of("POST", "https://ledger.example/v1/transfers", b"").once()
}

impl MinterFixture {
    pub fn mint(&self, requested: &TokenRequest) -> Result<String, MintError> {
        let minted = self.minter.mint_for(self.requester(), requested, None);
        minted.map(|minted| minted.token)
    }

    /// The expectations against which this node's tokens are validated.
    pub fn expected(&self) -> Expectations {
        let settings = self.fixture.state.settings().unwrap();
        Expectations {
            issuer: settings.issuer_url.clone(),
            audience: None,
            limits: Limits {
                leeway: settings.leeway_s,
                ttl_cap: settings.ttl_cap_s,
            },
        }
    }

    pub(crate) fn requester(&self) -> Requester<'_> {
        Requester {
            agent: &self.agent,
            key: key("billing"),
            certificate: Some(certificate()),
            certified: None,
            address: None,
            is_prefetch: false,
        }
    }

    /// Mints an ordinary token. Its record is enqueued, and dropped.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn token(&self) -> String {
        self.token_for("https://ledger.example/v1")
    }

    /// Like [`Self::token`], signed by ES256.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn es256_token(&self) -> String {
        self.token_for(ES256_AUDIENCE)
    }

    /// Mints a single-use token.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn token_for_one_use(&self) -> String {
        let mut requested = wanted_for("https://ledger.example/v1");
        requested.narrowed.transaction = Some(transfer());
        self.measured(&requested)
    }

    /// Verifies one of the agent's tokens, and exchanges it for a new one.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn exchange(&self, token: &str) -> String {
        let claims = self.accepted(token, Possession::default());
        let delegator = Delegator::Agent {
            key_id: UnverifiedToken::parse(token).unwrap().key_id(),
            claims: &claims,
            extra: claims.extra_claims(),
            is_proved: true,
        };
        let requested = wanted_for("https://ledger.example/v1");
        let minted = self
            .minter
            .mint_for(self.requester(), &requested, Some(delegator));
        self.minter.records.forget();
        minted.unwrap().token
    }

    /// Verifies a token.
    ///
    /// # Panics
    /// When it is refused.
    pub fn check(&self, token: &str) {
        self.accepted(token, Possession::default());
    }

    /// Verifies and redeems a single-use token.
    ///
    /// # Panics
    /// When it is refused.
    pub fn redeem(&self, token: &str) {
        let transfer = transfer();
        let possession = Possession {
            transaction: Some(&transfer),
            redeems: true,
            ..Possession::default()
        };
        let claims = self.accepted(token, possession);
        let used = self.minter.single_use.redeem(&claims.jti, [7; 32]);
        assert_eq!(used, Redeemed::Accepted);
    }

    pub(crate) fn accepted(&self, token: &str, possession: Possession<'_>) -> Verified<Claims> {
        let possession = Possession {
            certificate: Some(certificate()),
            ..possession
        };
        let verdict = validate(
            token,
            &self.expected(),
            possession,
            &self.fixture.view,
            &NOW,
        );
        let claims = match verdict {
            Verdict::Valid(claims, _) => Some(claims),
            _ => None,
        };
        claims.unwrap()
    }

    fn token_for(&self, audience: &str) -> String {
        self.measured(&wanted_for(audience))
    }

    fn measured(&self, requested: &TokenRequest) -> String {
        let token = self.mint(requested).unwrap();
        self.minter.records.forget();
        token
    }

    /// Enrols `instances` instances of the agent. Log time advances by a second per ten instances,
    /// so that few request IDs remain in the state.
    pub fn enrol(&mut self, instances: u32) {
        let agent = self.agent.clone();
        for number in 0..instances {
            let name = format!("pod worker-{number:08} on node-17");
            self.fixture.enrol(&agent, &name);
            if number % 1_000 == 999 {
                self.fixture
                    .advance_time_to(NOW_MS + u64::from(number) * 100);
            }
        }
    }

    /// Starts a run of the agent for each of `count` people, and returns the runs' keys.
    pub fn run_for_people(&mut self, count: u32) -> Vec<KeyThumbprint> {
        let grants = vec![grant(
            "https://ledger.example/*",
            &["ledger:read"],
            0,
            false,
        )];
        self.fixture.trust_people(&self.agent, grants);
        let run = |number: u32| {
            let name = format!("employee-{number:05}");
            self.fixture.run_for(&name, &self.agent, 0);
            key(&name)
        };
        (0..count).map(run).collect()
    }

    /// Enrols `count` instances of the agent without a person, and returns their keys.
    pub fn enrol_instances(&mut self, count: u32) -> Vec<KeyThumbprint> {
        let enrol = |number: u32| {
            let name = format!("instance-{number:05}");
            self.fixture.enrol(&self.agent, &name);
            key(&name)
        };
        (0..count).map(enrol).collect()
    }

    /// Like [`Self::token`], with the key of one of the agent's instances.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn token_with(&self, key: KeyThumbprint) -> String {
        let requester = Requester {
            key,
            ..self.requester()
        };
        let requested = wanted_for("https://ledger.example/v1");
        let minted = self.minter.mint_for(requester, &requested, None);
        self.minter.records.forget();
        minted.unwrap().token
    }

    /// Registers another agent: the command is applied, and published to readers.
    pub fn register(&mut self, name: &str) {
        self.fixture.register(name, 0);
    }
}
