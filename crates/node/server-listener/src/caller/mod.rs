//! Authentication and authorization of callers: the layer in front of every service.
//!
//! A caller is identified by the key that its TLS handshake proved, looked up in the replicated
//! registry. Whatever else the certificate or the request says about the caller is ignored, unless
//! a node issued the certificate: then it stands for the registered key by which it was obtained.
//!
//! ```text
//!  handshake ──CallerKey──► Registry ──Registration──► table of `chancery_authority` ──► service
//!                              ▲                             ▲
//!                              └── again for every message ──┘
//! ```
//!
//! A connection keeps the result of its look-up until the registry changes. The rules run on every
//! request. A stream whose principal loses its authorization ends at once, even if no message comes.
//!
//! - [`Callers`]: the state that the layer and the listener share.
//! - [`Caller`]: the caller of a request, for the service.
//! - [`CertifiedCaller`]: an agent that calls with its certificate.
//! - [`route`]: which method needs which operation.
//! - [`refuse`]: makes every refusal.

mod admission;
mod authorization;
mod body;
mod bounds;
mod callers;
mod certified;
mod connected;
mod deadline;
mod durations;
#[cfg(any(test, fuzzing))]
pub mod fuzz_targets;
mod gateway_version;
mod http_refusal;
mod identity;
mod layer;
mod oauth_drain;
mod oauth_paths;
pub mod oauth_refusal;
mod open_routes;
mod previous_attempts;
mod quota_counter;
mod refusal;
mod registry;
mod rejections;
mod request_id;
pub mod route;
mod rules;
mod session;
mod shared_addresses;
mod shedding;
mod trace;
mod user_agent;

use std::sync::{Arc, atomic::AtomicBool};

use chancery_authority::Evidence;
use chancery_credential::KeyThumbprint;

pub(crate) use admission::Admitted;
pub use bounds::{Quota, QuotaExceeded, QuotaKey, Quotas};
pub use callers::Callers;
pub use certified::CertifiedCaller;
pub use connected::{ConnectedClient, MembershipReport};
pub use durations::{DURATION_BUCKETS, record_duration, render_durations};
pub use gateway_version::gateway_too_old;
pub use http_refusal::http_refusal;
pub(crate) use http_refusal::http_status;
pub use identity::{Caller, Identity};
pub use layer::code_of;
pub(crate) use layer::{CallerService, is_grpc};
pub use oauth_drain::OauthDrain;
pub use quota_counter::{QuotaCounter, QuotaSlot};
pub use refusal::{DOMAIN, Refusal, refuse};
pub use refusal::{cause_of, reason_of};
pub use registry::{Registration, Registry, copied_key_reason};
pub use request_id::REQUEST_ID;
pub(crate) use request_id::RequestId;
pub(crate) use session::Session;
pub use shared_addresses::SharedAddresses;
pub use shedding::Shedding;

/// What the listener knows about a connection. It puts this into the extensions of every
/// request.
#[derive(Debug, Clone)]
pub struct Connection {
    /// The address of the client, for the log and for the quotas of unauthenticated callers.
    pub remote: std::net::SocketAddr,
    /// The key that the handshake proved; `None` without a client certificate.
    pub proved: Option<crate::tls::CallerKey>,
    /// The agent's X.509-SVID, if the connection presented one that a node issued.
    pub certified: Option<Arc<CertifiedCaller>>,
    /// The registered key that this request proved with an assertion. It overrides the connection's
    /// key.
    pub asserted: Option<KeyThumbprint>,
    /// The connection quota that this connection exceeds, if any. Always `None` for an
    /// unauthenticated connection.
    pub over_quota: Option<Arc<QuotaExceeded>>,
    /// For an unauthenticated connection: whether it has made the one request that it may make while
    /// its address is blocked for too many rejections.
    pub(crate) has_tried: Option<Arc<AtomicBool>>,
    pub(crate) session: Arc<Session>,
}

impl Connection {
    /// The certificate of an agent that a caller on this connection may use for `route`.
    #[must_use]
    pub fn certified_for(&self, route: &route::Route) -> Option<&Arc<CertifiedCaller>> {
        let certified = self.certified.as_ref().filter(|_| self.asserted.is_none());
        certified.filter(|it| it.invalid_reason.is_none() && route.takes_certificates())
    }

    /// How a caller on this connection proves its identity for `route`.
    #[must_use]
    pub fn evidence(&self, route: &route::Route) -> Evidence {
        let certified = self.certified_for(route).map(|certified| certified.key);
        let proved = self.proved.map(|proved| proved.key);
        self.asserted.or(certified).or(proved).into()
    }

    /// The key that identifies the caller for quotas: that of its assertion, else the one behind
    /// its valid X.509-SVID, else its TLS key.
    pub fn account(&self) -> Option<KeyThumbprint> {
        let certified = self.certified.as_ref();
        let certified = certified.filter(|it| it.invalid_reason.is_none());
        let certified = certified.map(|certified| certified.key);
        self.asserted
            .or(certified)
            .or(self.proved.map(|proved| proved.key))
    }
}
