//! Verifies tokens together with the request that they arrived with.

use chancery_credential::{CertificateThumbprint, DpopError, DpopProof, DpopTarget, Transaction};
use chancery_revocation::{Clock, Possession, Proof};

use super::{Accepted, Expectations, Inner, Rejected, Verifier};

/// The parts of a request that a token can be bound to.
///
/// ```no_run
/// # use chancery_client::{Expectations, Presented, Rejected, Transaction, Verifier};
/// # async fn f(verifier: Verifier, ledger: Expectations, token: &str, body: &[u8]) -> Result<(), Rejected> {
/// let transfer = Transaction::of("POST", "https://ledger.example/transfers", body);
/// let presented = Presented { transaction: Some(&transfer), ..Presented::default() };
/// verifier.verify_presented(token, &ledger, &presented).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Presented<'a> {
    /// The certificate with which the client authenticated in the TLS handshake.
    pub certificate: Option<CertificateThumbprint>,
    /// The proof from the request's `DPoP` header.
    pub key_proof: Option<KeyProof<'a>>,
    /// The request itself. Set it to accept transaction tokens, which are valid for only this
    /// request. Only [`Verifier::admit`] accepts single-use tokens.
    pub transaction: Option<&'a Transaction>,
}

/// A request's `DPoP` header, with the method and URL that the proof must match.
#[derive(Clone, Copy, Debug)]
pub struct KeyProof<'a> {
    /// The value of the `DPoP` header.
    pub proof: &'a str,
    /// The HTTP method, such as `GET`.
    pub method: &'a str,
    /// The URL as the client used it: `https://host/path`.
    pub url: &'a str,
}

impl From<&Proof> for Presented<'_> {
    fn from(proof: &Proof) -> Self {
        Self {
            certificate: proof.certificate,
            ..Self::default()
        }
    }
}

impl Verifier {
    /// Like [`verify`](Self::verify), but also accepts `DPoP`-bound tokens and transaction tokens.
    /// This verifier accepts each `DPoP` proof only once. If a service has several verifiers, a
    /// proof can be replayed once to each of them within a minute.
    ///
    /// # Errors
    /// [`Rejected`]: do not serve the request.
    pub async fn verify_presented(
        &self,
        token: &str,
        expected: &Expectations,
        presented: &Presented<'_>,
    ) -> Result<Accepted, Rejected> {
        self.verify_request(token, expected, presented, false).await
    }

    /// Verifies a token and its proofs, and rejects a replayed `DPoP` proof. Single-use tokens are
    /// accepted only if `redeems` says that the caller will redeem them.
    pub(super) async fn verify_request(
        &self,
        token: &str,
        expected: &Expectations,
        presented: &Presented<'_>,
        redeems: bool,
    ) -> Result<Accepted, Rejected> {
        let (mut possession, proof) = self.0.check_proof(token, presented)?;
        possession.redeems = redeems;
        let accepted = self.verify_possession(token, expected, possession).await?;
        // Store a proof for replay detection only after its token was accepted, so that
        // unauthenticated clients cannot exhaust memory.
        if let Some(proof) = proof {
            let now_s = self.0.clock.now().boot.0 / 1_000_000_000;
            match self.0.seen_proofs.lock().take(&proof, now_s) {
                Ok(()) => {}
                Err(DpopError::TooMany) => return Err(Rejected::Unsure),
                Err(why) => return Err(Rejected::InvalidProof(why)),
            }
        }
        Ok(accepted)
    }
}

impl Inner {
    fn check_proof<'a>(
        &self,
        token: &str,
        presented: &Presented<'a>,
    ) -> Result<(Possession<'a>, Option<DpopProof>), Rejected> {
        let check = |sent: KeyProof<'_>| {
            let target: Result<DpopTarget, _> = sent.url.parse();
            let target = target.map_err(|_| DpopError::OtherRequest)?;
            let proof = DpopProof::verify(sent.proof)?;
            proof.check(sent.method, &target, Some(token), self.clock.now().wall)?;
            Ok(proof)
        };
        let proof = presented.key_proof.map(check).transpose();
        let proof = proof.map_err(Rejected::InvalidProof)?;
        let possession = Possession {
            certificate: presented.certificate,
            key: proof.as_ref().map(|proof| proof.key),
            transaction: presented.transaction,
            svid: false,
            redeems: false,
        };
        Ok((possession, proof))
    }
}
