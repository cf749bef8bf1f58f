//! The second token of an S3 copy whose source and destination are allowed by different grants.
//!
//! A token comes from one grant. With both, the agent could download and upload the object, so the
//! copy gives it nothing more. Both tokens must stay valid until the request has ended.

use chancery_client::{Accepted, Presented};
use chancery_connection::{Refusal, SECOND_TOKEN_HEADER};
use chancery_credential::ToolCalls;
use http::HeaderMap;

use super::authenticate::check_minted_for;
use crate::{
    connections::Connection,
    providers::Caller,
    refusals::{self, MALFORMED},
};

/// A verified token of the same agent and delegation chain as the request's own.
pub(super) struct SecondToken {
    token: Accepted,
    bearer: String,
    /// The rules of both tokens.
    pub(super) both_rules: Vec<ToolCalls>,
}

impl SecondToken {
    /// The text of a request's second token. Any request but a copy has none.
    pub(super) fn find<'h>(connection: &Connection, headers: &'h HeaderMap) -> Option<&'h str> {
        let header = headers.get(SECOND_TOKEN_HEADER)?;
        header
            .to_str()
            .ok()
            .filter(|_| connection.api.is_s3_copy(headers))
    }

    pub(super) async fn verify(
        bearer: &str,
        connection: &Connection,
        caller: &Caller<'_>,
    ) -> Result<Self, Refusal> {
        let first = caller.token;
        let presented = Presented {
            certificate: first.cnf,
            ..Presented::default()
        };
        let verified = (caller.verifier).verify_presented(bearer, &connection.expected, &presented);
        let token = verified.await.map_err(|why| refusals::rejected(&why))?;
        check_minted_for(&token, connection)?;
        if token.sub != first.sub || token.act != first.act {
            return Err(MALFORMED.because(
                "the two tokens of a copy must belong to the same agent and delegation chain",
            ));
        }
        let rules = [first, &token].map(|it| it.restrictions().tool_calls.as_slice());
        Ok(Self {
            both_rules: rules.concat(),
            bearer: bearer.to_owned(),
            token,
        })
    }

    /// The token and its text.
    pub(super) fn parts(&self) -> (&Accepted, &str) {
        (&self.token, &self.bearer)
    }
}
