//! Reports the exporter's progress to every node, so that `chancery doctor` notices if it stalls.

use std::{
    path::{self, Path, PathBuf},
    time::Duration,
};

use chancery_admin::{ClusterAccess, Failure, time::DurationArg};
use chancery_client::v1;
use futures::future::join_all;
use tokio::time::sleep;
use tracing::debug;

use crate::{Destination, Options, Status};

const EVERY: Duration = Duration::from_secs(15);
const STARTUP_POLL: Duration = Duration::from_millis(250);
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));

/// Reports from the first commit on, so that an exporter that keeps failing at startup stays
/// silent. Returns at once for an export that is not meant to keep running.
pub async fn send_heartbeats(cluster: ClusterAccess, options: Options, status: Status) {
    if options.once || options.state.is_none() {
        return;
    }
    let mut report = report_for(&options.destination, options.state.as_deref());
    loop {
        let Some(lag) = status.lag() else {
            sleep(STARTUP_POLL).await;
            continue;
        };
        let delay = lag.saturating_sub(options.interval);
        report.delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        if let Err(failure) = send(&cluster, &report).await {
            debug!(%failure, "no node accepted the exporter's progress");
        }
        sleep(EVERY).await;
    }
}

/// Makes the nodes forget the exporter of `destination`.
///
/// # Errors
/// No node has accepted the request.
pub async fn retire(
    cluster: &ClusterAccess,
    destination: &Destination,
    state: Option<&Path>,
) -> Result<(), Failure> {
    let mut report = report_for(destination, state);
    report.retired = true;
    send(cluster, &report).await
}

/// Names the exporter by arguments of `chancery export` that work in any directory.
fn report_for(destination: &Destination, state: Option<&Path>) -> v1::ReportExporterRequest {
    let absolute = |directory: &Path| {
        let absolute = path::absolute(directory).unwrap_or_default();
        PathBuf::from_iter(absolute.components())
            .display()
            .to_string()
    };
    let mut report = v1::ReportExporterRequest::default();
    report.destination = match destination {
        Destination::Standard => {
            report.state = state.map(absolute).unwrap_or_default();
            "-".to_owned()
        }
        Destination::Bucket(bucket) => bucket.place().trim_end_matches('/').to_owned(),
        Destination::Directory(directory) => absolute(directory),
    };
    report
}

async fn send(cluster: &ClusterAccess, report: &v1::ReportExporterRequest) -> Result<(), Failure> {
    let clients = cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let calls = clients
        .iter()
        .map(|(_, it)| it.send(report.clone()).into_future());
    let best = join_all(calls).await.into_iter().min_by_key(Result::is_err);
    Ok(best.transpose().map(drop)?)
}
