//! Verifies DPoP proofs (RFC 9449): proofs sent to this cluster, and proofs that a service received
//! with a token and forwards for verification.

use chancery_credential::{DpopError, DpopNonce, DpopProof, DpopTarget, KeyId};
use chancery_server_listener::caller::{refuse, route::TOKEN_PATH};
use chancery_server_minting::signing_keys::Signer;
use chancery_server_replica::{Replica, consistency::stale, parse};
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

/// The HTTP header that carries a DPoP proof to the token endpoint.
pub(crate) const HTTP_HEADER: &str = "DPoP";
/// How long a nonce can be used, in seconds.
const NONCE_S: u64 = 300;

/// Issues the nonce for the client's next DPoP proofs.
pub(crate) fn nonce(replica: &Replica, signer: &Signer) -> Result<v1::NonceResponse, Status> {
    let issuer = signer.active().ok_or_else(|| {
        refuse(
            Code::Unavailable,
            ReasonCode::NO_ISSUER,
            "this node has no active signing key to sign DPoP nonces with",
            "try another node",
        )
    })?;
    let nonce = DpopNonce::sign(issuer.number, replica.now_s(), &issuer.ed25519);
    Ok(v1::NonceResponse {
        nonce: nonce.to_string(),
        url: issuer_url(replica)?,
        // Report the expiry a minute early, so that no proof arrives with an expired nonce.
        expires_in: u32::try_from(NONCE_S - 60).unwrap_or(0),
    })
}

fn issuer_url(replica: &Replica) -> Result<String, Status> {
    let directory = replica.consensus.directory();
    directory
        .with_settings(|it| it.issuer_url.clone())
        .ok_or_else(stale)
}

/// Verifies a DPoP proof addressed to this cluster, and returns its key. `token` is the token that
/// the proof covers.
pub(crate) fn verify_for_cluster(
    replica: &Replica,
    field: &str,
    proof: &str,
    token: Option<&str>,
) -> Result<KeyId, Status> {
    let issuer = issuer_url(replica)?;
    let target = |url: &str| {
        url.parse().map_err(|error| {
            let why = format!("the cluster's issuer URL is invalid: {error}");
            parse::invalid(field, why)
        })
    };
    let endpoint = format!("{}{TOKEN_PATH}", issuer.trim_end_matches('/'));
    let endpoint: DpopTarget = target(&endpoint)?;
    // A gRPC method has no URL, so its proofs may name the issuer URL.
    let issuer: Option<DpopTarget> = (field != HTTP_HEADER)
        .then(|| target(&issuer))
        .transpose()?;
    let checked = DpopProof::verify(proof).and_then(|proof| {
        let check = |target| proof.check("POST", target, token, replica.now_s());
        let for_issuer = issuer.as_ref().is_some_and(|issuer| check(issuer).is_ok());
        if !for_issuer {
            check(&endpoint)?;
        }
        Ok(proof)
    });
    let proof = checked.map_err(|error| invalid_proof(&error))?;
    if !is_nonce(replica, proof.nonce.as_deref()) {
        return Err(refuse(
            Code::InvalidArgument,
            ReasonCode::USE_DPOP_NONCE,
            "the DPoP proof has no nonce from this cluster, or its nonce has expired",
            "create a new proof with the nonce from the `DPoP-Nonce` response header or from \
             `TokenService.Nonce`",
        ));
    }
    Ok(proof.key)
}

/// Whether `nonce` is an unexpired DPoP nonce signed with one of this cluster's signing keys.
fn is_nonce(replica: &Replica, nonce: Option<&str>) -> bool {
    let Some(nonce) = nonce.and_then(DpopNonce::read) else {
        return false;
    };
    let issuer = replica.consensus.view().signing_key(nonce.issuer);
    let issuer = issuer.filter(chancery_revocation::KnownSigningKey::verifies);
    let is_young = nonce.made_at.abs_diff(replica.now_s()) <= NONCE_S;
    is_young && issuer.is_some_and(|issuer| nonce.is_signed_by(&issuer.keys.ed25519))
}

/// Verifies a DPoP proof that a service received with a token, and returns its key. The service
/// must detect replays itself. The outer error is a mistake in the service's own request.
pub(crate) fn verify_for_service(
    replica: &Replica,
    proof: Option<&v1::KeyProof>,
    token: &str,
) -> Result<Result<Option<KeyId>, DpopError>, Status> {
    let Some(message) = proof else {
        return Ok(Ok(None));
    };
    let target: DpopTarget = parse::field("key_proof.url", &message.url)?;
    let proof = DpopProof::verify(&message.proof).and_then(|proof| {
        proof.check(&message.method, &target, Some(token), replica.now_s())?;
        Ok(proof.key)
    });
    Ok(proof.map(Some))
}

pub(crate) fn invalid_proof(error: &DpopError) -> Status {
    refuse(
        Code::InvalidArgument,
        ReasonCode::INVALID_DPOP_PROOF,
        format!("invalid DPoP proof: {error}"),
        "create a new DPoP proof for each request (RFC 9449)",
    )
}
