//! Fetches the bundles of other trust domains.
//!
//! Every node runs this task, but only the leader acts. The Raft log replicates the bundles to all
//! nodes, and keeps the last good one through outages, restarts and leader changes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_authority::{
    BundleProfile, BundleRenewal, Command, MAX_REFRESH_FAILURE_BYTES, State, TrustBundle,
    TrustDomainRecord,
};
use chancery_consensus::Consensus;
use chancery_credential::{Revision, TrustDomain};
use chancery_machine::SystemClock;
use chancery_outbound::fetch::Fetcher;
use chancery_revocation::BootTime;
use tokio::{sync::Notify, task::JoinSet};
use tracing::{info, warn};

use super::{bundle::PublishedBundle, spiffe_server::SpiffeServer};

/// How often the replicated list of trust domains is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The refresh interval of a bundle without a refresh hint (SPIFFE Federation §4.1).
const EVERY: Duration = Duration::from_secs(300);
/// The minimum refresh interval of a bundle, whatever its refresh hint says.
const SOONEST: Duration = Duration::from_secs(10);
const LATEST: Duration = Duration::from_secs(3_600);
/// How soon a bundle is asked for again that could not be fetched, unless it is due earlier.
const AFTER_FAILURE: Duration = Duration::from_secs(60);
/// The retry delay while no bundle has been fetched yet.
const WHILE_MISSING: Duration = Duration::from_secs(10);
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// When a bundle is fetched next.
struct Schedule {
    /// The revision of the trust domain's record at the last fetch.
    record: Revision,
    asked: BootTime,
    /// The delay from the start of the last fetch to the next; `None` while a fetch is running.
    again_after: Option<Duration>,
    /// The publisher's refresh interval.
    every: Duration,
}

/// The result of one fetch.
struct Attempt {
    record: Arc<TrustDomainRecord>,
    outcome: Result<PublishedBundle, String>,
}

/// Keeps the bundles of all other trust domains fresh while this node leads. Never returns.
pub async fn refresh_bundles(consensus: Consensus, has_new_key: Arc<Notify>) {
    let mut schedules = BTreeMap::new();
    // A server that does not answer delays no other.
    let mut attempts = JoinSet::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {
                let status = consensus.status();
                if status.leader == Some(status.node) {
                    begin_due(&consensus, &mut schedules, &mut attempts);
                } else {
                    // Reset the schedules: other leaders may fetch bundles before this node leads
                    // again.
                    schedules.clear();
                }
            }
            () = has_new_key.notified() => {
                for schedule in schedules.values_mut() {
                    schedule.again_after = schedule.again_after.map(|after| after.min(SOONEST));
                }
            }
            Some(attempt) = attempts.join_next() => {
                match attempt {
                    Ok(attempt) => finish(&consensus, &mut schedules, attempt).await,
                    // The failed task does not identify its trust domain, so reschedule all of
                    // them.
                    Err(_) => schedules.clear(),
                }
            }
        }
    }
}

fn begin_due(
    consensus: &Consensus,
    schedules: &mut BTreeMap<TrustDomain, Schedule>,
    attempts: &mut JoinSet<Attempt>,
) {
    let records: Vec<_> = consensus.read_state(|state| state.trust_domains().cloned().collect());
    schedules.retain(|name, _| records.iter().any(|record| record.spec.name == *name));
    for record in records {
        let name = &record.spec.name;
        let schedule = schedules
            .get(name)
            .filter(|schedule| schedule.record == record.changed_at);
        if schedule.is_some_and(|schedule| !schedule.is_due()) {
            continue;
        }
        let schedule = Schedule {
            record: record.changed_at,
            asked: SystemClock::boot(),
            again_after: None,
            every: schedule.map_or(EVERY, |schedule| schedule.every),
        };
        schedules.insert(name.clone(), schedule);
        let endpoint = consensus.read_state(|state| verifying_bundle(state, &record));
        attempts.spawn(async move {
            let outcome = fetch(&record, endpoint).await;
            Attempt { record, outcome }
        });
    }
}

impl Schedule {
    fn is_due(&self) -> bool {
        let passed = SystemClock::boot().since(self.asked).unwrap_or_default();
        self.again_after.is_some_and(|after| passed >= after)
    }
}

/// The bundle by which the server of `record` is verified; `None` for one that is verified by its
/// host's name, and where there is no bundle.
fn verifying_bundle(state: &State, record: &TrustDomainRecord) -> Option<TrustBundle> {
    let BundleProfile::Spiffe { endpoint } = &record.spec.profile else {
        return None;
    };
    let domain: TrustDomain = endpoint.trust_domain().parse().ok()?;
    if let Some(other) = state.trust_domain(&domain) {
        return other.bundle().cloned();
    }
    // The endpoint may be in this cluster's own trust domain. This bundle verifies only that
    // server, never agents.
    let is_own = (state.settings()).is_some_and(|settings| settings.trust_domain == domain);
    let root = state.workload_root().filter(|_| is_own)?;
    Some(TrustBundle {
        x509_authorities: vec![root.certificate.clone()],
        jwt_authorities: String::new(),
    })
}

async fn fetch(
    record: &TrustDomainRecord,
    endpoint: Option<TrustBundle>,
) -> Result<PublishedBundle, String> {
    let spec = &record.spec;
    let fetcher = match &spec.profile {
        BundleProfile::Web { roots } => Fetcher::new(roots)?,
        BundleProfile::Spiffe { endpoint: id } => {
            let bundle = endpoint.ok_or_else(|| {
                format!(
                    "the bundle endpoint `{id}` cannot be verified: also add the trust domain `{}`",
                    id.trust_domain()
                )
            })?;
            Fetcher::verifying(Arc::new(SpiffeServer::new(id.clone(), &bundle)?))?
        }
    };
    let url = &spec.bundle_url;
    let text = fetcher.get(url, None).await?;
    PublishedBundle::parse(&text, &spec.name).map_err(|why| format!("`{url}`: {why}"))
}

/// Commits any change from a fetch, and schedules the next fetch.
async fn finish(
    consensus: &Consensus,
    schedules: &mut BTreeMap<TrustDomain, Schedule>,
    Attempt { record, outcome }: Attempt,
) {
    let name = &record.spec.name;
    let schedule = schedules.get_mut(name);
    let Some(schedule) = schedule.filter(|schedule| schedule.record == record.changed_at) else {
        return;
    };
    if let Ok(published) = &outcome {
        let hint = published.refresh_hint.unwrap_or(EVERY);
        schedule.every = hint.clamp(SOONEST, LATEST);
    }
    schedule.again_after = Some(match &outcome {
        Ok(_) => schedule.every,
        Err(_) if record.bundle().is_none() => WHILE_MISSING,
        Err(_) => schedule.every.min(AFTER_FAILURE),
    });
    let outcome = outcome.map(|published| published.bundle).map_err(shortened);
    let (fetched, failure) = (&record.fetched, &record.failure);
    let is_known = match &outcome {
        Ok(bundle) => failure.is_none() && fetched.as_ref().is_some_and(|it| it.bundle == *bundle),
        Err(why) => failure.as_ref().is_some_and(|failure| failure.why == *why),
    };
    if is_known {
        return;
    }
    match &outcome {
        Ok(bundle) => info!(
            trust_domain = %name,
            x509_authorities = bundle.x509_authorities.len(),
            "the bundle of a trust domain has changed, or can be fetched again"
        ),
        Err(why) => {
            warn!(trust_domain = %name, why, "could not fetch the bundle of a trust domain")
        }
    }
    let renewal = BundleRenewal {
        trust_domain: name.clone(),
        changed_at: record.changed_at,
        outcome,
    };
    if let Err(why) = propose(consensus, renewal).await {
        warn!(trust_domain = %name, why, "could not commit the result of fetching a trust domain's \
            bundle; trying again");
        schedule.again_after = Some(SOONEST);
    }
}

/// Truncates an error message to the length that the Raft log accepts.
fn shortened(mut why: String) -> String {
    why.truncate(why.floor_char_boundary(MAX_REFRESH_FAILURE_BYTES));
    why
}

async fn propose(consensus: &Consensus, renewal: BundleRenewal) -> Result<(), String> {
    let command = Command::RenewTrustBundle(renewal);
    let reason = "periodic refresh of the trust bundle";
    consensus.propose_own(command, reason, PROPOSAL_WAIT).await
}
