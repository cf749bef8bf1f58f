//! Status lists (draft-ietf-oauth-status-list §8). Any node serves the newest list to any caller.
//! It contacts the node that minted the tokens only if something was revoked since the last list.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Path, RawQuery, State},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_credential::StatusListId;
use chancery_server_listener::caller::{Refusal, http_refusal, refuse};
use chancery_server_minting::status_lists::{StatusList, all_revoked, uri, without_tokens};
use chancery_wire::reasons::ReasonCode;
use http::{HeaderValue, header};
use serde_json::json;
use tonic::{Code, Status};

use super::OauthContext;

/// How long a verifier caches the list, in seconds. This bounds its revocation latency.
const TTL_S: u64 = 30;
/// The list's validity in seconds, for a verifier that cannot refresh it. It covers a node restart.
const LIFETIME_S: u64 = 120;

/// The timeout for getting a status list from the node that minted its tokens.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before asking the minting node again, if its state was behind this node's.
const PAUSE: Duration = Duration::from_millis(20);

const CONTENT_TYPE: &str = "application/statuslist+jwt";

pub(super) async fn serve(
    State(context): State<Arc<OauthContext>>,
    Path(list): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let mut response = match answer(&context, &list, query.as_deref()).await {
        Ok(jwt) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], jwt).into_response(),
        Err(refusal) => http_refusal(&refusal).map(axum::body::Body::new),
    };
    let headers = response.headers_mut();
    // Programs in browsers may read it.
    let anyone = HeaderValue::from_static("*");
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, anyone);
    // A verifier caches the list for `ttl`, and an HTTP cache would add to that delay.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn answer(context: &OauthContext, list: &str, query: Option<&str>) -> Result<String, Status> {
    let mut parameters = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    if parameters.any(|(name, _)| name == "time") {
        return Err(refuse(
            Code::Unimplemented,
            ReasonCode::NO_HISTORY,
            "historical status lists are not supported",
            "omit the `time` parameter",
        ));
    }
    let unknown = || {
        refuse(
            Code::NotFound,
            ReasonCode::STATUS_LIST_UNKNOWN,
            "the status list does not exist, or all of its tokens have expired",
            "request the `uri` from the token's `status` claim",
        )
    };
    let id: StatusListId = list.parse().map_err(|_| unknown())?;
    let list = context.status_list(id).await?.ok_or_else(unknown)?;
    signed(context, &id, &list)
}

impl OauthContext {
    /// Gets a list that includes every revocation that this node knew of when the request arrived.
    async fn status_list(&self, id: StatusListId) -> Result<Option<StatusList>, Status> {
        let lists = &self.minter.status_lists;
        let held = || (self.recent.revoked_at(), lists.current(&id));
        let ((revoked_at, current), _) = self.replica.read(held)?;
        if current.is_some() {
            return Ok(current);
        }
        let view = self.replica.consensus.view();
        let signing_key = self.replica.find(|| view.signing_key(id.issuer)).await?;
        // Status lists exist only for signing keys that belong to one node. So there is no list if
        // the ID names a shared key (`NO_NODE`).
        let Some(signing_key) =
            signing_key.filter(|signing_key| signing_key.node != chancery_authority::NO_NODE)
        else {
            return Ok(None);
        };
        if let Some(list) = all_revoked(view, signing_key.node) {
            return Ok(Some(list));
        }
        // Read before the request, so that a node that answers as a member is not taken for lost.
        let is_removed = self.replica.consensus.read_state(|state| {
            (state.node(signing_key.node)).is_some_and(|node| node.removed_at.is_some())
        });
        let asking = async {
            loop {
                match lists.fetch(&self.replica.consensus, id, PEER_TIMEOUT).await {
                    Ok(Some(list)) if list.revision < revoked_at => {
                        tokio::time::sleep(PAUSE).await;
                    }
                    found => return found,
                }
            }
        };
        let found = tokio::time::timeout(PEER_TIMEOUT, asking).await;
        let found = found
            .map_err(|_| {
                unavailable(
                    "the node that knows the tokens is responding slowly or has not applied the \
                     latest revocations"
                        .into(),
                )
            })?
            .map_err(|unknown| unavailable(unknown.to_string()))?;
        if let Some(list) = &found {
            lists.hold(id, list.clone());
        }
        // This list is not cached, because a voter with a copy of the node's log may still appear.
        Ok(found.or_else(|| is_removed.then(|| without_tokens(&signing_key, revoked_at))))
    }
}

/// Builds the retryable `STATUS_LIST_UNAVAILABLE` error, on which verifiers keep their cached list.
fn unavailable(why: String) -> Status {
    let remedy = "try again in a moment";
    Refusal::new(
        Code::Unavailable,
        ReasonCode::STATUS_LIST_UNAVAILABLE,
        why,
        remedy,
    )
    .retry_after(Duration::from_secs(1))
    .into()
}

/// The list as a signed JWT (§5.1).
fn signed(context: &OauthContext, id: &StatusListId, list: &StatusList) -> Result<String, Status> {
    let settings = context.replica.settings();
    let issuer = settings.map_or_else(String::new, |settings| settings.issuer_url.clone());
    let now = context.replica.now_s();
    let claims = json!({
        "iss": issuer,
        "sub": uri(&issuer, id),
        "iat": now,
        "exp": now + LIFETIME_S,
        "ttl": TTL_S,
        "status_list": { "bits": 1, "lst": URL_SAFE_NO_PAD.encode(&list.compressed) },
    });
    let claims = claims.to_string();
    let signed = (context.minter.signer).statement(|key| key.status_list(&claims));
    signed.ok_or_else(|| {
        unavailable("this node has no signing key to sign the status list with".to_owned())
    })
}
