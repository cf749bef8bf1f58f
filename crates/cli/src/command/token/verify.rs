//! `chancery token verify`: asks a node whether a token is valid.

use std::path::{Path, PathBuf};

use chancery_admin::{Failure, Kind, time::instant, tool_calls};
use chancery_client::{
    reasons,
    v1::{self, verify_response::Verdict},
};
use chancery_credential::CertificateThumbprint;
use chancery_files::certificates;
use chancery_files::managed::read;
use clap::Args;
use serde::Serialize;

use super::extra_claims::ExtraClaimsView;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ReadArgs,
    secret_input::TokenInput,
    subject::SetClaimView,
};

/// Arguments of `token verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    token: TokenInput,
    /// Audience that the token must have: the verifying service's own, such as
    /// `https://ledger.example/v1`
    #[arg(long)]
    audience: String,
    /// PEM file with the client certificate that the caller presented with the token; not needed
    /// for a bearer token
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct VerifyView {
    valid: bool,
    reason: Option<String>,
    message: Option<String>,
    claims: Option<ClaimsView>,
    /// Only for tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<SetClaimView>,
    age_ms: u64,
    consistency_token: String,
}

#[derive(Serialize)]
struct ClaimsView {
    issuer: String,
    subject: String,
    audience: String,
    client_id: String,
    scopes: Vec<String>,
    owners: Vec<String>,
    grant_sets: Vec<String>,
    actors: Vec<String>,
    ancestors: Vec<String>,
    issued_at: Option<String>,
    expires_at: Option<String>,
    token_id: String,
    revision: u64,
    bound_to: Option<String>,
    key_id: String,
    /// The thumbprint of the `DPoP` key that the token is bound to, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    bound_to_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    may_act: Option<String>,
    /// How many more times the token may be delegated.
    #[serde(skip_serializing_if = "Option::is_none")]
    depth: Option<u32>,
    /// The tool calls to which the token is limited.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tools: Vec<String>,
    /// The single request to which the token is bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
    #[serde(flatten)]
    extra: ExtraClaimsView,
}

const COLUMNS: [Column; 27] = [
    ("valid", "/valid"),
    ("reason", "/reason"),
    ("message", "/message"),
    ("subject", "/claims/subject"),
    ("audience", "/claims/audience"),
    ("scopes", "/claims/scopes"),
    ("owners", "/claims/owners"),
    ("grant sets", "/set/grant_sets"),
    ("instance", "/set/instances"),
    ("template", "/set/templates"),
    ("connection", "/set/connections"),
    ("actors", "/claims/actors"),
    ("tenant", "/claims/tenant"),
    ("custom claims", "/claims/custom_claims"),
    ("passes on", "/claims/onward"),
    ("issued", "/claims/issued_at"),
    ("expires", "/claims/expires_at"),
    ("token id", "/claims/token_id"),
    ("revision", "/claims/revision"),
    ("bound to", "/claims/bound_to"),
    ("bound to key", "/claims/bound_to_key"),
    ("may be exchanged by", "/claims/may_act"),
    ("more agents may act", "/claims/depth"),
    ("tools", "/claims/tools"),
    ("for the request", "/claims/request"),
    ("age ms", "/age_ms"),
    ("consistency token", "/consistency_token"),
];

pub async fn run(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    let certificate = args.certificate.as_deref().map(thumbprint).transpose()?;
    let request = v1::VerifyRequest {
        token: args.token.read()?.as_str().to_owned(),
        audience: args.audience.clone(),
        certificate_sha256: certificate
            .map(|print| print.as_bytes().to_vec())
            .unwrap_or_default(),
        min_revision: args.read.min_revision(),
        ..Default::default()
    };
    let answer = args.cluster.client()?.send(request).await?;
    let next = next(&answer.reason, args);
    show(answer, next, output)
}

/// Shows what a node answered, and fails if the token is revoked or not valid.
pub fn show(answer: v1::VerifyResponse, next: &str, output: Output) -> Result<(), Failure> {
    let valid = answer.verdict == i32::from(Verdict::Valid);
    let names = answer.claims.iter().flat_map(|claims| &claims.grant_sets);
    let view = VerifyView {
        set: (!output.is_json()).then(|| SetClaimView::of(names.map(String::as_str))),
        valid,
        reason: (!valid).then(|| answer.reason.clone()),
        message: (!valid).then(|| answer.message.clone()),
        claims: answer.claims.map(ClaimsView::from),
        age_ms: answer.age_ms,
        consistency_token: answer.consistency_token,
    };
    output.record(&view, &COLUMNS)?;
    if valid {
        return Ok(());
    }
    Err(Failure {
        kind: Kind::Refused,
        next: next.to_owned(),
        reason: answer.reason,
        message: format!("verification failed: {}", answer.message),
    })
}

/// A hint on what the user may have omitted, for this rejection reason.
fn next(reason: &str, args: &VerifyArgs) -> &'static str {
    match (reason, &args.certificate) {
        (reasons::PROOF_MISSING, None) => {
            "the token is bound to a certificate: give the caller's client certificate with \
             --certificate FILE"
        }
        (reasons::PROOF_MISSING | reasons::PROOF_MISMATCH, _) => {
            "set --certificate to the client certificate that the caller presented"
        }
        (reasons::KEY_PROOF_MISSING | reasons::FOR_ONE_REQUEST, _) => {
            "verify this token with `chancery token redeem`"
        }
        _ => "",
    }
}

pub fn thumbprint(file: &Path) -> Result<CertificateThumbprint, Failure> {
    let no_certificate = |why: String| {
        Failure::local(format_args!(
            "`{}` does not contain a certificate: {why}",
            file.display()
        ))
        .next("give the client certificate (PEM) that the caller presented in the TLS handshake")
    };
    let all = certificates(&read(file)?).map_err(|error| no_certificate(error.to_string()))?;
    // The caller's own certificate is the first one of a chain (RFC 8446 §4.4.2).
    let own = all
        .first()
        .ok_or_else(|| no_certificate("the file is empty".to_owned()))?;
    Ok(CertificateThumbprint::of_certificate(own))
}

impl From<v1::TokenClaims> for ClaimsView {
    fn from(claims: v1::TokenClaims) -> Self {
        Self {
            extra: ExtraClaimsView::of_json(claims.extra_claims.as_deref()),
            issuer: claims.issuer,
            subject: claims.subject,
            audience: claims.audience,
            client_id: claims.client_id,
            scopes: claims.scopes,
            owners: claims.owners,
            grant_sets: claims.grant_sets,
            actors: claims.actors,
            ancestors: claims.ancestors,
            issued_at: instant(claims.issued_at),
            expires_at: instant(claims.expires_at),
            token_id: claims.token_id,
            revision: claims.revision,
            bound_to: Some(claims.certificate_thumbprint).filter(|print| !print.is_empty()),
            key_id: claims.key_id,
            bound_to_key: Some(claims.key_thumbprint).filter(|print| !print.is_empty()),
            may_act: Some(claims.may_act).filter(|agent| !agent.is_empty()),
            depth: claims.depth,
            tools: claims.tool_calls.iter().map(tool_calls::text).collect(),
            request: (claims.transaction)
                .map(|request| format!("{} {}", request.method, request.target)),
        }
    }
}
