//! Checks replica pools. Replicas come and go, so they are not checked individually.

use chancery_admin::{
    ClusterAccess, Notes,
    membership::{health, pools},
    time::now,
};
use chancery_admission::leads_to_root;
use chancery_client::{Client, v1};
use chancery_files::{certificates, managed::read};

use crate::{
    examination::{NodeReport, SILENT_MS},
    finding::Finding,
};

const DAY_S: u64 = 86_400;

/// Whether this report came from a pool replica, which can happen if the endpoint is a load
/// balancer.
pub(crate) fn is_replica(report: &NodeReport) -> bool {
    let mut statuses = report.status.iter();
    statuses.any(|it| {
        it.nodes
            .iter()
            .any(|node| node.number == it.node && !node.pool.is_empty())
    })
}

pub(crate) async fn check(
    client: &Client,
    access: &ClusterAccess,
    leader: Option<&v1::StatusResponse>,
    notes: Notes,
) -> Vec<Finding> {
    // Other checks report a cluster or a profile that cannot be read.
    let pools = pools(client).await.unwrap_or_default();
    let roots = access.root_file().ok().and_then(|file| read(&file).ok());
    if (roots.as_deref()).is_some_and(|roots| certificates(roots).is_ok_and(|it| it.len() > 1)) {
        notes.note_always(
            "your profile trusts two root CAs, so a root replacement is unfinished: see `chancery \
             root --help`",
        );
    }
    let mut findings = Vec::new();
    for pool in &pools {
        let (name, size) = (&pool.name, size(pool));
        let serving = leader.and_then(|leader| health::serving_replicas(leader, name));
        notes.note(&format!(
            "pool {name} has {size} of at most {} replicas{}",
            pool.max_size,
            serving.map_or_else(String::new, |count| format!("; serving: {count}"))
        ));
        findings.extend(leader.and_then(|leader| outage(name, leader)));
        findings.extend(roots.as_deref().and_then(|roots| other_root(pool, roots)));
        findings.extend(findings_of(pool, now()));
    }
    findings
}

/// Reports a pool of which no replica serves. Single dead replicas are routine under an autoscaler.
fn outage(pool: &str, leader: &v1::StatusResponse) -> Option<Finding> {
    let mut replicas = (leader.nodes.iter()).filter(|node| node.pool == pool && !node.retiring);
    let is_silent = replicas.any(|node| node.heard_ms > Some(SILENT_MS));
    let what = format!("no replica of pool {pool} serves");
    let next = "the leader removes dead replicas by itself; if they run, check that they and the \
                voters can reach each other, and read their logs";
    (is_silent && health::serving_replicas(leader, pool) == Some(0))
        .then(|| Finding::warning(None, what, next))
}

/// Reports a certificate that clients refuse, as after the restore of a backup from before a root
/// replacement.
fn other_root(pool: &v1::Pool, roots: &str) -> Option<Finding> {
    let mut usable = pool.secrets.iter().filter(|secret| !secret.exposed);
    let name = &pool.name;
    let what = format!(
        "the certificate of pool {name} is from another root CA than your profile's, so clients \
         refuse its replicas"
    );
    let next = format!(
        "run `chancery pool replace-secret {name} --secret FILE`, restart the replicas with that \
         file, and retire the previous secret"
    );
    (usable.any(|secret| !leads_to_root(&secret.certificate_chain, roots)))
        .then(|| Finding::fault(None, what, next))
}

fn size(pool: &v1::Pool) -> u32 {
    pool.secrets.iter().map(|secret| secret.replicas).sum()
}

fn findings_of(pool: &v1::Pool, now_s: u64) -> Vec<Finding> {
    let (name, mut findings) = (&pool.name, Vec::new());
    if size(pool) >= pool.max_size.max(1) {
        let next = format!("raise its size with `chancery pool resize {name} --max-size N`");
        findings.push(Finding::warning(
            None,
            format!("pool {name} is full, so no replica can join"),
            next,
        ));
    }
    if pool.secrets.last().is_some_and(|secret| secret.exposed) {
        let what = format!(
            "no replica can join pool {name}, because one that had its secret was quarantined"
        );
        findings.push(Finding::fault(
            None,
            what,
            format!("run `chancery pool replace-secret {name} --secret FILE`"),
        ));
    }
    let mut earlier = pool.secrets.iter().rev().skip(1);
    if earlier.any(|secret| secret.exposed) {
        findings.push(Finding::warning(
            None,
            format!("pool {name} still has an exposed secret"),
            format!("restart its replicas with the newest secret, and run `chancery pool retire-secret {name}`"),
        ));
    }
    let expires_at = pool
        .secrets
        .iter()
        .map(|it| it.certificate_expires_at)
        .min();
    let days = expires_at.unwrap_or(u64::MAX).saturating_sub(now_s) / DAY_S;
    let what = format!("the server certificate of pool {name} has {days} days left");
    let next = "run `chancery node renew --all` on the machine that has the root CA's private key";
    match days {
        0..3 => findings.push(Finding::fault(None, what, next)),
        3..21 => findings.push(Finding::warning(None, what, next)),
        _ => {}
    }
    findings
}
