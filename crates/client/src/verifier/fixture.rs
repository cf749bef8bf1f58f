//! A view and tokens for tests, and a verifier with that view, which follows no node.

use chancery_credential::{
    CertificateThumbprint, Claims, ClusterId, EpochNumber, NodeNumber, Revision, SigningKey,
    SigningKeyNumber, TokenId,
};
use chancery_revocation::{BootTime, Change, Limits, SignedTokens, View};
use chancery_wire::v1;
use parking_lot::Mutex;

use super::*;

pub(crate) const WALL: u64 = 1_000_000;
/// The time of the fixture's freshness proof, which is valid for [`BOUND`].
pub(crate) const PROVED: BootTime = BootTime(100_000_000_000);
pub(crate) const BOUND: Duration = Duration::from_secs(5);
pub(crate) const AUDIENCE: &str = "https://ledger.example/v1";
const ISSUER: &str = "https://chancery.example.org";

/// Clocks that a test moves.
#[derive(Clone)]
pub(crate) struct TestClock(Arc<Mutex<Now>>);

impl TestClock {
    fn new() -> Self {
        let boot = PROVED.plus(Duration::from_millis(500));
        Self(Arc::new(Mutex::new(Now { wall: WALL, boot })))
    }

    pub(crate) fn pass(&self, time: Duration) {
        let mut now = self.0.lock();
        now.boot = now.boot.plus(time);
        now.wall += time.as_secs();
    }
}

impl Clock for TestClock {
    fn now(&self) -> Now {
        *self.0.lock()
    }
}

fn key(issuer: u32) -> SigningKey {
    SigningKey::from_seed(&[u8::try_from(issuer).unwrap(); 32])
}

pub(crate) fn opening(number: u32) -> Change {
    Change::SigningKeyOpened {
        number: SigningKeyNumber(number),
        node: NodeNumber(1),
        epoch: EpochNumber(1),
        opened_at: Revision(5),
        keys: Box::new(key(number).public().into()),
    }
}

/// The protobuf change that adds signing key `number`.
pub(crate) fn opened(number: u32) -> v1::ViewChange {
    v1::ViewChange {
        change: Some(v1::view_change::Change::IssuerOpened(v1::IssuerOpened {
            number,
            node: 1,
            epoch: 1,
            opened_at: 5,
            ed25519: key(number).public().as_bytes().to_vec(),
            p256: Vec::new(),
        })),
    }
}

pub(crate) fn id(issuer: u32, random: u8) -> TokenId {
    TokenId::new(SigningKeyNumber(issuer), [random; 12])
}

/// The claims of a bearer token from signing key 1, minted at revision 10.
pub(crate) fn claims() -> Claims {
    Claims {
        iss: ISSUER.to_owned(),
        sub: "spiffe://example.org/planner".parse().unwrap(),
        aud: AUDIENCE.parse().unwrap(),
        client_id: "spiffe://example.org/planner".parse().unwrap(),
        iat: WALL - 10,
        exp: WALL + 290,
        jti: id(1, 1),
        scope: "ledger:read ledger:list".parse().unwrap(),
        rev: Revision(10),
        own: vec!["payments".parse().unwrap()],
        set: Vec::new(),
        anc: Vec::new(),
        act: Vec::new(),
        cnf: None,
        narrowed: None,
    }
}

pub(crate) fn token(claims: &Claims) -> String {
    key(claims.jti.issuer().0).token(claims).unwrap()
}

pub(crate) fn bound_to(certificate: &[u8]) -> Claims {
    Claims {
        cnf: Some(CertificateThumbprint::of_certificate(certificate)),
        ..claims()
    }
}

/// A verifier over a view at revision 20.
pub(crate) struct Fixture {
    pub(crate) verifier: Verifier,
    pub(crate) view: Arc<View>,
    pub(crate) clock: TestClock,
}

impl Fixture {
    /// Creates a verifier with a fresh view at revision 20. Needs a Tokio runtime.
    pub(crate) fn new(when_stale: WhenStale, catch_up: Duration) -> Self {
        let clock = TestClock::new();
        let inner = Inner {
            client: None,
            seen_proofs: Mutex::default(),
            shared: Arc::new(Shared::new()),
            signatures: SignedTokens::with_capacity(1 << 20),
            when_stale,
            catch_up,
            clock: Arc::new(clock.clone()),
            waiting: Semaphore::new(MAX_WAITING),
            following: tokio::spawn(std::future::pending::<()>()).abort_handle(),
        };
        let mut fixture = Self {
            verifier: Verifier(Arc::new(inner)),
            view: Arc::new(View::new(ClusterId {
                generation: 1,
                random: 7,
            })),
            clock,
        };
        fixture.publish(20, &[opening(1), Change::Time(WALL - 1)]);
        fixture.view.prove_fresh(PROVED, BOUND);
        fixture.follow(fixture.view.clone());
        fixture
    }

    pub(crate) fn strict() -> Self {
        Self::new(WhenStale::Refuse, Duration::from_secs(60))
    }

    /// Makes the fixture's verifier validate tokens against `view` from now on.
    pub(crate) fn follow(&mut self, view: Arc<View>) {
        self.view = view.clone();
        self.verifier
            .0
            .shared
            .current
            .store(Some(Arc::new(CurrentView {
                view,
                issuer: ISSUER.to_owned(),
                service: None,
                limits: Limits {
                    leeway: 2,
                    ttl_cap: 900,
                },
            })));
    }

    /// Gives the verifier the registration of a service with the audience [`AUDIENCE`].
    pub(crate) fn register(&self, checks_tool_limits: bool) {
        let current = &self.verifier.0.shared.current;
        let previous = current.load_full().unwrap();
        current.store(Some(Arc::new(CurrentView {
            view: previous.view.clone(),
            issuer: previous.issuer.clone(),
            limits: previous.limits,
            service: Some(v1::ServiceTerms {
                audiences: vec![AUDIENCE.to_owned()],
                checks_tool_limits,
            }),
        })));
    }

    pub(crate) fn publish(&self, revision: u64, changes: &[Change]) {
        self.view.publish_changes(Revision(revision), changes);
        self.view.publish_revision(Revision(revision));
    }

    /// Simulates a pong from an up-to-date node, which makes the view fresh as of now.
    pub(crate) fn answer(&self) {
        self.clock.pass(Duration::from_millis(1));
        self.view.prove_fresh(self.clock.now().boot, BOUND);
        self.answer_from_before();
    }

    /// Simulates a pong from a node that has not renewed its read lease since its previous pong.
    pub(crate) fn answer_from_before(&self) {
        self.clock.pass(Duration::from_millis(1));
        let now = self.clock.now().boot;
        self.verifier.0.shared.answered.send_replace(Some(now));
    }
}
