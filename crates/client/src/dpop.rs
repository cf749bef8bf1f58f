//! Tokens that are bound to the caller's own key (DPoP, RFC 9449), for services behind a
//! TLS-terminating proxy.

use std::{fmt, sync::Arc};

use chancery_credential::{KeyBytes, KeyId, P256SigningKey};
use chancery_files::PrivateKey;
use chancery_revocation::{BootTime, Clock};
use chancery_wire::{reasons, v1};

use crate::{
    client::{Client, Minted},
    clock::SystemClock,
    error::Error,
    identity::InvalidIdentity,
};

/// A key that tokens are bound to. Cheap to clone.
///
/// ```no_run
/// # use chancery_client::{Client, DpopKey, v1};
/// # async fn f(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let key = DpopKey::generate()?;
/// let wanted = v1::MintRequest {
///     audience: "https://ledger.example/v1".to_owned(),
///     scopes: vec!["ledger:read".to_owned()],
///     ..v1::MintRequest::default()
/// };
/// let token = client.mint_bound_to(&key, wanted).await?.token;
/// let url = "https://ledger.example/v1/accounts";
/// let headers = [
///     ("authorization", format!("DPoP {token}")),
///     ("dpop", key.proof("GET", url, Some(&token), None)),
/// ];
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct DpopKey(Arc<P256SigningKey>);

impl DpopKey {
    /// Generates a P-256 key that exists only in this process's memory.
    ///
    /// # Errors
    /// If the operating system's random number generator fails.
    pub fn generate() -> Result<Self, InvalidIdentity> {
        let memory = Box::new(Box::new(KeyBytes::default()));
        let key = P256SigningKey::draw(memory, |seed| getrandom::fill(seed));
        key.map(|key| Self(Arc::new(key)))
            .map_err(|error| InvalidIdentity::Generate(error.to_string()))
    }

    /// Reads a P-256 key in PEM (PKCS#8 or SEC 1).
    ///
    /// # Errors
    /// [`InvalidIdentity::Key`].
    pub fn from_pem(text: &str) -> Result<Self, InvalidIdentity> {
        let invalid = |why: String| InvalidIdentity::Key(why);
        let key = PrivateKey::from_pem(text).map_err(|why| invalid(why.to_string()))?;
        let key = P256SigningKey::from_pkcs8_der(key.pkcs8_der())
            .ok_or_else(|| invalid("DPoP proofs need a P-256 key".to_owned()))?;
        Ok(Self(Arc::new(key)))
    }

    /// The key's thumbprint, as it appears in a bound token (`cnf.jkt`).
    #[must_use]
    pub fn thumbprint(&self) -> KeyId {
        self.0.public().key_id()
    }

    /// Creates a proof for one request, to be sent in its `DPoP` header. Create a new proof for
    /// every request, including retries. `token` is the access token that the request carries.
    /// `nonce` is the value of the service's `DPoP-Nonce` header, if it sent one.
    #[must_use]
    pub fn proof(
        &self,
        method: &str,
        url: &str,
        token: Option<&str>,
        nonce: Option<&str>,
    ) -> String {
        let mut random = [0; 16];
        // If the RNG fails, the proof's `jti` is all zeros. A service then rejects further such
        // proofs from this key as replays, for the whole replay window.
        let _ = getrandom::fill(&mut random);
        let now_s = SystemClock.now().wall;
        self.0
            .prove_possession((method, url), token, nonce, (now_s, random))
    }
}

impl fmt::Debug for DpopKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DpopKey").field(&self.thumbprint()).finish()
    }
}

/// The cached nonce and URL for DPoP proofs that are sent to the cluster.
pub(crate) struct ClusterNonce {
    nonce: v1::NonceResponse,
    ends: BootTime,
}

impl Client {
    /// Mints a token that is bound to `key` instead of the client's certificate.
    ///
    /// # Errors
    /// As [`Client::mint`].
    pub async fn mint_bound_to(
        &self,
        key: &DpopKey,
        mut request: v1::MintRequest,
    ) -> Result<Minted, Error> {
        request.dpop_proof = self.cluster_proof(key, None).await?;
        match self.mint(request.clone()).await {
            // The cached nonce was rejected, as after a key revocation. Retry with a new one.
            Err(error) if error.reason() == Some(reasons::USE_DPOP_NONCE) => {
                self.endpoints().nonce.lock().take();
                request.dpop_proof = self.cluster_proof(key, None).await?;
                self.mint(request).await
            }
            answer => answer,
        }
    }

    /// Creates a DPoP proof of `key` for a call to the cluster itself. Use it as a mint request's
    /// `dpop_proof`, or pass the subject token and use it as `subject_proof`. Every node accepts
    /// the proof.
    ///
    /// # Errors
    /// As [`Client::call`], when no node answers.
    pub async fn cluster_proof(&self, key: &DpopKey, token: Option<&str>) -> Result<String, Error> {
        let now = SystemClock::boot();
        let known = (self.endpoints().nonce.lock().as_ref())
            .filter(|known| now < known.ends)
            .map(|known| known.nonce.clone());
        let nonce = match known {
            Some(nonce) => nonce,
            None => {
                let answer = self.dpop_nonce(v1::NonceRequest {}).await?;
                let lasts = std::time::Duration::from_secs(answer.expires_in.into());
                *self.endpoints().nonce.lock() = Some(ClusterNonce {
                    nonce: answer.clone(),
                    ends: now.plus(lasts),
                });
                answer
            }
        };
        Ok(key.proof("POST", &nonce.url, token, Some(&nonce.nonce)))
    }
}
