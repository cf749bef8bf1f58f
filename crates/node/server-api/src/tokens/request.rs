//! Parses a `MintRequest` message.

use chancery_credential::{Algorithm, Restrictions, Scopes};
use chancery_server_minting::tokens::TokenRequest;
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1;
use tonic::Status;

use super::{
    dpop,
    restrictions::{tool_calls, transaction},
};

/// Parses a `MintRequest`, and verifies its DPoP proof if it has one.
pub(crate) fn parse_request(
    replica: &Replica,
    message: &v1::MintRequest,
) -> Result<TokenRequest, Status> {
    if !message.limited_audience.is_empty() && message.limited_audience != audience_in(message) {
        let why =
            "the value differs from the `audience` field, and a token can have only one audience";
        return Err(parse::invalid("limited_audience", why));
    }
    // A JWT-SVID grants no access. Omit scopes, because some verifiers would honour them.
    let scopes = match message.svid {
        true => Vec::new(),
        false => parse::list("scopes", &message.scopes)?,
    };
    let may_act = Some(&message.may_act).filter(|id| !id.is_empty());
    let key = match message.dpop_proof.as_str() {
        "" => None,
        _ if message.bearer => {
            let why = "a token cannot be both DPoP-bound and a bearer token";
            return Err(parse::invalid("dpop_proof", why));
        }
        proof => Some(dpop::verify_for_cluster(
            replica,
            "dpop_proof",
            proof,
            None,
        )?),
    };
    let request = message.transaction.clone();
    let narrowed = Restrictions {
        key,
        may_act: may_act.map(|id| parse::field("may_act", id)).transpose()?,
        depth: None,
        tool_calls: tool_calls("tool_calls", &message.tool_calls)?,
        transaction: request
            .map(|message| transaction("transaction", message))
            .transpose()?,
        svid: message.svid,
    };
    if message.svid
        && (narrowed
            != Restrictions {
                svid: true,
                ..Restrictions::default()
            })
    {
        let why = "a JWT-SVID only proves the agent's identity, and cannot carry restrictions";
        return Err(parse::invalid("svid", why));
    }
    Ok(TokenRequest {
        audience: parse::field("audience", audience_in(message))?,
        scopes: Scopes::new(scopes).map_err(|error| parse::invalid("scopes", error))?,
        ttl_seconds: message.ttl_seconds,
        until: 0,
        bearer: (message.bearer || message.svid).into(),
        algorithm: Algorithm::default(),
        tenant: message
            .tenant
            .as_ref()
            .map(|it| parse::field("tenant", it))
            .transpose()?,
        narrowed,
    })
}

/// The audience that a request names, in either field.
pub(super) fn audience_in(message: &v1::MintRequest) -> &str {
    match message.audience.as_str() {
        "" => &message.limited_audience,
        audience => audience,
    }
}
