//! `chancery token inspect`: decodes a token locally. It verifies nothing, and its output says so.

use chancery_admin::{Failure, jwt::decode, time::instant};
use chancery_credential::UnverifiedToken;
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use super::extra_claims::ExtraClaimsView;
use crate::{
    output::{Column, Output},
    secret_input::TokenInput,
    subject::SetClaimView,
};

const WARNING: &str = "\
NOT VERIFIED: anybody can create a token with this content. Neither the signature nor
the revocation status was checked. To check both, run `chancery token verify`.\n";

/// Arguments of `token inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    #[command(flatten)]
    token: TokenInput,
}

#[derive(Serialize)]
pub struct InspectView {
    /// Always false. It tells JSON consumers, which see no warning, that the token was not
    /// verified.
    verified: bool,
    /// Whether a node could parse the token.
    well_formed: bool,
    defect: Option<String>,
    header: Value,
    claims: Value,
    issued: Option<String>,
    expires: Option<String>,
    /// The delegation chain from the nested `act` claims, most recent actor first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    actors: Vec<String>,
    /// Only for tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<SetClaimView>,
    #[serde(flatten)]
    extra: ExtraClaimsView,
}

const COLUMNS: [Column; 28] = [
    ("verified", "/verified"),
    ("well formed", "/well_formed"),
    ("defect", "/defect"),
    ("key id", "/header/kid"),
    ("algorithm", "/header/alg"),
    ("issuer", "/claims/iss"),
    ("subject", "/claims/sub"),
    ("audience", "/claims/aud"),
    ("scope", "/claims/scope"),
    ("owners", "/claims/own"),
    ("grant sets", "/set/grant_sets"),
    ("instance", "/set/instances"),
    ("template", "/set/templates"),
    ("connection", "/set/connections"),
    ("actors", "/actors"),
    ("tenant", "/tenant"),
    ("custom claims", "/custom_claims"),
    ("passes on", "/onward"),
    ("ancestors", "/claims/anc"),
    ("issued", "/issued"),
    ("expires", "/expires"),
    ("token id", "/claims/jti"),
    ("revision", "/claims/rev"),
    ("bound to", "/claims/cnf"),
    ("may be exchanged by", "/claims/may_act"),
    ("more agents may act", "/claims/depth"),
    ("tools", "/claims/authorization_details"),
    ("for the request", "/claims/request"),
];

pub fn run(args: &InspectArgs, output: Output) -> Result<(), Failure> {
    let token = args.token.read()?;
    let mut view = inspect(&token)?;
    let names = view
        .claims
        .get("set")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    view.set = (!output.is_json()).then(|| SetClaimView::of(names.filter_map(Value::as_str)));
    output.note(WARNING);
    output.record(&view, &COLUMNS)
}

pub fn inspect(token: &str) -> Result<InspectView, Failure> {
    let mut parts = token.split('.');
    let (Some(header), Some(claims), Some(_), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(Failure::refused(
            "the input is not a token: a token has three parts, separated by dots",
        )
        .next("give a JWT in compact form, as printed by `chancery token mint`"));
    };
    let parsed = UnverifiedToken::parse(token);
    let defect = parsed.as_ref().err().map(ToString::to_string);
    let (header, claims) = (decode("header", header)?, decode("payload", claims)?);
    let seconds = |name: &str| claims.get(name).and_then(Value::as_u64).and_then(instant);
    Ok(InspectView {
        verified: false,
        well_formed: defect.is_none(),
        defect,
        issued: seconds("iat"),
        actors: actors(&claims),
        set: None,
        extra: parsed
            .map(|it| ExtraClaimsView::of(it.extra_claims()))
            .unwrap_or_default(),
        expires: seconds("exp"),
        header,
        claims,
    })
}

fn actors(claims: &Value) -> Vec<String> {
    let first = claims.get("act");
    let acting = std::iter::successors(first, |actor| actor.get("act"));
    let ids = acting.filter_map(|actor| actor.get("sub")?.as_str());
    ids.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn an_inspected_token_is_marked_as_unverified() {
        let part = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let token = format!(
            "{}.{}.{}",
            part(r#"{"alg":"none"}"#),
            part(r#"{"sub":"x","exp":60}"#),
            part("s")
        );
        let view = inspect(&token).unwrap();
        assert!(!view.verified && !view.well_formed && view.defect.is_some());
        assert_eq!(view.expires.as_deref(), Some("1970-01-01T00:01:00Z"));
        assert!(inspect("a.b").is_err());
    }
}
