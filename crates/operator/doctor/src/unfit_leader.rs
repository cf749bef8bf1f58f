//! Finds a leader that should transfer its leadership, but has no suitable voter to take over.

use crate::{examination::NodeReport, finding::Finding};

pub(crate) fn finding(node: &NodeReport) -> Option<Finding> {
    let mut reasons = node.metrics.by_label("chancery_leader_unfit");
    let (reason, _) = reasons.find(|(_, value)| *value > 0.0)?;
    let (what, next) = match reason {
        "unreachable" => (
            "most voters cannot connect to the leader, so they refuse requests",
            "check the firewalls and peer addresses: every voter must be able to connect to every \
             other",
        ),
        "quarantined" => (
            "the leader is quarantined, so no signing key rotates",
            "start or promote a voter that is not quarantined; it then takes over",
        ),
        "leaving" => (
            "the leader is being removed or demoted",
            "start or promote another voter; it then takes over",
        ),
        "wrong_clock" => (
            "the leader's clock differs from the clocks of most voters",
            "synchronise the machine's clock with NTP: `timedatectl set-ntp true`",
        ),
        _ => (
            "the leader cannot commit changes",
            "check the voters' disks and the links between them; the leader's log gives the cause",
        ),
    };
    let what = format!("{what}, and no other voter can take over");
    Some(Finding::fault(Some(node.name()), what, next))
}
