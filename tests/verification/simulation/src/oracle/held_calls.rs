//! Held calls: the upstream receives each at most once, and only if it was approved and not declined.

use std::collections::BTreeSet;

use chancery_credential::Revision;

use super::Oracle;

/// What the approver and the upstream have seen. Requests are known by their numbers.
#[derive(Default)]
pub struct HeldCalls {
    /// An approval has been sent, whatever became of it.
    approved: BTreeSet<Revision>,
    /// The cluster has acknowledged the refusal.
    declined: BTreeSet<Revision>,
    used: BTreeSet<Revision>,
    /// The agent's calls that the upstream has received.
    received: BTreeSet<u64>,
}

impl Oracle {
    pub fn approving(&mut self, number: Revision) {
        self.held_calls.approved.insert(number);
    }

    pub fn declined(&mut self, number: Revision) {
        self.held_calls.declined.insert(number);
        if self.held_calls.used.contains(&number) {
            self.violated(format!(
                "request {number} is declined after its call was sent"
            ));
        }
    }

    /// Records that the upstream has received a call under the request `number`.
    pub fn sent(&mut self, gateway: usize, call: u64, number: Revision) {
        self.counts.approved_calls += 1;
        self.note(format_args!(
            "gateway {gateway} sends call {call} of request {number}"
        ));
        let calls = &mut self.held_calls;
        calls.used.insert(number);
        let what = if !calls.received.insert(call) {
            "was already sent"
        } else if calls.declined.contains(&number) || !calls.approved.contains(&number) {
            "has no approval"
        } else {
            return;
        };
        self.violated(format!("gateway {gateway} sends a call that {what}"));
    }
}
