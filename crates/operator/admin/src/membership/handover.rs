//! Warns when a removed node's logs exist only on its own disk.

use chancery_client::{Client, v1};

use crate::Notes;

/// Warns if the call log records a gap for the removed node, which means that its logs were not
/// handed over.
pub async fn warn_of_gap(client: &Client, node: u64, notes: Notes) {
    let request = v1::ListCallsRequest {
        page_size: 1,
        ..v1::ListCallsRequest::default()
    };
    let id = format!("removed-{node}");
    let what = match client.send(request).await {
        Ok(found) if found.gaps.iter().any(|gap| gap.id == id) => "did not hand over",
        Ok(_) => return,
        Err(_) => "may not have handed over",
    };
    notes.note_always(&format!(
        "node {node} {what} its logs: if you still have its disk, keep its `records` and `calls` \
         directories"
    ));
}
