//! The logs of nodes and gateways: what a line says, and that no reader can stall the writer.

use std::{
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_client::v1::{self, history_service_client::HistoryServiceClient};
use chancery_tests::{agent::Agent, cluster::Cluster, gateway::Deployment, until::until};
use serde_json::Value;

const REQUEST_ID: &str = "a-request-of-ours";
/// The example of W3C Trace Context, section 3.2.
const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_line_in_json_names_its_request_and_trace() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "traced").await;
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), Some(0));
    let before = fs::read_to_string(node.log()).unwrap().len();
    let filter = "info,openraft=error,chancery_server=debug";
    node.spawn_with(&["--log", filter, "--log-format", "json"]);
    let path = node.log();
    cluster.serving(0).await;

    // Agents are not permitted to read the audit log.
    let channel = agent.at(&cluster, &[0]).channel().unwrap();
    let mut request = tonic::Request::new(v1::ListHistoryRequest::default());
    let traceparent = format!("00-{TRACE_ID}-b7ad6b7169203331-01");
    let headers = request.metadata_mut();
    headers.insert("traceparent", traceparent.parse().unwrap());
    headers.insert("x-request-id", REQUEST_ID.parse().unwrap());
    let refused = HistoryServiceClient::new(channel).list(request).await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);

    let refusal = until("the refusal was in the log", || async {
        let log = fs::read_to_string(&path).unwrap();
        let whole = log[before..]
            .rsplit_once('\n')
            .map_or("", |(whole, _)| whole);
        let lines = whole.lines().map(|line| {
            serde_json::from_str::<Value>(line).unwrap_or_else(|_| panic!("no JSON: {line}"))
        });
        lines
            .into_iter()
            .find(|line| line["span"]["id"] == REQUEST_ID)
    })
    .await;
    assert_eq!(refusal["span"]["trace"], TRACE_ID);
    assert_eq!(
        refusal["span"]["method"],
        "/chancery.v1.HistoryService/List"
    );
    assert!(refusal["span"]["remote"].is_string());
    assert!(refusal["timestamp"].is_string() && refusal["level"].is_string());
}

/// Replaces a log file with a full pipe. Nothing reads the pipe while the returned end is open.
fn stall(log: &Path) -> fs::File {
    fs::remove_file(log).unwrap();
    assert!(Command::new("mkfifo").arg(log).status().unwrap().success());
    let mut options = fs::File::options();
    options.read(true).write(true);
    let non_blocking = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let mut pipe = options.custom_flags(non_blocking).open(log).unwrap();
    while pipe.write(b"\n").is_ok() {}
    pipe
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_and_a_gateway_start_serve_and_stop_while_nobody_reads_their_logs() {
    let mut d = Deployment::start(&[]).await;
    assert_eq!(d.gateways[0].stop().await, Some(0));
    assert_eq!(d.cluster.nodes[0].stop(), Some(0));
    let logs = [d.cluster.nodes[0].log(), d.gateways[0].log_file()];
    let pipes = logs.each_ref().map(|log| stall(log));
    let (_remove_pipes, flags) = (RemoveFiles(logs), d.flags());

    d.cluster.nodes[0].spawn_with(&["--log", "debug"]);
    d.cluster.serving(0).await;
    d.gateways[0]
        .start(&[flags, vec!["--log=debug".to_owned()]].concat())
        .await;
    let agent = d.agent("talker", &["connection:api GET /"]).await;
    d.succeed(&["budget", "set", "talker", "api", "10", "calls/day"]);
    d.caller(0, &agent, "api")
        .await
        .get("/probe")
        .await
        .assert_ok();
    assert_eq!(d.gateways[0].stop().await, Some(0));

    // Once the reader has gone, every line is dropped.
    drop(pipes);
    let admin = d.cluster.nodes[0].admin();
    until("dropped lines were counted", || async {
        let (_, metrics) = chancery_tests::http::get(&admin, "/metrics")?;
        let (_, count) = metrics.split_once("\nchancery_log_lines_dropped_total ")?;
        (!count.starts_with('0')).then_some(())
    })
    .await;
    assert_eq!(d.cluster.nodes[0].stop(), Some(0));
}

/// After a failure, the harness reads the logs, which would block for a pipe.
struct RemoveFiles([PathBuf; 2]);

impl Drop for RemoveFiles {
    fn drop(&mut self) {
        for file in &self.0 {
            let _ = fs::remove_file(file);
        }
    }
}
