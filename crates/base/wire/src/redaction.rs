//! `Debug` for messages that carry a token, a secret or a proof. It prints their harmless fields
//! and never the secret.

use std::fmt;

use crate::{log, peer, v1};

impl fmt::Debug for v1::MintResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MintResponse")
            .field("token_id", &self.token_id)
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::MintAssertionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MintAssertionRequest")
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::MintAssertionResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MintAssertionResponse")
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::OpenStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStream").finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::EnrolRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrolRequest")
            .field("meta", &self.meta)
            .field("description", &self.description)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::EnrolByPlatformRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrolByPlatformRequest")
            .field("meta", &self.meta)
            .field("description", &self.description)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::SignInRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignInRequest")
            .field("meta", &self.meta)
            .field("lasts", &self.lasts)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::ExchangeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExchangeRequest")
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::RedeemRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedeemRequest")
            .field("audience", &self.audience)
            .field("transaction", &self.transaction)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::KeyProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyProof")
            .field("method", &self.method)
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::VerifyRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifyRequest")
            .field("audience", &self.audience)
            .field("min_revision", &self.min_revision)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::RevokeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RevokeRequest")
            .field("meta", &self.meta)
            .field("credential", &self.credential)
            .finish()
    }
}

impl fmt::Debug for v1::CheckRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckRequest")
            .field("credential", &self.credential)
            .field("min_revision", &self.min_revision)
            .finish()
    }
}

impl fmt::Debug for v1::revoke_request::Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(_) => f.write_str("Token(..)"),
            Self::TokenId(id) => f.debug_tuple("TokenId").field(id).finish(),
        }
    }
}

impl fmt::Debug for v1::check_request::Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(_) => f.write_str("Token(..)"),
            Self::Facts(facts) => f.debug_tuple("Facts").field(facts).finish(),
        }
    }
}

impl fmt::Debug for v1::Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credential").field(&self.credential).finish()
    }
}

impl fmt::Debug for v1::credential::Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(_) => f.write_str("Token(..)"),
            Self::Facts(facts) => f.debug_tuple("Facts").field(facts).finish(),
        }
    }
}

impl fmt::Debug for v1::SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealedSecret")
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for log::SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealedSecret")
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for peer::ProposeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProposeRequest")
            .field("from", &self.from)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_never_prints() {
        let token = "eyJhbGciOiJFZERTQSJ9.payload.signature".to_owned();
        let printed = [
            format!(
                "{:?}",
                v1::MintResponse {
                    token: token.clone(),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::VerifyRequest {
                    token: token.clone(),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::RevokeRequest {
                    credential: Some(v1::revoke_request::Credential::Token(token.clone())),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::CheckRequest {
                    credential: Some(v1::check_request::Credential::Token(token.clone())),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::CheckStreamRequest {
                    credentials: vec![v1::Credential {
                        credential: Some(v1::credential::Credential::Token(token.clone())),
                    }],
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::MintStreamResponse {
                    outcome: Some(v1::mint_stream_response::Outcome::Response(
                        v1::MintResponse {
                            token,
                            ..Default::default()
                        }
                    )),
                    ..Default::default()
                }
            ),
        ];
        for text in printed {
            assert!(!text.contains("payload"), "{text}");
        }
    }
}
