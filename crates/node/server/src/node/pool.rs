//! The tasks of a pool replica: installing renewals of its pool's certificate, and leaving the
//! cluster at shutdown.

use std::{path::PathBuf, sync::Arc, time::Duration};

use chancery_admission::JoinBundle;
use chancery_authority::{Command, NodeRecord, State};
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_server_replica::removals::Handovers;
use tokio::time::sleep;
use tracing::warn;

const POLL: Duration = Duration::from_millis(100);
const SLOW_POLL: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeouts of a replica that is shutting down: `LEADER_TIMEOUT` for a leader to accept its
/// request to leave, and `HANDOVER_TIMEOUT` for the voters to copy its logs.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a replica waits before it gives up a state that differs from the leader's. If the leader
/// is the faulty one, the other voters stop it within this time.
const DIVERGED_TIMEOUT: Duration = Duration::from_secs(5);

fn own_record(consensus: &Consensus) -> Option<Arc<NodeRecord>> {
    consensus.read_state(|state| state.node(consensus.node()).cloned())
}

/// Resolves when the cluster has begun to remove this node.
pub(super) async fn retired(consensus: &Consensus) {
    while own_record(consensus).is_none_or(|record| !record.retiring) {
        sleep(POLL).await;
    }
}

/// Resolves when this node has been on another history than the leader for [`DIVERGED_TIMEOUT`].
pub(super) async fn diverged(consensus: &Consensus) {
    while consensus.status().diverged_for < Some(DIVERGED_TIMEOUT) {
        sleep(SLOW_POLL).await;
    }
}

/// Installs renewals of this replica's server certificate. Never returns.
///
/// Each pool secret has a certificate in the replicated state. When the certificate of this
/// replica's secret changes, it is written to `directory`, from which the listener loads it.
pub(super) async fn follow_certificate(consensus: Consensus, directory: PathBuf) {
    let current = |state: &State| {
        let pooled = state.node(consensus.node())?.pool.as_ref()?;
        Some(
            state
                .pool(&pooled.name)?
                .secret(&pooled.secret)?
                .chain
                .clone(),
        )
    };
    let mut installed = None;
    loop {
        sleep(SLOW_POLL).await;
        let Some(chain) = consensus
            .read_state(current)
            .filter(|it| Some(it) != installed.as_ref())
        else {
            continue;
        };
        let (directory, new) = (directory.clone(), chain.clone());
        match tokio::task::spawn_blocking(move || {
            JoinBundle::adopt_pool_certificate(&directory, &new)
        })
        .await
        {
            Ok(Err(error)) => warn!(%error, "cannot install the pool's certificate"),
            _ => installed = Some(chain),
        }
    }
}

/// Begins this replica's removal, and waits until the voters have its logs. The leader does the
/// rest. Call it after the last request has finished.
pub(super) async fn leave(consensus: &Consensus, handovers: &dyn Handovers) -> Result<(), String> {
    let deadline = SystemClock::boot().plus(LEADER_TIMEOUT);
    let record = loop {
        if let Some(record) = own_record(consensus).filter(|it| it.retiring) {
            break record;
        }
        let command = Command::RetireNode(consensus.node());
        match consensus
            .propose_own(command, "the replica was stopped", PROPOSAL_TIMEOUT)
            .await
        {
            Err(why) if SystemClock::boot() > deadline => return Err(why),
            Err(_) => sleep(POLL).await,
            Ok(()) => {}
        }
    };
    if record.quarantined {
        return Err("the voters do not copy the logs of a quarantined replica".to_owned());
    }
    consensus.release_leadership_and_leases().await;
    let deadline = SystemClock::boot().plus(HANDOVER_TIMEOUT);
    loop {
        let why = match handovers.may_leave(&record).await {
            Ok(true) => return Ok(()),
            Ok(false) => "too few voters copied them in time".to_owned(),
            Err(why) => why,
        };
        if SystemClock::boot() > deadline {
            return Err(why);
        }
        sleep(POLL).await;
    }
}
