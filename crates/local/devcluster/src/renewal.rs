//! Renews the certificates of a development cluster, whose CA keys are in its directory.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{ClusterAccess, Failure, Notes, time::DurationArg, write::WriteRequest};
use chancery_admission::{JoinBundle, NodeKeys};
use chancery_provision::{
    bundle::load_root,
    node::RENEW_WITHIN,
    workload_root::{certify_nodes, is_due},
};

use crate::directory::DevDirectory;

const CHECK_EVERY: Duration = Duration::from_secs(3_600);
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(60));

/// Renews the server certificates that are due, even expired ones. Then checks them and the issuing
/// CAs every hour, until the process exits.
pub(crate) fn start(directory: &DevDirectory, count: u16, notes: Notes) {
    let (ca, profile) = (directory.path.join("ca"), directory.profile());
    let nodes: Vec<_> = (1..=count).map(|number| directory.node(number)).collect();
    let report = move |outcome: Result<(), Failure>| {
        if let Err(failure) = outcome {
            notes.note_always(&format!("cannot renew certificates: {}", failure.message));
        }
    };
    report(renew_servers(&ca, &nodes));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            report(renew_servers(&ca, &nodes));
            report(renew_issuing_cas(&ca, &profile).await);
        }
    });
}

/// Whether clients would accept the node's certificate now. Returns true if the node's join bundle
/// cannot be read.
pub(crate) fn is_valid(node: &Path) -> bool {
    JoinBundle::load(node).ok().is_none_or(|bundle| {
        let chain = bundle.server_certificate_chain.clone();
        bundle.with_chain(chain, SystemTime::now()).is_ok()
    })
}

fn renew_servers(ca: &Path, nodes: &[PathBuf]) -> Result<(), Failure> {
    let (root, now) = (load_root(ca)?, SystemTime::now());
    for node in nodes {
        // The node has not joined yet, or reports the damaged file when it starts.
        let Ok(bundle) = JoinBundle::load(node) else {
            continue;
        };
        // Always renew a certificate that is invalid. Checking its expiry is not enough: a
        // certificate that was issued while the clock was ahead is far from expiry, but is not
        // valid yet.
        let enough = match is_valid(node) {
            true => RENEW_WITHIN,
            false => Duration::MAX,
        };
        if let Some(chain) = root.renew_chain(bundle.certificate(), &[], enough, now)? {
            let renewed = bundle.with_chain(chain, now)?;
            renewed.install(node, &NodeKeys::load(node)?, now)?;
        }
    }
    Ok(())
}

async fn renew_issuing_cas(ca: &Path, profile: &Path) -> Result<(), Failure> {
    let client = ClusterAccess::for_profile(profile, TIMEOUT).client()?;
    if is_due(&client, ca).await? {
        certify_nodes(&client, ca, false, &WriteRequest::step("chancery dev")?).await?;
    }
    Ok(())
}
