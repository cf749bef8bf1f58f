//! Verifies JWT-SVIDs, with which agents authenticate to SPIFFE-aware programs.

use chancery_credential::Audience;
use chancery_revocation::{Possession, Reason};

use super::{Accepted, Expectations, Rejected, Verifier};

impl Verifier {
    /// Verifies a JWT-SVID for `audience`, with the same checks as [`verify`](Self::verify), which
    /// itself rejects JWT-SVIDs. A JWT-SVID is a bearer token that identifies its subject and
    /// grants no access.
    ///
    /// # Errors
    /// [`Rejected`]: treat the client as unauthenticated.
    pub async fn verify_svid(&self, token: &str, audience: Audience) -> Result<Accepted, Rejected> {
        // A gateway's assertion has the same form, but is only for a connection's provider.
        if audience.is_for_assertions() {
            return Err(Rejected::Refused(Reason::OtherKind));
        }
        let proof = Possession {
            svid: true,
            ..Possession::default()
        };
        let expected = Expectations::of(audience);
        self.verify_possession(token, &expected, proof).await
    }
}
