//! The commands that run in a node's pod: its two init containers, and its preStop hook.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admission::{
    ADMISSION_FILE, NodeRequest, create_private_directory, data_directory, read, replace_public,
};
use clap::Args;
use tokio::time::{sleep, timeout};

use super::{
    POLL, Problems,
    api::Api,
    arguments,
    bundles::{self, Bundles},
    object_name, one_line, option,
    stateful_set::{self, PodName, Report},
};
use crate::{
    command::{
        join,
        node::request::{self, REQUEST_FILE},
    },
    failure::Failure,
    output::Output,
};

/// The time for clients to learn that a pod is terminating.
const ENDPOINT_DELAY: Duration = Duration::from_secs(5);
/// The time for `admit` to begin the removal of a surplus pod's node.
const REMOVAL_DELAY: Duration = Duration::from_secs(40);
/// The node's readiness, at the `admin_listen` of the chart.
const READY_URL: &str = "http://127.0.0.1:7413/readyz";
/// The start of the names of the directories that keep removed nodes' files.
const ARCHIVE: &str = "removed-";

/// The options that identify a pod.
#[derive(Debug, Args)]
pub struct PodArgs {
    /// Name of this pod
    #[arg(long, env = "CHANCERY_POD", value_name = "NAME", value_parser = PodName::of)]
    pod: PodName,
    /// Kubernetes namespace of this pod
    #[arg(long, env = "CHANCERY_POD_NAMESPACE", value_name = "NAME", value_parser = object_name)]
    namespace: String,
}

/// Arguments of `kubernetes request`.
#[derive(Debug, Args)]
pub struct RequestArgs {
    #[command(flatten)]
    pod: PodArgs,
    /// The node's directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/chancery")]
    dir: PathBuf,
    /// Directory in which the ConfigMap `chancery-join` is mounted
    #[arg(long, value_name = "DIR", default_value = "/etc/chancery-join")]
    bundles: PathBuf,
    /// The container's termination message, which the kubelet copies to the pod's status
    #[arg(long, value_name = "FILE", default_value = "/dev/termination-log")]
    out: PathBuf,
}

/// Arguments of `kubernetes join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    #[command(flatten)]
    pod: PodArgs,
    /// The node's directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/chancery")]
    dir: PathBuf,
}

/// Does not call the Kubernetes API, so that a node can restart while the API server is down.
pub fn request(args: &RequestArgs, output: Output) -> Result<(), Failure> {
    let (pod, namespace) = (args.pod.pod, &args.pod.namespace);
    let request_file = args.dir.join(REQUEST_FILE);
    if let Ok(removed) = read(&args.bundles.join(bundles::removed_entry(pod)))
        && peer_key(&args.dir).is_ok_and(|key| key == removed)
    {
        let archive = args.dir.join(format!("{ARCHIVE}{removed}"));
        move_node_files(&args.dir, &archive)?;
        output.note(&format!(
            "moved a removed node's files to `{}`",
            archive.display()
        ));
    }
    if !request_file.exists() {
        request::make(&arguments([
            option("dir", &args.dir),
            option("name", pod.to_string()),
            option("api", pod.api_address(namespace)),
            option("peer", pod.peer_address(namespace)),
        ])?)?;
    }
    let report = Report {
        // A node that has joined starts without it.
        request: read(&request_file).unwrap_or_default(),
        has_data: data_directory(&args.dir).exists() || args.dir.join(ADMISSION_FILE).exists(),
    };
    let report = serde_json::to_vec(&report).map_err(Failure::local)?;
    fs::write(&args.out, report)
        .map_err(|error| Failure::local(format_args!("`{}`: {error}", args.out.display())))
}

/// Keeps a removed node's files, because they include its issuance log. The join request moves
/// last, so that an interrupted move is resumed.
fn move_node_files(directory: &Path, archive: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::local(format_args!("`{}`: {error}", directory.display()));
    create_private_directory(archive)?;
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        names.push(entry.map_err(failed)?.file_name());
    }
    names.retain(|name| name != "lost+found" && !name.to_string_lossy().starts_with(ARCHIVE));
    names.sort_by_key(|name| name == REQUEST_FILE);
    for name in names {
        chancery_admission::rename_durably(&directory.join(&name), &archive.join(&name))
            .map_err(failed)?;
    }
    Ok(())
}

fn peer_key(directory: &Path) -> Result<String, Failure> {
    let request = NodeRequest::read(&directory.join(REQUEST_FILE))?;
    Ok(request.peer_key().thumbprint().to_string())
}

pub async fn join(args: &JoinArgs, output: Output) -> Result<(), Failure> {
    let (pod, key) = (args.pod.pod, peer_key(&args.dir));
    let has_joined = || args.dir.join(ADMISSION_FILE).exists();
    if has_joined() {
        return Ok(());
    }
    let (key, api) = (key?, Api::connect(&args.pod.namespace).await?);
    let mut problems = Problems::new(output);
    // An operator may also install a bundle, with `kubectl exec` and `chancery join`.
    while !has_joined() {
        match Bundles::read(&api)
            .await
            .map(|it| it.bundle_for(pod, &key).cloned())
        {
            Ok(Some(bundle)) => return install(&args.dir, &bundle, output),
            Ok(None) => problems.set(vec![format!(
                "waiting for `chancery kubernetes admit`, with the peer key {key}"
            )]),
            Err(failure) => problems.set(vec![one_line(&failure)]),
        }
        sleep(POLL).await;
    }
    Ok(())
}

fn install(directory: &Path, bundle: &str, output: Output) -> Result<(), Failure> {
    let path = directory.join("offered.json");
    replace_public(&path, bundle.as_bytes())?;
    let joined = join::install(directory, &path, SystemTime::now());
    fs::remove_file(&path).map_err(Failure::local)?;
    output.note(&format!("joined as node {}", joined?.0.node.0));
    Ok(())
}

/// A node exits when it is removed, which ends this hook too.
pub async fn leave(args: &PodArgs) -> Result<(), Failure> {
    let is_surplus = async {
        let api = Api::connect(&args.namespace).await?;
        let replicas = stateful_set::replicas(&api).await?;
        Ok::<_, Failure>(replicas > 0 && args.pod.0 >= replicas)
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
    Ok(request
        .send()
        .await?
        .text()
        .await?
        .contains("being removed"))
}
