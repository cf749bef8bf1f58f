//! Tracks which secrets one SDS stream has requested and received.

use std::collections::BTreeSet;

use super::protocol::secret::DiscoveryRequest;

/// The secrets that a stream has requested.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestedSecrets {
    #[default]
    Nothing,
    /// All secrets, because the stream's first request named none.
    All,
    Named(BTreeSet<String>),
}

impl RequestedSecrets {
    /// Interprets the names in a stream's first request.
    pub(super) fn first(names: Vec<String>) -> Self {
        let names: BTreeSet<_> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if names.is_empty() {
            Self::All
        } else {
            Self::Named(names)
        }
    }

    /// Interprets the names in a later request. An empty list keeps a subscription to all secrets,
    /// but cancels a subscription to named ones.
    fn later(&self, names: Vec<String>) -> Self {
        match (Self::first(names), self) {
            (Self::All, Self::Named(_) | Self::Nothing) => Self::Nothing,
            (requested, _) => requested,
        }
    }
}

/// The state of one stream: the secrets that it requested, and how many responses it was sent.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    pub(super) requested: RequestedSecrets,
    began: bool,
    sent: u64,
}

impl Subscription {
    /// Handles a request, and returns whether to send the secrets now rather than at their next
    /// change.
    pub(super) fn receive(&mut self, request: DiscoveryRequest) -> bool {
        if !self.began {
            self.began = true;
            self.requested = RequestedSecrets::first(request.resource_names);
            return true;
        }
        // Envoy acknowledges every response. Ignore acknowledgements of all but the latest.
        if request.response_nonce != self.sent.to_string() {
            return false;
        }
        if let Some(error) = request.error_detail {
            // Envoy keeps its previous secret. Do not resend this one, which it would reject again.
            let why = error.message;
            tracing::warn!(names = ?request.resource_names, why, "Envoy rejected a secret that the workload agent sent over SDS");
        }
        let requested = self.requested.later(request.resource_names);
        let is_changed = requested != self.requested;
        self.requested = requested;
        is_changed && self.requested != RequestedSecrets::Nothing
    }

    /// Allocates the number of the next response, which serves as its version and nonce.
    pub(super) fn number(&mut self) -> String {
        self.sent = self.sent.saturating_add(1);
        self.sent.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::protocol::secret::Error, *};

    fn request(names: &[&str], nonce: &str) -> DiscoveryRequest {
        DiscoveryRequest {
            resource_names: names.iter().map(ToString::to_string).collect(),
            response_nonce: nonce.to_owned(),
            ..DiscoveryRequest::default()
        }
    }

    #[test]
    fn a_new_secret_name_gets_a_response_and_an_acknowledgement_does_not() {
        let mut stream = Subscription::default();
        assert!(stream.receive(request(&["default"], "")));
        let first = stream.number();
        assert!(!stream.receive(request(&["default"], &first)));
        assert!(stream.receive(request(&["default", "ROOTCA"], &first)));
        let second = stream.number();
        assert!(!stream.receive(request(&["default"], &first)), "late");
        assert!(!stream.receive(request(&["ROOTCA", "default"], &second)));
        assert!(!stream.receive(request(&[], &second)));
        assert_eq!(stream.requested, RequestedSecrets::Nothing);
        assert!(stream.receive(request(&["ROOTCA"], &second)));
    }

    #[test]
    fn a_secret_that_envoy_rejected_is_not_resent_immediately() {
        let mut stream = Subscription::default();
        assert!(stream.receive(request(&["default"], "")));
        let refusal = DiscoveryRequest {
            error_detail: Some(Error {
                code: 13,
                message: "the key does not fit".to_owned(),
            }),
            ..request(&["default"], &stream.number())
        };
        assert!(!stream.receive(refusal));
    }

    #[test]
    fn an_empty_request_subscribes_to_all_secrets_until_some_are_named() {
        let mut stream = Subscription::default();
        assert!(stream.receive(request(&[], "")));
        let first = stream.number();
        assert!(!stream.receive(request(&[], &first)));
        assert_eq!(stream.requested, RequestedSecrets::All);
        assert!(stream.receive(request(&["default"], &first)));
    }
}
