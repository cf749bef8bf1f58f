//! Records an admitted request, unless its handler has recorded a tool call in its place.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{Method, Request};

use super::answer::is_grpc;
use crate::{
    calls::{Entry, now_ms},
    verifier::{Accepted, OpenRequest, Verifier},
};

/// How long a handler has to check a tool call before its request is recorded without one.
pub(super) const HANDLER_TIME: Duration = Duration::from_secs(1);

/// A guard that adds the request to the call log when dropped, even if the client has disconnected.
/// It does nothing if the handler has recorded a tool call.
pub(super) struct Recording {
    request: Arc<OpenRequest>,
    token: Accepted,
    tool: String,
    time_ms: u64,
}

impl Recording {
    /// Starts recording a request, and links `token` to it so that tool checks are logged too.
    pub(super) fn begin(
        verifier: &Verifier,
        token: &mut Accepted,
        method: Method,
        tool: String,
    ) -> Self {
        let request = Arc::new(OpenRequest {
            calls: verifier.calls().clone(),
            method,
            is_recorded: AtomicBool::new(false),
        });
        let unlinked = token.clone();
        token.request = Some(request.clone());
        Self {
            request,
            token: unlinked,
            tool,
            time_ms: now_ms(),
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        if !self.request.is_recorded.load(Ordering::Relaxed) {
            let entry = Entry::at(self.time_ms, self.request.method.as_str(), &self.tool);
            (self.request.calls).record(&self.token.aud, Some(&*self.token), entry);
        }
    }
}

/// `package.Service/Method` of a gRPC request. No other path is recorded, since it may hold data.
pub(super) fn grpc_method<A>(request: &Request<A>) -> &str {
    let is_name = |name: &str| {
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"._".contains(&byte);
        !name.is_empty() && name.bytes().all(is_letter)
    };
    let path = request.uri().path().strip_prefix('/').unwrap_or_default();
    let is_method = is_grpc(request.headers())
        && (path.split_once('/')).is_some_and(|(service, name)| is_name(service) && is_name(name));
    if is_method { path } else { "" }
}
