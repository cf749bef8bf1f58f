//! Federated trust domains (SPIFFE Federation), whose workloads this cluster's workloads can
//! verify.
//!
//! An admin configures the URL of each trust domain's bundle. The leader fetches the bundle and
//! replicates it through the Raft log, so all nodes have the same one, including restarted and new
//! nodes.

mod transitions;

use std::sync::Arc;

use chancery_credential::{NodeNumber, Revision, SpiffeId, TrustDomain};

use crate::bounds::{
    MAX_CA_CERTIFICATE_BYTES, MAX_PROVIDER_KEYS_BYTES, MAX_REFRESH_FAILURE_BYTES,
    MAX_TRUST_BUNDLE_BYTES,
};
use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::is_https;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// The path of the SPIFFE ID by which nodes prove themselves when they serve this trust domain's
/// bundle (profile `https_spiffe`). No agent is certified or registered under it.
pub const BUNDLE_ENDPOINT: &str = "/chancery/bundle-endpoint";

/// Another trust domain, and where its bundle is published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustDomainSpec {
    /// The federated trust domain's name, which must differ from the cluster's own.
    pub name: TrustDomain,
    /// An https URL of at most 512 bytes.
    pub bundle_url: String,
    /// How the server at `bundle_url` is authenticated.
    pub profile: BundleProfile,
    /// An admin-supplied bundle, used until one is fetched. `None` keeps the current bundle.
    pub bundle: Option<TrustBundle>,
}

/// How a bundle endpoint is authenticated (SPIFFE Federation §5.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BundleProfile {
    /// `https_web`: by a certificate for the host in the URL.
    Web {
        /// The root certificates for verifying the server, as PEM. Empty means the node's system
        /// roots.
        roots: String,
    },
    /// `https_spiffe`: by an X.509-SVID.
    Spiffe {
        /// The SPIFFE ID that the server has to have.
        endpoint: SpiffeId,
    },
}

/// The CA certificates and JWT keys that verify the workloads of one trust domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustBundle {
    /// The certificates of its CAs, DER.
    pub x509_authorities: Vec<Box<[u8]>>,
    /// The keys of its JWT-SVIDs, a JWKS; empty if there are none.
    pub jwt_authorities: String,
}

/// Another trust domain on record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustDomainRecord {
    /// The configuration, which was validated before it was stored.
    pub spec: TrustDomainSpec,
    /// When an admin last changed it. Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
    /// The last bundle that was fetched.
    pub fetched: Option<FetchedBundle>,
    /// Why the bundle cannot be fetched now.
    pub failure: Option<RefreshFailure>,
}

/// A bundle, and who fetched it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedBundle {
    /// The fetched bundle, whose size was validated before it was stored.
    pub bundle: TrustBundle,
    /// The node that fetched the bundle. Revoking that node drops the bundle.
    pub node: NodeNumber,
    /// The revision at which the bundle last changed.
    pub since: Revision,
    /// When the bundle last changed, by the cluster wall clock, in milliseconds since the Unix
    /// epoch.
    pub since_ms: u64,
}

/// Why a bundle cannot be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefreshFailure {
    /// The node that tried last.
    pub node: NodeNumber,
    /// Since when no attempt has succeeded, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The error message of the last failed fetch, at most 512 bytes.
    pub why: String,
}

/// The outcome of an attempt to fetch a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleRenewal {
    /// Whose bundle it is.
    pub trust_domain: TrustDomain,
    /// The trust domain's [`changed_at`](TrustDomainRecord::changed_at) when the fetch began.
    pub changed_at: Revision,
    /// The bundle, or why there is none.
    pub outcome: Result<TrustBundle, String>,
}

impl TrustBundle {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let certificates = self.x509_authorities.iter();
        let bytes = certificates.map(|it| it.len()).sum::<usize>();
        let are_sound = (self.x509_authorities.iter())
            .all(|it| !it.is_empty() && it.len() <= MAX_CA_CERTIFICATE_BYTES);
        if are_sound && bytes.saturating_add(self.jwt_authorities.len()) <= MAX_TRUST_BUNDLE_BYTES {
            return Ok(());
        }
        let why = "its bundle exceeds 49152 bytes, or has a certificate that is empty or exceeds 4096 \
             bytes";
        Err(Rejection::new(Reason::TrustDomainInvalid, why))
    }

    fn describe(&self, details: &mut Details) {
        details.field("x509-authorities", self.x509_authorities.len());
        details.field("jwt-authorities-bytes", self.jwt_authorities.len());
    }

    fn encode(&self, out: &mut Canonical) {
        let Self {
            x509_authorities,
            jwt_authorities,
        } = self;
        out.list(x509_authorities, |out, certificate| out.bytes(certificate));
        out.text(jwt_authorities);
    }
}

impl TrustDomainSpec {
    pub(crate) fn check(&self, own: &TrustDomain) -> Result<(), Rejection> {
        let refuse = |why: &str| Err(Rejection::new(Reason::TrustDomainInvalid, why));
        if self.name == *own {
            return refuse("it is the cluster's own trust domain");
        }
        let host = self.bundle_url.split('/').nth(2).unwrap_or_default();
        if !is_https(&self.bundle_url) || host.contains('@') {
            return refuse(
                "its bundle URL must be an https URL of at most 512 bytes, without a user name",
            );
        }
        if let BundleProfile::Web { roots } = &self.profile
            && roots.len() > MAX_PROVIDER_KEYS_BYTES
        {
            return refuse("its CA certificates must total at most 65536 bytes");
        }
        self.bundle.as_ref().map_or(Ok(()), TrustBundle::check)
    }

    /// Whether the bundle endpoint is verified by the bundle that it serves, so that an admin must
    /// supply the first one.
    pub(crate) fn serves_itself(&self) -> bool {
        match &self.profile {
            BundleProfile::Web { .. } => false,
            BundleProfile::Spiffe { endpoint } => endpoint.is_member_of(&self.name),
        }
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("bundle-url", &self.bundle_url);
        match &self.profile {
            BundleProfile::Web { .. } => details.field("profile", "https_web"),
            BundleProfile::Spiffe { endpoint } => {
                details.field("profile", "https_spiffe");
                details.field("endpoint-id", endpoint);
            }
        }
        if let Some(bundle) = &self.bundle {
            bundle.describe(details);
        }
    }

    fn encode(&self, out: &mut Canonical) {
        let Self {
            name,
            bundle_url,
            profile,
            bundle,
        } = self;
        out.text(name.as_str());
        out.text(bundle_url);
        match profile {
            BundleProfile::Web { roots } => {
                out.u8(1);
                out.text(roots);
            }
            BundleProfile::Spiffe { endpoint } => {
                out.u8(2);
                out.text(endpoint.as_str());
            }
        }
        out.flag(bundle.is_some());
        if let Some(bundle) = bundle {
            bundle.encode(out);
        }
    }
}

impl BundleRenewal {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        match &self.outcome {
            Ok(bundle) => bundle.check(),
            Err(why) if why.len() <= MAX_REFRESH_FAILURE_BYTES => Ok(()),
            Err(_) => {
                let why = "the error message from fetching its bundle exceeds 512 bytes";
                Err(Rejection::new(Reason::TrustDomainInvalid, why))
            }
        }
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        match &self.outcome {
            Ok(bundle) => bundle.describe(details),
            Err(why) => details.field("failure", format_args!("{why:?}")),
        }
    }
}

impl TrustDomainRecord {
    /// The current bundle: the last one fetched, or else the admin's, if any.
    #[must_use]
    pub fn bundle(&self) -> Option<&TrustBundle> {
        let fetched = self.fetched.as_ref().map(|fetched| &fetched.bundle);
        fetched.or(self.spec.bundle.as_ref())
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            spec,
            changed_at,
            asked_ms,
            fetched,
            failure,
        } = self;
        spec.encode(out);
        out.u64(changed_at.0);
        out.u64(*asked_ms);
        out.flag(fetched.is_some());
        if let Some(FetchedBundle {
            bundle,
            node,
            since,
            since_ms,
        }) = fetched
        {
            bundle.encode(out);
            out.u64(node.0);
            out.u64(since.0);
            out.u64(*since_ms);
        }
        out.flag(failure.is_some());
        if let Some(RefreshFailure {
            node,
            since_ms,
            why,
        }) = failure
        {
            out.u64(node.0);
            out.u64(*since_ms);
            out.text(why);
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let own = state.settings().map(|settings| &settings.trust_domain);
        let since = self.fetched.as_ref().map(|fetched| fetched.since);
        ensure(
            self.changed_at.max(since.unwrap_or_default()) <= state.revision()
                && own.is_some_and(|own| self.spec.check(own).is_ok()),
            format_args!(
                "the stored record of trust domain {} is invalid",
                self.spec.name
            ),
        )
    }
}

impl State {
    /// The federated trust domain with this name, if there is one.
    #[must_use]
    pub fn trust_domain(&self, name: &TrustDomain) -> Option<&Arc<TrustDomainRecord>> {
        self.tables.trust_domains.get(name)
    }

    /// Every other trust domain, in order.
    pub fn trust_domains(&self) -> impl Iterator<Item = &Arc<TrustDomainRecord>> {
        self.tables.trust_domains.values()
    }
}
