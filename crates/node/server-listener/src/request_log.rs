//! What log lines say about the request that is being served.
//!
//! Few requests log anything, and a `tracing` span formats its fields when it is created. The fields
//! are therefore kept in a task-local value, and become a span only when a line is written.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use tracing::{Span, field, info_span};

use crate::caller::{Identity, RequestId};

tokio::task_local! {
    /// The request whose future or response stream is being polled.
    pub(crate) static CURRENT: Option<Arc<RequestLog>>;
}

/// The fields that identify a request in the log.
pub(crate) struct RequestLog {
    pub(crate) id: RequestId,
    pub(crate) trace: Option<String>,
    pub(crate) method: Option<&'static str>,
    pub(crate) remote: Option<SocketAddr>,
    /// Set once the caller is authorized.
    pub(crate) caller: OnceLock<Identity>,
}

pub(crate) fn current() -> Option<Arc<RequestLog>> {
    CURRENT.try_with(Option::clone).ok().flatten()
}

/// Creates the span of the current request, for a log formatter to enter. Outside a request, the
/// span is disabled.
#[must_use]
pub fn request_span() -> Span {
    let Some(request) = current() else {
        return Span::none();
    };
    info_span!(
        "request",
        id = request.id.to_string(),
        trace = request.trace.as_deref(),
        method = request.method,
        remote = request.remote.map(field::display),
        caller = request.caller.get().map(field::display),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spawn_abort_on_drop::spawn_abort_on_drop;

    #[tokio::test]
    async fn spawned_work_is_logged_under_its_request() {
        let request = Arc::new(RequestLog {
            id: RequestId::Sent("first".into()),
            trace: None,
            method: None,
            remote: None,
            caller: OnceLock::new(),
        });
        let spawn = || spawn_abort_on_drop(async { current() });
        let seen = CURRENT.sync_scope(Some(request), spawn).await;
        assert_eq!(seen.unwrap().id.to_string(), "first");
        assert!(spawn().await.is_none());
    }
}
