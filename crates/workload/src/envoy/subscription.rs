//! Tracks which secrets one SDS stream has requested and received.

use std::collections::BTreeSet;

use super::protocol::secret::DiscoveryRequest;

/// The secrets that are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestedSecrets {
    #[default]
    Nothing,
    /// The first request of a stream names none.
    All,
    Named(BTreeSet<String>),
}

impl RequestedSecrets {
    /// What a request asks for that comes when nothing is sent yet.
    pub(super) fn first(names: Vec<String>) -> Self {
        let names: BTreeSet<_> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if names.is_empty() {
            Self::All
        } else {
            Self::Named(names)
        }
    }

    /// What it asks for later: no names are an acknowledgement of all, or the end of the names before.
    fn later(&self, names: Vec<String>) -> Self {
        match (Self::first(names), self) {
            (Self::All, Self::Named(_) | Self::Nothing) => Self::Nothing,
            (wanted, _) => wanted,
        }
    }
}

/// One stream: what it wants, and how many answers it was sent.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    pub(super) wanted: RequestedSecrets,
    began: bool,
    sent: u64,
}

impl Subscription {
    /// Whether to send the secrets now, and not only when one changes.
    pub(super) fn receive(&mut self, request: DiscoveryRequest) -> bool {
        if !self.began {
            self.began = true;
            self.wanted = RequestedSecrets::first(request.resource_names);
            return true;
        }
        // Envoy replies to each answer. What it says about an older one than the last does not count.
        if request.response_nonce != self.sent.to_string() {
            return false;
        }
        if let Some(error) = request.error_detail {
            // It keeps what it had. The same secret again would be refused again.
            let why = error.message;
            tracing::warn!(names = ?request.resource_names, why, "Envoy rejected a secret that the workload agent sent over SDS");
        }
        let wanted = self.wanted.later(request.resource_names);
        let is_changed = wanted != self.wanted;
        self.wanted = wanted;
        is_changed && self.wanted != RequestedSecrets::Nothing
    }

    /// The number of the next answer. It is its version and its nonce.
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
    fn an_acknowledgement_is_not_answered_and_another_name_is() {
        let mut stream = Subscription::default();
        assert!(stream.receive(request(&["default"], "")));
        let first = stream.number();
        assert!(!stream.receive(request(&["default"], &first)));
        assert!(stream.receive(request(&["default", "ROOTCA"], &first)));
        let second = stream.number();
        assert!(!stream.receive(request(&["default"], &first)), "late");
        assert!(!stream.receive(request(&["ROOTCA", "default"], &second)));
        assert!(!stream.receive(request(&[], &second)));
        assert_eq!(stream.wanted, RequestedSecrets::Nothing);
        assert!(stream.receive(request(&["ROOTCA"], &second)));
    }

    #[test]
    fn what_envoy_refused_is_not_sent_again_at_once() {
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
    fn without_names_all_secrets_are_wanted_until_some_are_named() {
        let mut stream = Subscription::default();
        assert!(stream.receive(request(&[], "")));
        let first = stream.number();
        assert!(!stream.receive(request(&[], &first)));
        assert_eq!(stream.wanted, RequestedSecrets::All);
        assert!(stream.receive(request(&["default"], &first)));
    }
}
