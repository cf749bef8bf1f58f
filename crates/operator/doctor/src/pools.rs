//! Checks replica pools. Replicas come and go, so they are not checked individually.

use chancery_admin::{Notes, membership::pools, time::now};
use chancery_client::{Client, v1};

use crate::{examination::NodeReport, finding::Finding};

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

pub(crate) async fn check(client: &Client, has_exporter: bool, notes: Notes) -> Vec<Finding> {
    let pools = pools(client).await.unwrap_or_default();
    let mut findings = Vec::new();
    for pool in &pools {
        notes.note(&format!(
            "pool {} has {} of at most {} replicas",
            pool.name,
            size(pool),
            pool.max_size
        ));
        findings.extend(findings_of(pool, now()));
    }
    if !has_exporter && pools.iter().any(|pool| size(pool) > 0) {
        findings.push(Finding::warning(
            None,
            "no exporter runs, so a killed pool replica loses all records of its mints",
            "run `chancery export DESTINATION --state DIR` as a service",
        ));
    }
    findings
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
