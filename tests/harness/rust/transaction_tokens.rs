//! Mints and redeems transaction tokens, which are bound to one request.

use chancery_client::{Client, Error, v1};
use chancery_credential::{CertificateThumbprint, Transaction};

use crate::agent::{AUDIENCE, mint_request};

/// The URL of the sample transfer request.
pub const TARGET: &str = "https://ledger.example/v1/transfers";

/// The sample request to which test tokens are bound.
#[must_use]
pub fn transfer() -> Transaction {
    Transaction::of("POST", TARGET, b"amount=10")
}

/// Converts a transaction to its protobuf message.
#[must_use]
pub fn message(transaction: Transaction) -> v1::Transaction {
    v1::Transaction {
        method: transaction.method,
        target: transaction.target,
        body_sha256: transaction.body_sha256.to_vec(),
        single_use: transaction.single_use,
    }
}

/// Mints a transaction token with the maximum lifetime of a single-use token.
pub async fn token_for(client: &Client, transaction: Transaction) -> String {
    client
        .mint(mint_request_for(transaction))
        .await
        .unwrap()
        .token
}

/// A mint request for a token that is bound to `transaction` and valid for 30 seconds.
#[must_use]
pub fn mint_request_for(transaction: Transaction) -> v1::MintRequest {
    v1::MintRequest {
        transaction: Some(message(transaction)),
        ttl_seconds: 30,
        ..mint_request()
    }
}

/// The `Redeem` request of a service that received `token` and `transaction` from `presenter`.
#[must_use]
pub fn redemption(
    token: &str,
    transaction: Option<Transaction>,
    presenter: CertificateThumbprint,
) -> v1::RedeemRequest {
    v1::RedeemRequest {
        token: token.to_owned(),
        audience: AUDIENCE.to_owned(),
        transaction: transaction.map(message),
        certificate_sha256: presenter.as_bytes().to_vec(),
        ..v1::RedeemRequest::default()
    }
}

/// Redeems a token. Returns the reason for its rejection, or `None` if it is accepted.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn redeem(service: &Client, request: v1::RedeemRequest) -> Result<Option<String>, Error> {
    let answer = service.redeem(request).await?;
    let is_valid = answer.verdict() == v1::verify_response::Verdict::Valid;
    Ok((!is_valid).then_some(answer.reason))
}
