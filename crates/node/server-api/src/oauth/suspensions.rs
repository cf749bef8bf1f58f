//! The endpoint at which a federated cluster asks which of this cluster's agents are suspended or
//! removed, and reports which of them it has suspended in turn.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use chancery_authority::State as Registry;
use chancery_credential::{SpiffeId, SuspensionMessageKind, TrustDomain};
use chancery_machine::SystemClock;
use chancery_server_federation::{identity_providers::ProviderJwks, suspensions::Statement};
use chancery_server_listener::caller::refuse;
use chancery_server_replica::consistency::stale;
use chancery_wire::reasons::ReasonCode;
use http::header;
use serde_json::Value;
use tonic::{Code, Status};

use super::{OauthContext, form::invalid, request::OauthRequest};

/// An answer lists at most this many suspended instances, the newest, so that it stays below the
/// size that the other cluster reads.
const MAX_INSTANCES: usize = 10_000;

pub(super) async fn serve(
    State(context): State<Arc<OauthContext>>,
    mut request: OauthRequest,
) -> Response {
    let outcome = answer(&context, &mut request).await;
    let kind = (header::CONTENT_TYPE, "application/jwt");
    request.answer(outcome.map(|jwt| ([kind], jwt).into_response()))
}

async fn answer(context: &OauthContext, request: &mut OauthRequest) -> Result<String, Status> {
    let question = request.form.required("question")?;
    let question = question.trim();
    let (from, keys) = asker(context, question).await?;
    let settings = context.replica.settings();
    let settings = settings.ok_or_else(stale)?;
    let own = settings.issuer_url.clone();
    drop(
        context
            .scheduler
            .take_one(&request.caller.identity, &context.shedding)
            .await,
    );
    let question = Statement::read(
        question,
        SuspensionMessageKind::Question,
        &keys,
        &own,
        context.replica.now_s(),
    )
    .map_err(|why| {
        context.federated_clusters.has_new_key.notify_one();
        invalid(
            format!("the JWT in the `question` parameter was refused: {why}"),
            "try again",
        )
    })?;
    let is_stopped = |state: &Registry, name: &str| {
        let id: Option<SpiffeId> = name.parse().ok();
        let id = id.filter(|id| id.is_member_of(&settings.trust_domain));
        id.is_some_and(|id| state.is_enrolment_suspended(&id) || state.has_lost_access(&id))
    };
    let asked: BTreeSet<&str> = question.agents.iter().map(String::as_str).collect();
    let find = |state: &Registry| {
        let agents = question.agents.iter();
        let stopped = agents.filter(|name| is_stopped(state, name));
        let mut instances: Vec<u64> = (state.suspended_instances())
            .filter(|(_, agent)| asked.contains(agent.as_str()))
            .map(|(number, _)| number.0)
            .collect();
        instances.sort_unstable_by(|one, other| other.cmp(one));
        instances.truncate(MAX_INSTANCES);
        (stopped.cloned().collect(), instances)
    };
    let ((stopped, instances), _) = context.replica.read_state(find).await?;
    (context.federated_clusters).hear(from, &question, SystemClock::boot());
    let mut answer = Statement::new(
        (own, settings.trust_domain.to_string()),
        question.iss,
        context.replica.now_s(),
        Vec::new(),
        stopped,
    );
    answer.instances = instances;
    answer
        .signed(SuspensionMessageKind::Answer, &context.minter.signer)
        .ok_or_else(|| {
            refuse(
                Code::Unavailable,
                ReasonCode::NO_ISSUER,
                "this node has no signing key to sign the response with",
                "try another node",
            )
        })
}

/// The trust domain that a query claims to come from, and the keys that must verify its signature.
async fn asker(
    context: &OauthContext,
    question: &str,
) -> Result<(TrustDomain, ProviderJwks), Status> {
    let claims: Value =
        jsonwebtoken::dangerous::insecure_decode_claims(question).map_err(|error| {
            invalid(
                format!("the `question` parameter is not a JWT: {error}"),
                "send a JWT",
            )
        })?;
    let name = claims.get("trust_domain").and_then(Value::as_str);
    let name: Option<TrustDomain> = name.and_then(|name| name.parse().ok());
    let name = name.ok_or_else(|| {
        invalid(
            "the JWT in the `question` parameter has no valid `trust_domain` claim",
            "set the `trust_domain` claim to the trust domain of the calling cluster",
        )
    })?;
    let find = |state: &Registry| {
        let record = state.trust_domain(&name)?;
        Some(record.bundle().map(|bundle| bundle.jwt_authorities.clone()))
    };
    let (found, _) = context.replica.find_in_state(find).await?;
    let unknown = |why: String, remedy: &str| {
        refuse(
            Code::PermissionDenied,
            ReasonCode::TRUST_DOMAIN_UNKNOWN,
            why,
            remedy,
        )
    };
    let keys = found.ok_or_else(|| {
        unknown(
            format!("this cluster is not federated with the trust domain {name}"),
            "ask an admin of this cluster to run `chancery trust-domain put` with the URL of that \
             trust domain's bundle",
        )
    })?;
    let keys = ProviderJwks::parse(&keys.unwrap_or_default()).map_err(|why| {
        unknown(
            format!("the bundle of the trust domain {name} has no keys that verify JWTs: {why}"),
            "run `chancery trust-domain show` to see whether the bundle could be fetched",
        )
    })?;
    Ok((name, keys))
}
