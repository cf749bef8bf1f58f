//! The log of a node in JSON: a line names the request that it is about.

use std::fs;

use chancery_client::v1::{self, history_service_client::HistoryServiceClient};
use chancery_tests::{agent::Agent, cluster::Cluster, until::until};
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
    node.start_with(&["--log", filter, "--log-format", "json"]);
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
