//! What a node's mint and watch streams say about the members. While they confirm the list that the
//! client has, it need not poll.

use std::time::Duration;

use chancery_revocation::BootTime;
use chancery_wire::v1;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock::SystemClock;

/// How long a confirmation replaces a poll. Together with the longest poll interval and the probes, it
/// must be less than the 25 s for which a node keeps a client's report.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(5);

/// The announcements of one node.
#[derive(Default)]
pub(crate) struct Announcements {
    poll: Mutex<Option<Poll>>,
    changed: Notify,
}

/// The latest poll at the node.
struct Poll {
    report: v1::ListMembersRequest,
    version: u64,
    confirmed: Option<BootTime>,
}

impl Announcements {
    /// Takes in the `members_version` of a response on a stream.
    pub(crate) fn receive(&self, version: Option<u64>) {
        if let Some(version) = version
            && let Some(poll) = self.poll.lock().as_mut()
        {
            poll.confirmed = (poll.version == version).then(SystemClock::boot);
            if poll.confirmed.is_none() {
                self.changed.notify_one();
            }
        }
    }

    /// Ignores announcements until the next poll has succeeded.
    pub(super) fn forget(&self) {
        *self.poll.lock() = None;
    }

    /// Records a poll that sent `report`. A caller that gets no members gets no version.
    pub(super) fn polled(&self, report: v1::ListMembersRequest, version: Option<u64>) {
        *self.poll.lock() = version.map(|version| Poll {
            report,
            version,
            confirmed: None,
        });
    }

    /// Whether a poll with `report` would tell neither side anything new.
    pub(super) fn replace_poll(&self, report: &v1::ListMembersRequest, now: BootTime) -> bool {
        self.poll.lock().as_ref().is_some_and(|poll| {
            let is_recent = |at: BootTime| now < at.plus(CONFIRMATION_LIFETIME);
            poll.confirmed.is_some_and(is_recent) && poll.report == *report
        })
    }

    /// Waits until the node announces other members than it last listed.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn reached(addresses: &[&str]) -> v1::ListMembersRequest {
        v1::ListMembersRequest {
            reachable: addresses.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }

    /// A node that listed version 7, and has confirmed it since the returned time.
    fn confirmed() -> (Announcements, BootTime) {
        let (node, now) = (Announcements::default(), SystemClock::boot());
        node.polled(reached(&["n1"]), Some(7));
        assert!(!node.replace_poll(&reached(&["n1"]), now), "no stream yet");
        node.receive(Some(7));
        node.receive(None);
        assert!(node.replace_poll(&reached(&["n1"]), now));
        assert!(node.changed().now_or_never().is_none());
        (node, now)
    }

    #[test]
    fn polls_resume_when_the_streams_fall_silent() {
        let (node, _) = confirmed();
        let later = SystemClock::boot().plus(CONFIRMATION_LIFETIME);
        assert!(!node.replace_poll(&reached(&["n1"]), later));
    }

    #[test]
    fn a_changed_report_is_sent() {
        let (node, now) = confirmed();
        assert!(!node.replace_poll(&reached(&["n1", "n2"]), now));
    }

    /// Versions have no order: a restored cluster may announce any.
    #[test]
    fn any_other_version_asks_for_a_poll() {
        for version in [6, 8] {
            let (node, now) = confirmed();
            node.receive(Some(version));
            assert!(node.changed().now_or_never().is_some());
            assert!(!node.replace_poll(&reached(&["n1"]), now));
        }
    }

    #[test]
    fn a_node_that_lists_no_version_is_polled() {
        let (node, now) = confirmed();
        node.polled(reached(&["n1"]), None);
        node.receive(Some(7));
        assert!(!node.replace_poll(&reached(&["n1"]), now));
    }
}
