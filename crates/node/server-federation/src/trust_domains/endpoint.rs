//! The certificate by which this node serves its trust domain's bundle (profile `https_spiffe`): an
//! X.509-SVID that its issuing CA signs.

use std::{fmt, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use chancery_authority::{BUNDLE_ENDPOINT, State};
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_server_minting::certificates::{Certificates, CertifiedCa};
use rcgen::KeyPair;
use rustls::{
    crypto::aws_lc_rs::sign::any_ecdsa_type,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tracing::{info, warn};
use zeroize::Zeroizing;

/// How often the issuing CA is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The life of a certificate, in seconds. It is renewed at half of that.
const LIFE_S: u64 = 24 * 3_600;
/// How long the endpoint's chain also verifies under the previous workload root, in seconds. Other
/// trust domains learn the new root from this endpoint, which they poll at least hourly.
const OVERLAP_S: u64 = 2 * 3_600;

/// The bundle endpoint's TLS certificate. Handshakes fail until there is one.
#[derive(Default)]
pub struct EndpointIdentity(ArcSwapOption<CertifiedKey>);

/// The issuing CA's certificate from a previous workload root. It has the same key, so it provides
/// an alternative chain.
struct PreviousCaCertificate {
    certificate: Vec<u8>,
    until_s: u64,
}

impl EndpointIdentity {
    /// Keeps the certificate fresh. Never returns.
    pub async fn run(self: Arc<Self>, consensus: Consensus, certificates: Arc<Certificates>) {
        let mut present: Option<Arc<CertifiedCa>> = None;
        let (mut previous, mut renew_at) = (Vec::<PreviousCaCertificate>::new(), 0);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now_s = SystemClock::wall_ms() / 1_000;
            let Some(ca) = certificates.ca() else {
                continue;
            };
            let is_same = present
                .as_ref()
                .is_some_and(|before| Arc::ptr_eq(before, &ca));
            let is_over = previous.iter().any(|previous| previous.until_s <= now_s);
            if is_same && !is_over && now_s < renew_at {
                continue;
            }
            if let Some(before) = present.replace(ca.clone())
                && before.root.certificate != ca.root.certificate
            {
                previous.push(PreviousCaCertificate {
                    certificate: before.certificate().to_vec(),
                    until_s: now_s.saturating_add(OVERLAP_S),
                });
            }
            previous.retain(|previous| previous.until_s > now_s);
            let id = consensus.read_state(endpoint_id);
            match certify(&id, &ca, &previous, now_s) {
                Ok((certified, expires_at)) => {
                    info!(
                        id,
                        "this node's trust bundle endpoint uses a new TLS certificate"
                    );
                    renew_at = now_s.saturating_add(expires_at.saturating_sub(now_s) / 2);
                    self.0.store(Some(Arc::new(certified)));
                }
                Err(why) => warn!(
                    why,
                    "this node has no TLS certificate for its trust bundle endpoint"
                ),
            }
        }
    }
}

/// The SPIFFE ID of the endpoint, which no agent has.
fn endpoint_id(state: &State) -> String {
    let settings = state.settings();
    let domain = settings.map_or_else(String::new, |it| it.trust_domain.to_string());
    format!("spiffe://{domain}{BUNDLE_ENDPOINT}")
}

/// Generates a TLS key and certificate chain for the endpoint. Also returns the expiry in Unix
/// seconds.
fn certify(
    id: &str,
    ca: &CertifiedCa,
    previous: &[PreviousCaCertificate],
    now_s: u64,
) -> Result<(CertifiedKey, u64), String> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map(Zeroizing::new);
    let key = key.map_err(|error| error.to_string())?;
    let certified = ca.certify_node(id, &key, now_s, LIFE_S);
    let (certificate, expires_at) = certified.map_err(|error| error.to_string())?;
    let private = Zeroizing::new(key.serialize_der());
    let private = PrivatePkcs8KeyDer::from(private.as_slice());
    let signing = any_ecdsa_type(&private.into()).map_err(|error| error.to_string())?;
    let previous = previous.iter().map(|previous| previous.certificate.clone());
    let chain = [certificate, ca.certificate().to_vec()]
        .into_iter()
        .chain(previous);
    let chain = chain.map(CertificateDer::from).collect();
    Ok((CertifiedKey::new(chain, signing), expires_at))
}

impl ResolvesServerCert for EndpointIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.load_full()
    }
}

impl fmt::Debug for EndpointIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointIdentity").finish_non_exhaustive()
    }
}
