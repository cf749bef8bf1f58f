//! Validates tokens with a Kubernetes API server (`TokenReview`), because only the API server knows
//! which pods were deleted.

use std::sync::Arc;

use chancery_authority::IdentityProviderSpec;
use serde::Deserialize;
use serde_json::json;

use super::{kubernetes::KubernetesAccess, stored_jwks::roots_of};

/// Sends `TokenReview` requests to the Kubernetes API server, with this node's credentials.
#[derive(Clone)]
pub struct TokenReviewer(pub Arc<KubernetesAccess>);

#[derive(Deserialize)]
struct Review {
    status: Status,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Status {
    authenticated: bool,
    audiences: Vec<String>,
    error: String,
}

impl TokenReviewer {
    /// Whether Kubernetes TokenReview still accepts the token. Always true if the provider has no
    /// review URL.
    ///
    /// # Errors
    /// The server could not be asked.
    pub async fn stands(
        &self,
        identity_provider: &IdentityProviderSpec,
        token: &str,
    ) -> Result<bool, String> {
        if identity_provider.review_url.is_empty() {
            return Ok(true);
        }
        if !self.0.is_for(&identity_provider.review_url) {
            return Err(format!(
                "the identity provider's API server is `{}`, but `kubernetes_server` in this \
                 node's configuration is `{}`",
                identity_provider.review_url, self.0.server
            ));
        }
        let own = self.0.token()?;
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": { "token": token, "audiences": [identity_provider.audience] },
        });
        let url = &identity_provider.review_url;
        let answer = self
            .0
            .fetcher(&roots_of(&identity_provider.keys))?
            .post(url, Some(&own), review.to_string().into())
            .await?;
        let review: Review =
            serde_json::from_str(&answer).map_err(|error| format!("`{url}`: {error}"))?;
        let Status {
            authenticated,
            audiences,
            error,
        } = review.status;
        if !authenticated && !error.is_empty() {
            tracing::debug!(
                error,
                "the Kubernetes API server rejected a token (TokenReview)"
            );
        }
        Ok(authenticated && audiences.contains(&identity_provider.audience))
    }
}
