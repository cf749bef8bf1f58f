//! How a node learns that it was removed: its peers end its handshakes with the alert
//! `certificate_revoked` (RFC 8446 §6.2). A peer that sends the alert has proved its own pinned key
//! by then.

use std::{
    collections::BTreeSet,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use chancery_credential::NodeNumber;
use rustls::AlertDescription;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

/// The peers that reported to this process that its node was removed.
#[derive(Clone, Debug)]
pub(crate) struct RemovalReports(Arc<watch::Sender<BTreeSet<NodeNumber>>>);

impl Default for RemovalReports {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(BTreeSet::new())))
    }
}

impl RemovalReports {
    /// Returns a receiver that is notified when a peer reports this node's removal.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeSet<NodeNumber>> {
        self.0.subscribe()
    }

    /// Records `peer` if its connection ended with an error that reports the removal.
    pub(crate) fn observe(&self, peer: NodeNumber, error: &io::Error) {
        if is_removal_alert(error) {
            self.0.send_modify(|by| {
                by.insert(peer);
            });
        }
    }
}

fn is_removal_alert(error: &io::Error) -> bool {
    let inner = error.get_ref();
    let alert = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(
        alert,
        Some(rustls::Error::AlertReceived(
            AlertDescription::CertificateRevoked
        ))
    )
}

/// Whether the reports of peers prove that this node was removed. When the node knows that it is
/// leaving, one report is enough. Otherwise a majority of the other voters that it knows must
/// report it, so that one lying peer cannot stop a node.
pub(crate) fn settles(
    reported_by: &BTreeSet<NodeNumber>,
    own: NodeNumber,
    voters: impl Iterator<Item = NodeNumber>,
    is_leaving: bool,
) -> bool {
    let others: BTreeSet<NodeNumber> = voters.filter(|voter| *voter != own).collect();
    let reporting = others.intersection(reported_by).count();
    (is_leaving && !reported_by.is_empty()) || (reporting > 0 && reporting * 2 > others.len())
}

/// A connection to a peer, which records when the peer reports the removal of this node.
pub(crate) struct ObservedStream<S> {
    pub(crate) stream: S,
    pub(crate) peer: NodeNumber,
    pub(crate) removal_reports: RemovalReports,
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if let Poll::Ready(Err(error)) = &read {
            self.removal_reports.observe(self.peer, error);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedStream<S> {
    chancery_dial::forward_writes!(stream);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(numbers: &[u64]) -> BTreeSet<NodeNumber> {
        numbers.iter().copied().map(NodeNumber).collect()
    }

    #[test]
    fn removal_is_believed_from_one_peer_if_leaving_and_otherwise_from_a_majority() {
        let own = NodeNumber(3);
        let settled = |reports: &[u64], voters: &[u64], leaving: bool| {
            settles(&numbers(reports), own, numbers(voters).into_iter(), leaving)
        };
        assert!(!settled(&[], &[1, 2, 3], true), "no peer reported it");
        assert!(settled(&[4], &[1, 2, 3], true));
        assert!(!settled(&[1], &[1, 2, 3], false), "one of two others");
        assert!(settled(&[1, 2], &[1, 2, 3], false));
        assert!(settled(&[1], &[1, 3], false), "the only other");
        assert!(!settled(&[4, 5], &[1, 2, 3], false), "no voters it knows");
        assert!(!settled(&[3], &[3], false), "not by its own report");
    }

    #[test]
    fn only_the_certificate_revoked_alert_signals_removal() {
        let ended = |alert| {
            let error = rustls::Error::AlertReceived(alert);
            is_removal_alert(&io::Error::new(io::ErrorKind::InvalidData, error))
        };
        assert!(ended(AlertDescription::CertificateRevoked));
        assert!(!ended(AlertDescription::AccessDenied), "for an unknown key");
        assert!(!is_removal_alert(&io::ErrorKind::ConnectionReset.into()));
    }
}
