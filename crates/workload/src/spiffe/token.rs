//! JWT-SVIDs: tokens with which the agent authenticates to SPIFFE-aware services.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::{Minted, TokenPolicy, TokenSource, v1};
use parking_lot::Mutex;
use prost_types::{ListValue, Struct, Value, value::Kind};
use quick_cache::unsync::Cache;
use serde::Deserialize;
use tokio::sync::watch;
use tonic::Status;

use super::{certificate::agent_id, protocol::Jwtsvid, refusal::status_of};
use crate::identities::Agent;

/// The maximum number of audiences with a cached token.
const MAX_AUDIENCES: usize = 256;

/// The agent's JWT-SVIDs, one for each audience.
pub(super) struct Tokens {
    agent: watch::Receiver<Option<Arc<Agent>>>,
    sources: Mutex<Sources>,
}

struct Sources {
    of: Option<Arc<Agent>>,
    by_audience: Cache<String, TokenSource>,
}

impl Tokens {
    pub(super) fn of(agent: watch::Receiver<Option<Arc<Agent>>>) -> Self {
        let sources = Sources {
            of: None,
            by_audience: Cache::new(MAX_AUDIENCES),
        };
        Self {
            agent,
            sources: Mutex::new(sources),
        }
    }

    /// Returns a JWT-SVID for `audience`. If `spiffe_id` is not empty, it must be the agent's.
    pub(super) async fn get(&self, audience: &str, spiffe_id: &str) -> Result<Jwtsvid, Status> {
        let agent = self.agent.borrow().clone();
        let agent = agent.ok_or_else(|| {
            Status::unavailable(
                "the workload agent has no identity yet: no node has responded, or the cluster \
                 refuses the agent; try again",
            )
        })?;
        let own = agent_id(&agent.who).to_owned();
        if !spiffe_id.is_empty() && spiffe_id != own {
            return Err(Status::permission_denied(format!(
                "this workload agent serves the identity `{own}`, not `{spiffe_id}`: omit the \
                 SPIFFE ID"
            )));
        }
        let minted = self.source(agent, audience).token().await;
        let minted = minted.map_err(|error| status_of(&error))?;
        Ok(Jwtsvid {
            spiffe_id: own,
            svid: checked(&minted)?.to_owned(),
            hint: String::new(),
        })
    }

    /// The token source for an audience. Sources are discarded when the agent changes, because
    /// their tokens may have been revoked.
    fn source(&self, agent: Arc<Agent>, audience: &str) -> TokenSource {
        let mut sources = self.sources.lock();
        let is_same = |of: &Arc<Agent>| Arc::ptr_eq(of, &agent);
        if !sources.of.as_ref().is_some_and(is_same) {
            sources.by_audience = Cache::new(MAX_AUDIENCES);
        }
        if let Some(source) = sources.by_audience.get(audience) {
            return source.clone();
        }
        let request = v1::MintRequest {
            limited_audience: audience.to_owned(),
            svid: true,
            ..v1::MintRequest::default()
        };
        let source = TokenSource::new(agent.client.clone(), request, TokenPolicy::default());
        sources.of = Some(agent);
        let audience = audience.to_owned();
        sources.by_audience.insert(audience, source.clone());
        source
    }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    typ: Option<String>,
}

/// Checks that a minted token is a JWT-SVID. With an access token, its recipient could
/// impersonate the agent.
fn checked(minted: &Minted) -> Result<&str, Status> {
    let header = minted.token.split('.').next().unwrap_or_default();
    let header = BASE64_URL_SAFE_NO_PAD.decode(header).unwrap_or_default();
    let is_svid = serde_json::from_slice(&header).is_ok_and(|header: Header| {
        let is_allowed = |kind: &str| kind == "JWT" || kind == "JOSE";
        header.alg == "ES256" && header.typ.as_deref().is_none_or(is_allowed)
    });
    if is_svid {
        return Ok(&minted.token);
    }
    Err(Status::unimplemented(
        "the node returned a token that is not a JWT-SVID: upgrade the nodes first",
    ))
}

/// Decodes a JWT's claims into a protobuf `Struct`. The caller must have verified the token.
pub(super) fn claims(svid: &str) -> Struct {
    let payload = svid.split('.').nth(1).unwrap_or_default();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap_or_default();
    let claims = serde_json::from_slice(&payload).unwrap_or_default();
    fields(claims)
}

fn fields(object: serde_json::Map<String, serde_json::Value>) -> Struct {
    Struct {
        fields: object
            .into_iter()
            .map(|(key, it)| (key, value(it)))
            .collect(),
    }
}

fn value(json: serde_json::Value) -> Value {
    let kind = match json {
        serde_json::Value::Null => Kind::NullValue(0),
        serde_json::Value::Bool(it) => Kind::BoolValue(it),
        serde_json::Value::Number(it) => Kind::NumberValue(it.as_f64().unwrap_or_default()),
        serde_json::Value::String(it) => Kind::StringValue(it),
        serde_json::Value::Array(all) => Kind::ListValue(ListValue {
            values: all.into_iter().map(value).collect(),
        }),
        serde_json::Value::Object(object) => Kind::StructValue(fields(object)),
    };
    Value { kind: Some(kind) }
}
