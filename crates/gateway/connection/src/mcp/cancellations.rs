//! Delivers an MCP client's `notifications/cancelled` to a call that waits for approval. The server has
//! not seen that call, so it would ignore the notification and later run the call.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

/// The requests that can be cancelled.
#[derive(Default)]
pub struct Cancellations(Mutex<Vec<Weak<Request>>>);

/// Keeps a request cancellable until it is dropped.
pub struct Cancellation(Arc<Request>);

struct Request {
    session: String,
    id: Value,
    cancelled: Notify,
}

impl Cancellations {
    /// Registers a request. `session` is whatever makes its id unique.
    pub fn watch(&self, session: String, id: &Value) -> Cancellation {
        let request = Arc::new(Request {
            session,
            id: id.clone(),
            cancelled: Notify::new(),
        });
        let mut all = self.0.lock();
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&request));
        Cancellation(request)
    }

    /// Cancels the session's requests with this id.
    pub fn cancel(&self, session: &str, id: &Value) {
        let all = self.0.lock();
        let open = all.iter().filter_map(Weak::upgrade);
        for request in open.filter(|it| it.session == session && it.id == *id) {
            request.cancelled.notify_one();
        }
    }
}

impl Cancellation {
    /// Completes once, when the request is cancelled or if it already was.
    pub async fn cancelled(&self) {
        self.0.cancelled.notified().await;
    }
}
