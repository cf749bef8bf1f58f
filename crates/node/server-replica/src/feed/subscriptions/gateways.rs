//! The gateways that hold a lease from this node. Pure: the time is an argument.
//!
//! A gateway that is removed gets no further lease, and keeps forwarding until its last one has run
//! out. So its removal, and every later change, is enforced at gateways only then.

use std::collections::HashSet;

use chancery_credential::Revision;
use chancery_revocation::BootTime;
use chancery_server_listener::caller::QuotaKey;

use super::table::VerifierList;

pub(super) struct Gateways {
    pub(super) list: VerifierList,
    registered: HashSet<QuotaKey>,
    /// For each removed gateway, a revision before its removal and the end of its last lease.
    removed: Vec<(Revision, BootTime)>,
}

impl Gateways {
    pub(super) fn new(list: VerifierList) -> Self {
        Self {
            list,
            registered: HashSet::new(),
            removed: Vec::new(),
        }
    }

    pub(super) fn is_registered(&self, gateway: &QuotaKey) -> bool {
        self.registered.contains(gateway)
    }

    /// Replaces the set of registered gateways, and remembers when the leases of removed ones end.
    /// `before` is a revision at which those were still registered.
    pub(super) fn register(&mut self, registered: HashSet<QuotaKey>, before: Revision) {
        let removed = self.registered.difference(&registered);
        let ends = removed.filter_map(|gateway| self.list.last_lease_of(gateway));
        self.removed.extend(ends.map(|until| (before, until)));
        self.registered = registered;
    }

    /// The revision before the earliest removal of a gateway whose lease has not expired, if any.
    pub(super) fn before_removal(&mut self, now: BootTime) -> Option<Revision> {
        self.removed.retain(|(_, until)| *until > now);
        self.removed.iter().map(|(before, _)| *before).min()
    }
}
