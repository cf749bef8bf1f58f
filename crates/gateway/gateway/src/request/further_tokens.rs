//! The further tokens of a call that several grants allow together. A token comes from one grant.
//!
//! With both tokens of an S3 copy, the agent could download and upload the object, so the copy gives it
//! nothing more. For a model request, further tokens allow only provider operations. All tokens must
//! stay valid until the request has ended.

use chancery_client::{Accepted, IncomingCall, Presented, RecordCall};
use chancery_connection::{MAX_FURTHER_TOKENS, Refusal, SECOND_TOKEN_HEADER};
use chancery_credential::{ToolCalls, is_provider_operation};
use http::HeaderMap;

use super::authenticate::check_minted_for;
use crate::{
    connections::Connection,
    providers::Caller,
    refusals::{self, MALFORMED},
};

/// Verified tokens of the same agent and delegation chain as the request's own.
#[derive(Clone)]
pub(super) struct FurtherTokens {
    /// Each token and its text.
    pub(super) tokens: Vec<(Accepted, String)>,
    /// The rules of the request's own token, and those that the others add.
    pub(super) rules: Vec<ToolCalls>,
}

impl FurtherTokens {
    /// Whether a request has further tokens.
    pub(super) fn are_in(headers: &HeaderMap) -> bool {
        headers.contains_key(SECOND_TOKEN_HEADER)
    }

    pub(super) async fn verify(
        headers: &HeaderMap,
        connection: &Connection,
        caller: &Caller<'_>,
    ) -> Result<Self, Refusal> {
        let (first, is_copy) = (caller.token, connection.api.is_s3_copy(headers));
        let presented = Presented {
            certificate: first.cnf,
            ..Presented::default()
        };
        let call = IncomingCall {
            checks_tool_limits: true,
            record: RecordCall::Recheck,
            ..IncomingCall::default()
        };
        let mut further = Self {
            tokens: Vec::new(),
            rules: first.restrictions().tool_calls.clone(),
        };
        let values = headers.get_all(SECOND_TOKEN_HEADER).into_iter();
        let bearers = values.take(if is_copy { 1 } else { MAX_FURTHER_TOKENS });
        // A value that is not ASCII is not a token, and grants nothing.
        for bearer in Vec::from_iter(bearers.filter_map(|it| it.to_str().ok())) {
            let verified = (caller.verifier).admit(bearer, &connection.expected, &presented, &call);
            let token = verified.await.map_err(|why| refusals::rejected(&why))?;
            check_minted_for(&token, connection)?;
            if token.sub != first.sub || token.act != first.act {
                return Err(MALFORMED.because(
                    "the tokens of a call must belong to the same agent and delegation chain",
                ));
            }
            let rules = token.restrictions().tool_calls.iter();
            let added = rules.filter(|it| is_copy || is_provider_operation(&it.tool.to_string()));
            further.rules.extend(added.cloned());
            further.tokens.push((token, bearer.to_owned()));
        }
        Ok(further)
    }
}
