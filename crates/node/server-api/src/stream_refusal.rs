//! Converts an error into a stream message, so that one request fails and the stream continues.

use chancery_server_listener::caller::cause_of;
use chancery_wire::v1;
use tonic::Status;
use tonic_types::StatusExt;

/// Converts a gRPC status and its error details into a `Refusal` message.
pub(crate) fn refusal(status: &Status) -> v1::Refusal {
    let details = status.get_error_details();
    v1::Refusal {
        code: status.code().into(),
        reason: details
            .error_info()
            .map(|info| info.reason.clone())
            .unwrap_or_default(),
        cause: cause_of(status),
        message: status.message().to_owned(),
        remedy: details
            .localized_message()
            .map(|localized| localized.message.clone())
            .unwrap_or_default(),
        retry_after: details
            .retry_info()
            .and_then(|info| info.retry_delay)
            .and_then(|delay| prost_types::Duration::try_from(delay).ok()),
    }
}
