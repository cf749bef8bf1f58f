//! `GatewayService.MintAssertion`: a gateway trades an agent's token for an assertion.

use std::fmt::Display;

use chancery_credential::UnverifiedToken;
use chancery_server_listener::caller::{Caller, Refusal, refuse};
use chancery_server_minting::tokens::{AssertionError, AssertionRequest, takes_assertions};
use chancery_server_replica::parse;
use chancery_wire::{cause, reasons::ReasonCode};
use tonic::{Code, Status};

use super::Tokens;
use crate::{gateways::gateway_key, revocation::checker::CheckOutcome};

impl Tokens {
    /// Validates an agent's token, and mints an assertion for the calling gateway. No proof of
    /// possession is needed, because the gateway has checked the agent's certificate.
    pub(crate) async fn assertion_for(
        &self,
        caller: &Caller,
        token: &str,
    ) -> Result<String, Status> {
        let context = &self.0;
        let gateway_key = gateway_key(&context.replica, caller)?;
        let unverified = UnverifiedToken::parse(token);
        let key_id = (unverified.map_err(|error| parse::invalid("token", error))?).key_id();
        let signed = match context.checker.validate_token(token, None, None).await? {
            CheckOutcome::Valid(signed, _) => signed,
            CheckOutcome::Refused(reason, why) => return Err(invalid_token(reason, why)),
        };
        // The gateway may have learnt of a change of the connection from another node.
        let directory = context.replica.consensus.directory();
        let connection = || directory.connection(&signed.claims().aud);
        let find = || connection().filter(|it| takes_assertions(it));
        context.replica.find(find).await?;
        let turn = (context.scheduler).take_one(&caller.identity, &context.shedding);
        let _permit = turn.await;
        let minted = context.minter.mint_assertion(AssertionRequest {
            key_id,
            token: signed.claims(),
            gateway_key,
            address: Some(caller.address),
        });
        minted.map_err(|error| match &error {
            AssertionError::Invalid(reason) => invalid_token(reason.reason_code(), reason),
            AssertionError::NoProvider(_) | AssertionError::NotForConnection => refuse(
                Code::PermissionDenied,
                ReasonCode::ASSERTION_NOT_ALLOWED,
                error.to_string(),
                "send a new token with rules for a connection that has a provider and no secret",
            ),
            AssertionError::Mint(error) => self.mint_refusal(error),
        })
    }
}

fn invalid_token(reason: ReasonCode, why: impl Display) -> Status {
    Refusal::new(
        Code::PermissionDenied,
        ReasonCode::SUBJECT_TOKEN_NOT_IN_FORCE,
        cause::message("the agent's token is not valid", reason, why),
        "have the agent mint a new token",
    )
    .caused_by(Some(reason))
    .into()
}
