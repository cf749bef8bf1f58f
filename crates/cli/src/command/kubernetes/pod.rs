//! The commands that run in a node's pod: its two init containers, and its preStop hook.

use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admin::Failure;
use chancery_kubernetes::{pod, stateful_set::PodName};
use chancery_provision::node::{install, make};
use clap::Args;

use super::{arguments, object_name, option};
use crate::{command::node::request, output::Output};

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

pub fn request(args: &RequestArgs, output: Output) -> Result<(), Failure> {
    let (pod, namespace) = (args.pod.pod, &args.pod.namespace);
    let create = || {
        let request: request::RequestArgs = arguments([
            option("dir", &args.dir),
            option("name", pod.to_string()),
            option("api", pod.api_address(namespace)),
            option("peer", pod.peer_address(namespace)),
        ])?;
        make(&request.options())?;
        Ok(())
    };
    pod::request(
        pod,
        &args.dir,
        &args.bundles,
        &args.out,
        create,
        output.notes(),
    )
}

pub async fn join(args: &JoinArgs, output: Output) -> Result<(), Failure> {
    let install = |bundle: &Path| Ok(install(&args.dir, bundle, SystemTime::now())?.0);
    pod::join(
        args.pod.pod,
        &args.pod.namespace,
        &args.dir,
        install,
        output.notes(),
    )
    .await
}

pub async fn leave(args: &PodArgs) -> Result<(), Failure> {
    pod::leave(args.pod, &args.namespace).await
}
