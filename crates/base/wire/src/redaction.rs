//! `Debug` for messages that carry a token, a secret or a proof. It prints their harmless fields
//! and never the secret.

use std::fmt;

use crate::{check_stream, log, peer, v1};

/// Implements `Debug` for each message of a module, with only the listed fields.
macro_rules! show_only {
    ($module:ident: $($message:ident { $($field:ident),* })+) => {$(
        impl fmt::Debug for $module::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        }
    )+};
}

/// Implements `Debug` for a `oneof` of a token and one harmless case.
macro_rules! hide_token {
    ($oneof:ty, $harmless:ident) => {
        impl fmt::Debug for $oneof {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    Self::Token(_) => f.write_str("Token(..)"),
                    Self::$harmless(value) => {
                        f.debug_tuple(stringify!($harmless)).field(value).finish()
                    }
                }
            }
        }
    };
}

show_only! { v1:
    AddEnrolmentRequest { meta, agent, valid_for, instance_lasts }
    CheckRequest { credential, min_revision }
    ConfirmPersonRequest {}
    Credential { credential }
    EnrolByPlatformRequest { meta, description }
    EnrolRequest { meta, description }
    ExchangeRequest { request }
    HoldCallRequest { summary }
    KeyProof { method, url }
    ListHeldCallsResponse { calls }
    LogInRequest { meta, lasts }
    MintAssertionRequest {}
    MintAssertionResponse {}
    MintResponse { token_id, expires_at }
    OpenStream {}
    RedeemRequest { audience, transaction }
    RevokeRequest { meta, credential }
    SealedSecret { key_id }
    SignInRequest { meta, lasts }
    VerifyRequest { audience, min_revision }
}
hide_token!(v1::check_request::Credential, Facts);
hide_token!(v1::credential::Credential, Facts);
hide_token!(v1::revoke_request::Credential, TokenId);
show_only! { check_stream: EncodedCheckStreamRequest { sequence, min_revision } }
show_only! { log: SealedSecret { key_id } }
show_only! { peer: FindPreviewResponse {} ProposeRequest { from } }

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
