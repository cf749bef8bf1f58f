//! A registry that the tests write, and a clock that they set.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use chancery_authority::{AccessDenial, Evidence, Role, Roles};
use chancery_credential::{CertificateStatement, KeyThumbprint, PrincipalName, Revision};
use chancery_revocation::{BootTime, Clock, Now, Verdict};
use chancery_server_listener::caller::{Identity, Registration, Registry};
use futures::future::BoxFuture;
use tokio::sync::Notify;

use super::Credentials;

#[derive(Default)]
pub struct FakeRegistry {
    keys: Mutex<HashMap<KeyThumbprint, Registration>>,
    generation: AtomicU64,
    revision: AtomicU64,
    pub look_ups: AtomicU64,
    stale: AtomicBool,
    /// Registrations that other nodes have acknowledged, and this one has still to apply.
    not_applied: Mutex<Vec<(KeyThumbprint, Registration)>>,
    pub copy_reported: Notify,
    /// The cluster version. If it is set, every service is a gateway.
    cluster_version: Mutex<Option<u32>>,
    /// Each open call of a gateway has a clone.
    pub gateway_calls: Arc<()>,
}

impl Registry for FakeRegistry {
    fn look_up(&self, evidence: &Evidence) -> Option<Registration> {
        self.look_ups.fetch_add(1, Ordering::Relaxed);
        self.keys.lock().unwrap().get(evidence.key()?).cloned()
    }

    fn version_required_of(&self, _: &Evidence) -> Option<u32> {
        *self.cluster_version.lock().unwrap()
    }

    fn begin_gateway_call(&self, _: &PrincipalName, _: u32) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(self.gateway_calls.clone()))
    }

    fn validate_certificate(&self, _: &CertificateStatement, _: &KeyThumbprint) -> Verdict<()> {
        Verdict::Stale
    }

    fn report_attempt(&self, _: &Evidence, _: &str) {}

    fn report_copy(&self, _: &Evidence, _: IpAddr) {
        self.copy_reported.notify_one();
    }

    fn report_unknown(&self, _: KeyThumbprint, _: IpAddr) {}

    fn authorization_generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    fn is_fresh(&self) -> bool {
        !self.stale.load(Ordering::Acquire)
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            // Yield, because a real lease renewal is not immediate.
            tokio::task::yield_now().await;
            if self.stale.load(Ordering::Acquire) {
                return false;
            }
            let arrived = std::mem::take(&mut *self.not_applied.lock().unwrap());
            self.keys.lock().unwrap().extend(arrived);
            self.revision.fetch_add(1, Ordering::AcqRel);
            true
        })
    }
}

pub fn agent(name: &str) -> Identity {
    Identity::Agent {
        id: format!("spiffe://example.org/{name}").parse().unwrap(),
        instance: None,
    }
}

pub fn service(name: &str) -> Identity {
    Identity::Service {
        name: name.parse().unwrap(),
    }
}

pub fn operator(name: &str, roles: &[Role]) -> Identity {
    Identity::Operator {
        name: name.parse().unwrap(),
        roles: Roles::of(roles),
    }
}

impl FakeRegistry {
    /// Raises the cluster version, which every service must know from then on.
    pub fn raise_version(&self, version: u32) {
        *self.cluster_version.lock().unwrap() = Some(version);
        self.lose(|_| {});
    }

    /// Simulates the loss of the read lease.
    pub fn go_stale(&self) {
        self.stale.store(true, Ordering::Release);
    }

    /// Registers at another node: this one has still to apply it.
    pub fn registered_elsewhere(&self, credentials: &Credentials, identity: Identity) {
        let registration = Registration {
            identity,
            blocked: None,
            expires_at: None,
            exclusive: None,
        };
        let mut not_applied = self.not_applied.lock().unwrap();
        not_applied.push((credentials.thumbprint(), registration));
    }

    pub fn register(&self, credentials: &Credentials, identity: Identity) {
        self.put(
            credentials,
            Registration {
                identity,
                blocked: None,
                expires_at: None,
                exclusive: None,
            },
        );
    }

    pub fn register_agent(&self, name: &str) -> Credentials {
        let credentials = Credentials::new();
        self.register(&credentials, agent(name));
        credentials
    }

    pub fn register_service(&self, name: &str) -> Credentials {
        let credentials = Credentials::new();
        self.register(&credentials, service(name));
        credentials
    }

    pub fn register_operator(&self, name: &str, roles: &[Role]) -> Credentials {
        let credentials = Credentials::new();
        self.register(&credentials, operator(name, roles));
        credentials
    }

    pub fn put(&self, credentials: &Credentials, registration: Registration) {
        self.keys
            .lock()
            .unwrap()
            .insert(credentials.thumbprint(), registration);
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// Changes registrations so that a caller loses authorization, and publishes that.
    pub fn lose(&self, change: impl FnOnce(&mut HashMap<KeyThumbprint, Registration>)) {
        change(&mut self.keys.lock().unwrap());
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    pub fn suspend(&self, credentials: &Credentials) {
        self.lose(|keys| {
            let registration = keys.get_mut(&credentials.thumbprint()).unwrap();
            registration.blocked = Some(AccessDenial::Suspended);
        });
    }

    pub fn remove(&self, credentials: &Credentials) {
        self.lose(|keys| drop(keys.remove(&credentials.thumbprint())));
    }
}

pub struct ManualClock(AtomicU64);

impl ManualClock {
    pub fn at(seconds: u64) -> Self {
        Self(AtomicU64::new(seconds))
    }

    pub fn set(&self, seconds: u64) {
        self.0.store(seconds, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Now {
        Now {
            wall: self.0.load(Ordering::SeqCst),
            boot: BootTime(0),
        }
    }
}
