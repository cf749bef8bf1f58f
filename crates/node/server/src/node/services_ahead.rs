//! Saves to a file the revisions from which the revocation feed refuses to resume, so that they
//! stay refused after a restart.

use std::path::Path;

use chancery_credential::ClusterId;
use chancery_files::{durable::if_present, managed::replace_public};
use chancery_server_replica::feed::ahead::ServicesAhead;
use tracing::error;

/// The name of the file that lists the refused revisions. It is in the data directory, so `chancery
/// recover` discards it when it replaces that directory.
const FILE: &str = "SERVICES_AHEAD";

/// Loads the refused revisions from the file into `ahead`, and rewrites the file after each change.
/// I/O errors are only logged. Otherwise a bad file, or a service whose request triggers a write,
/// could stop the node.
pub(super) fn persist(ahead: &ServicesAhead, data: &Path, cluster_id: ClusterId) {
    let path = data.join(FILE);
    let saved = if_present(std::fs::read(&path)).unwrap_or_else(|error| {
        error!(%error, path = %path.display(), "cannot read which services were ahead of this node");
        None
    });
    let saved = saved.unwrap_or_default();
    // Like any damaged line, one that is not text is skipped.
    let lines = saved.split_inclusive(|byte| *byte == b'\n');
    let saved: String = lines.flat_map(str::from_utf8).collect();
    let save = move |text: &str| {
        if let Err(error) = replace_public(&path, text.as_bytes()) {
            error!(%error, "a restart will forget which services are ahead of this node");
        }
    };
    ahead.persist(&saved, cluster_id, Box::new(save));
}
