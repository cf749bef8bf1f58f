//! A refusal over plain HTTP: the HTTP status that corresponds to the gRPC code, and the
//! details of the gRPC status as JSON.

use axum::{Json, response::IntoResponse};
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// `{"error":{"reason":…,"message":…,"remedy":…}}`
#[derive(Serialize)]
struct ErrorBody<'a> {
    error: ErrorFields<'a>,
}

#[derive(Serialize)]
struct ErrorFields<'a> {
    reason: &'a str,
    message: &'a str,
    remedy: &'a str,
}

/// The response that carries a refusal.
pub fn http_refusal(status: &Status) -> Response<Body> {
    let details = status.get_error_details();
    let body = ErrorBody {
        error: ErrorFields {
            reason: details.error_info().map_or("", |info| &info.reason),
            message: status.message(),
            remedy: details.localized_message().map_or("", |text| &text.message),
        },
    };
    let mut response = (http_status(status.code()), Json(body)).into_response();
    let headers = response.headers_mut();
    let pause = details.retry_info().and_then(|info| info.retry_delay);
    if let Some(pause) = pause {
        // RFC 9110, 10.2.3: whole seconds.
        let seconds = pause.as_secs() + u64::from(pause.subsec_nanos() > 0);
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response.map(Body::new)
}

/// Maps a gRPC status code to an HTTP status, following `google.rpc.Code`.
pub(crate) const fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_wire::reasons::ReasonCode;

    use super::*;
    use crate::caller::Refusal;
    use std::time::Duration;

    #[tokio::test]
    async fn an_http_refusal_has_the_same_details_as_the_grpc_status() {
        let refusal = Refusal::new(
            Code::Unavailable,
            ReasonCode::STALE,
            "too old",
            "ask another node",
        )
        .retry_after(Duration::from_millis(1200));
        let response = http_refusal(&refusal.into());
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[header::RETRY_AFTER], "2");
        assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
        let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), 4096);
        let json: serde_json::Value = serde_json::from_slice(&body.await.unwrap()).unwrap();
        assert_eq!(
            json["error"],
            serde_json::json!({
                "reason": "STALE",
                "message": "too old",
                "remedy": "ask another node",
            })
        );
    }
}
