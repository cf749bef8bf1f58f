//! `GET /v1/revocations?since=`: `RevocationService.ListChanges` as JSON, for services that poll
//! without gRPC. Both accept the same callers, which authenticate with a client certificate.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{RawQuery, State},
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
    routing::get,
};
use chancery_credential::Subject;
use chancery_revocation::Change;
use chancery_server_listener::caller::{Caller, http_refusal, refuse, route::REVOCATIONS_PATH};
use chancery_server_replica::feed::{RevocationFeed, polling::Page};
use chancery_wire::reasons::ReasonCode;
use serde::Serialize;
use tonic::{Code, Status};

/// The size of a page of changes as protobuf. Its JSON is about twice as large.
const PAGE_BYTES: usize = 256 * 1024;

/// The HTTP route at which services poll the revocation feed.
pub(crate) fn routes(feed: Arc<RevocationFeed>) -> Router {
    Router::new()
        .route(REVOCATIONS_PATH, get(serve))
        .with_state(feed)
}

async fn serve(
    State(feed): State<Arc<RevocationFeed>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Response {
    let listed = match since(query.as_deref().unwrap_or_default()) {
        Ok(since) => feed.changes(&caller.identity, since, PAGE_BYTES).await,
        Err(status) => Err(status),
    };
    match listed {
        Ok(page) => {
            let json = HeaderValue::from_static("application/json");
            // A response from a cache would be outdated.
            let no_store = HeaderValue::from_static("no-store");
            let headers = [
                (header::CONTENT_TYPE, json),
                (header::CACHE_CONTROL, no_store),
            ];
            let body = serde_json::to_vec(&ChangesJson::of(&page)).unwrap_or_default();
            (headers, body).into_response()
        }
        Err(status) => http_refusal(&status).map(axum::body::Body::new),
    }
}

/// The value of `since`, the only parameter. It needs no escapes, so none are decoded.
pub(crate) fn since(query: &str) -> Result<&str, Status> {
    if query.is_empty() {
        return Ok("");
    }
    query.strip_prefix("since=").ok_or_else(|| {
        refuse(
            Code::InvalidArgument,
            ReasonCode::INVALID_FIELD,
            "the query has a parameter other than `since`",
            format!(
                "request `{REVOCATIONS_PATH}?since=` with the `next` value of the previous \
                 response"
            ),
        )
    })
}

/// The JSON of a `ListChangesResponse`.
#[derive(Serialize)]
struct ChangesJson<'a> {
    resync: bool,
    changes: Vec<ChangeJson<'a>>,
    next: &'a str,
    more: bool,
    revision: u64,
    age_ms: u64,
}

impl<'a> ChangesJson<'a> {
    fn of(page: &'a Page) -> Self {
        Self {
            resync: page.resync,
            changes: page.changes.iter().map(ChangeJson::of).collect(),
            next: &page.next,
            more: page.more,
            revision: page.revision.0,
            age_ms: page.age_ms,
        }
    }
}

/// The JSON of a `ViewChange`. The numbers stay below 2^53, so that every JSON parser reads
/// them exactly.
#[derive(Serialize, Debug, PartialEq)]
#[serde(tag = "change", rename_all = "snake_case")]
pub(super) enum ChangeJson<'a> {
    IssuerOpened {
        issuer: u32,
        node: u64,
        epoch: u64,
        opened_at: u64,
        key_id: String,
        /// The Ed25519 public key: 32 bytes in hex (RFC 8032).
        ed25519: String,
        /// The key ID of the issuer's ES256 key, if it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        p256_key_id: Option<String>,
        /// The ES256 public key, if any: the uncompressed P-256 point in hex (SEC 1 §2.3.3).
        #[serde(skip_serializing_if = "Option::is_none")]
        p256: Option<String>,
    },
    IssuerRetired {
        issuer: u32,
        retired_at: u64,
    },
    IssuerExpired {
        issuer: u32,
    },
    IssuerRevoked {
        issuer: u32,
    },
    /// Tokens of the subject with a lower `rev` are revoked.
    Watermark {
        subject: SubjectJson<'a>,
        revision: u64,
    },
    TokenRevoked {
        token_id: String,
    },
    /// Tokens with a lower `rev` are rejected, whatever their subject.
    Floor {
        revision: u64,
    },
    /// The cluster wall clock, in seconds since the Unix epoch.
    Time {
        seconds: u64,
    },
}

#[derive(Serialize, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(super) enum SubjectJson<'a> {
    Agent(&'a str),
    Owner(&'a str),
    GrantSet(&'a str),
    Everything(bool),
}

impl<'a> ChangeJson<'a> {
    pub(super) fn of(change: &'a Change) -> Self {
        match change {
            Change::SigningKeyOpened {
                number,
                node,
                epoch,
                opened_at,
                keys,
            } => Self::IssuerOpened {
                issuer: number.0,
                node: node.0,
                epoch: epoch.0,
                opened_at: opened_at.0,
                key_id: keys.ed25519.key_id().to_string(),
                ed25519: hex::encode(keys.ed25519.as_bytes()),
                p256_key_id: keys.p256.map(|key| key.key_id().to_string()),
                p256: keys.p256.map(|key| hex::encode(key.as_bytes())),
            },
            Change::SigningKeyRetired { number, retired_at } => Self::IssuerRetired {
                issuer: number.0,
                retired_at: retired_at.0,
            },
            Change::SigningKeyExpired(number) => Self::IssuerExpired { issuer: number.0 },
            Change::SigningKeyRevoked(number) => Self::IssuerRevoked { issuer: number.0 },
            Change::Watermark { subject, revision } => Self::Watermark {
                subject: SubjectJson::of(subject),
                revision: revision.0,
            },
            Change::TokenRevoked(id) => Self::TokenRevoked {
                token_id: id.to_string(),
            },
            Change::GcHorizon(revision) => Self::Floor {
                revision: revision.0,
            },
            Change::Time(seconds) => Self::Time { seconds: *seconds },
        }
    }
}

impl<'a> SubjectJson<'a> {
    fn of(subject: &'a Subject) -> Self {
        match subject {
            Subject::Agent(id) => Self::Agent(id.as_str()),
            Subject::Owner(name) => Self::Owner(name.as_str()),
            Subject::GrantSet(name) => Self::GrantSet(name.as_str()),
            Subject::Everything => Self::Everything(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_credential::Revision;
    use serde_json::json;

    #[test]
    fn a_polling_query_must_be_empty_or_start_with_since() {
        assert_eq!(since("").unwrap(), "");
        assert_eq!(since("since=").unwrap(), "");
        assert_eq!(since("since=abc~i1").unwrap(), "abc~i1");
        for other in ["until=1", "page=2&since=x"] {
            assert_eq!(since(other).unwrap_err().code(), Code::InvalidArgument);
        }
    }

    #[test]
    fn a_change_is_serialized_with_its_type_and_fields() {
        let set = Change::Watermark {
            subject: Subject::GrantSet("readers".parse().unwrap()),
            revision: Revision(7),
        };
        let json = serde_json::to_value(ChangeJson::of(&set)).unwrap();
        let expected = json!({
            "change": "watermark",
            "subject": { "grant_set": "readers" },
            "revision": 7,
        });
        assert_eq!(json, expected);
        let expired = Change::SigningKeyExpired(chancery_credential::SigningKeyNumber(3));
        let json = serde_json::to_value(ChangeJson::of(&expired)).unwrap();
        assert_eq!(json, json!({ "change": "issuer_expired", "issuer": 3 }));
    }
}
