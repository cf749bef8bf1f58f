//! Extends the expiry of instances that call this node. An instance only has to keep making calls;
//! one that stops calling expires.

use std::time::Duration;

use chancery_authority::{Actor, Command, Evidence, MAX_RENEWED_AT_ONCE};
use chancery_consensus::{Consensus, Proposal};
use chancery_credential::InstanceNumber;
use tracing::warn;

/// How often instances are checked for renewal. An active instance is due after an eighth of its
/// lifetime, which is at least 37.5 s, so the interval must be shorter than that.
const CHECK_EVERY: Duration = Duration::from_secs(15);
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// Renews instances until the node stops.
pub async fn run(consensus: Consensus) {
    let mut interval = tokio::time::interval(CHECK_EVERY);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let log_ms = consensus.read_state(chancery_authority::State::log_time_ms);
        let due = consensus
            .directory()
            .active_instances(|instance| instance.is_renewal_due(log_ms));
        for part in due.chunks(MAX_RENEWED_AT_ONCE) {
            renew(&consensus, part).await;
        }
    }
}

/// Proposes the renewal. If that fails, an instance is renewed after its next call.
async fn renew(consensus: &Consensus, instances: &[InstanceNumber]) {
    let Ok(request) = consensus.new_request() else {
        return;
    };
    let proposal = Proposal {
        command: Command::RenewInstances(instances.to_vec()),
        actor: Actor::Node(consensus.node()),
        evidence: Evidence::Nothing,
        authorised_at: consensus.view().revision(),
        reason: "the instances are active".to_owned(),
        request,
        retried: false,
        awaited: false,
    };
    let why = match consensus.propose(proposal, PROPOSAL_WAIT).await {
        Ok(outcome) => match outcome.verdict {
            Ok(_) => return,
            Err(rejection) => rejection.to_string(),
        },
        Err(error) => error.to_string(),
    };
    warn!(
        instances = instances.len(),
        why, "could not extend the expiry of some instances; trying again when they next call"
    );
}
