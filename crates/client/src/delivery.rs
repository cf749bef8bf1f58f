//! Tracks whether an attempt's request has left the client.
//!
//! An attempt without a response may have been executed, unless its request was still waiting for a
//! connection. Such a request is withdrawn, so that a later connection does not send it.

use std::sync::Arc;

use futures::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use tonic::{Status, body::Body, codegen::Body as _};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// No request is being tracked, so one may have been sent by another path.
    #[default]
    Unwatched,
    Waiting,
    Sent,
    Withdrawn,
}

/// The progress of one attempt's requests, shared by the attempt and the connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Delivery(Arc<Mutex<State>>);

impl Delivery {
    /// Wraps a request body so that it is marked as sent once a connection reads from it.
    pub(crate) fn watch(&self, body: Body) -> Body {
        self.advance(State::Unwatched, State::Waiting);
        // A request without a body cannot be withdrawn, so treat it as sent.
        if body.is_end_stream() {
            self.advance(State::Waiting, State::Sent);
            return body;
        }
        let delivery = self.clone();
        let frames = BodyStream::new(body).map(move |frame| {
            if delivery.advance(State::Waiting, State::Sent) {
                frame
            } else {
                Err(Status::cancelled("the request was withdrawn"))
            }
        });
        Body::new(StreamBody::new(frames))
    }

    /// Cancels the attempt's requests if none has been sent yet, and returns whether that
    /// succeeded.
    pub(crate) fn withdraw(&self) -> bool {
        self.advance(State::Waiting, State::Withdrawn)
    }

    /// Changes the state if it is `from`, and returns whether it is `to` now.
    fn advance(&self, from: State, to: State) -> bool {
        let mut state = self.0.lock();
        if *state == from {
            *state = to;
        }
        *state == to
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    fn request() -> Body {
        Body::new("suspend".to_owned())
    }

    #[tokio::test]
    async fn a_withdrawn_request_is_not_sent_when_the_connection_opens_later() {
        let delivery = Delivery::default();
        let waiting = delivery.watch(request());
        assert!(delivery.withdraw());
        assert!(waiting.collect().await.is_err());
        assert!(delivery.watch(request()).collect().await.is_err());
    }

    #[tokio::test]
    async fn an_attempt_cannot_be_withdrawn_after_a_request_was_sent() {
        let delivery = Delivery::default();
        let sent = delivery.watch(request()).collect().await.unwrap();
        assert_eq!(sent.to_bytes(), "suspend");
        let _waiting = delivery.watch(request());
        assert!(!delivery.withdraw());
    }

    #[test]
    fn a_request_without_a_body_counts_as_sent() {
        let delivery = Delivery::default();
        let _request = delivery.watch(Body::empty());
        assert!(!delivery.withdraw());
    }

    #[test]
    fn an_untracked_request_is_assumed_to_have_been_sent() {
        assert!(!Delivery::default().withdraw());
    }
}
