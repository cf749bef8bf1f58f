//! The commands that run in a node's pod: its two init containers, and its preStop hook.

use std::{fs, path::Path, time::Duration};

use chancery_admin::{Failure, Notes, key_file::REQUEST_FILE};
use chancery_admission::{JOIN_BUNDLE_FILE, JoinBundle, NodeRequest, data_directory};
use chancery_client::headers::LEAVING;
use chancery_files::managed::{create_private_directory, read, replace_public};
use tokio::time::{sleep, timeout};

use crate::{
    POLL, Problems,
    api_server::Api,
    bundles::{self, Bundles},
    stateful_set::{self, PodName, Report},
};

/// How long the `preStop` hook waits for clients to learn that the pod is terminating.
const ENDPOINT_DELAY: Duration = Duration::from_secs(5);
/// The time for `admit` to begin the removal of a surplus pod's node.
const REMOVAL_DELAY: Duration = Duration::from_secs(40);
/// The URL of the node's readiness endpoint, at the admin address that the Helm chart configures.
const READY_URL: &str = "http://127.0.0.1:7413/readyz";
/// The start of the names of the directories that keep removed nodes' files.
const ARCHIVE: &str = "removed-";

/// Writes the join request of the node in `dir` to the termination message `out`. `mounted` is the
/// directory of the ConfigMap, and `create_request` creates the keys and request of a new node.
///
/// Does not call the Kubernetes API, so that a node can restart while the API server is down.
pub fn request(
    pod: PodName,
    dir: &Path,
    mounted: &Path,
    out: &Path,
    create_request: impl FnOnce() -> Result<(), Failure>,
    notes: Notes,
) -> Result<(), Failure> {
    let request_file = dir.join(REQUEST_FILE);
    if let Ok(removed) = read(&mounted.join(bundles::removed_entry(pod)))
        && peer_key(dir).is_ok_and(|key| key == removed)
    {
        let archive = dir.join(format!("{ARCHIVE}{removed}"));
        move_node_files(dir, &archive)?;
        notes.note(&format!(
            "moved a removed node's files to `{}`",
            archive.display()
        ));
    }
    if !request_file.exists() {
        create_request()?;
    }
    let report = Report {
        // A node that has already joined can start without its join request file.
        request: read(&request_file).unwrap_or_default(),
        has_data: data_directory(dir).exists() || dir.join(JOIN_BUNDLE_FILE).exists(),
    };
    let report = serde_json::to_vec(&report).map_err(Failure::local)?;
    fs::write(out, report).map_err(|error| Failure::of_file(out, error))
}

/// Moves a removed node's files into `archive`, to preserve its issuance log. The join request
/// moves last, so that an interrupted move is resumed.
fn move_node_files(directory: &Path, archive: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::of_file(directory, error);
    create_private_directory(archive)?;
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        names.push(entry.map_err(failed)?.file_name());
    }
    names.retain(|name| {
        name != "lost+found" && !name.as_encoded_bytes().starts_with(ARCHIVE.as_bytes())
    });
    names.sort_by_key(|name| name == REQUEST_FILE);
    for name in names {
        chancery_files::durable::rename(&directory.join(&name), &archive.join(&name))
            .map_err(failed)?;
    }
    Ok(())
}

fn peer_key(directory: &Path) -> Result<String, Failure> {
    let request = NodeRequest::read(&directory.join(REQUEST_FILE))?;
    Ok(request.peer_key().thumbprint().to_string())
}

/// Waits until a join bundle is offered to the node in `dir`, and passes its file to `install`.
pub async fn join(
    pod: PodName,
    namespace: &str,
    dir: &Path,
    install: impl FnOnce(&Path) -> Result<JoinBundle, Failure>,
    notes: Notes,
) -> Result<(), Failure> {
    let key = peer_key(dir);
    let has_joined = || dir.join(JOIN_BUNDLE_FILE).exists();
    if has_joined() {
        return Ok(());
    }
    let (key, api) = (key?, Api::connect(namespace).await?);
    let mut problems = Problems::new(notes);
    // An operator may also install a bundle, with `kubectl exec` and `chancery join`.
    while !has_joined() {
        match Bundles::read(&api)
            .await
            .map(|it| it.bundle_for(pod, &key).cloned())
        {
            Ok(Some(bundle)) => {
                let path = dir.join("offered.json");
                replace_public(&path, bundle.as_bytes())?;
                let joined = install(&path);
                fs::remove_file(&path).map_err(Failure::local)?;
                notes.note(&format!("joined as node {}", joined?.node.0));
                return Ok(());
            }
            Ok(None) => problems.set(vec![format!(
                "waiting for `chancery kubernetes admit`, with the peer key {key}"
            )]),
            Err(failure) => problems.set(vec![failure.to_line()]),
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// The preStop hook: delays termination so that the controller can remove a surplus node. The node
/// exits once it is removed, which also ends the hook.
pub async fn leave(pod: PodName, namespace: &str) -> Result<(), Failure> {
    let is_surplus = async {
        let api = Api::connect(namespace).await?;
        let replicas = stateful_set::replicas(&api).await?;
        Ok::<_, Failure>(replicas > 0 && pod.0 >= replicas)
    };
    let (is_surplus, ()) = tokio::join!(timeout(ENDPOINT_DELAY, is_surplus), sleep(ENDPOINT_DELAY));
    if matches!(is_surplus, Ok(Ok(true))) {
        sleep(REMOVAL_DELAY).await;
        // Large logs take longer to hand over. The termination grace period limits this wait.
        while is_being_removed()
            .await
            .unwrap_or_else(|it| it.is_timeout())
        {
            sleep(POLL).await;
        }
    }
    Ok(())
}

async fn is_being_removed() -> reqwest::Result<bool> {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let request = client.timeout(ENDPOINT_DELAY).build()?.get(READY_URL);
    Ok(request.send().await?.headers().contains_key(LEAVING))
}
