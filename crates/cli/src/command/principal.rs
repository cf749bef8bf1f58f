//! The parts that `chancery operator` and `chancery service` have in common.

use chancery_admin::{Failure, pages, stop};
use chancery_client::{
    Client,
    v1::{self, principal::Kind, remove_principal_request::Principal as Removed},
};
use clap::Args;

use crate::{cluster_args::ClusterArgs, output::Output, read::ListArgs, write_args::StopWriteArgs};

/// Arguments of `operator remove` and `service remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the operator or service
    pub name: String,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Reads all operators and services, page by page.
pub async fn principals(args: &ListArgs) -> Result<Vec<v1::Principal>, Failure> {
    all(&args.cluster.client()?, args.read.min_revision()).await
}

async fn all(client: &Client, min_revision: String) -> Result<Vec<v1::Principal>, Failure> {
    let request = v1::ListPrincipalsRequest {
        min_revision,
        ..Default::default()
    };
    Ok(pages::all(client, request).await?)
}

/// Removes an operator or a service.
pub async fn remove(
    args: &RemoveArgs,
    removed: Removed,
    leave_no_responder: bool,
    output: Output,
) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let begin = || args.write.stop(&args.cluster, output);
    let request = v1::RemovePrincipalRequest {
        principal: Some(removed.clone()),
        leave_no_responder,
        ..Default::default()
    };
    let is_removed = |principal: &v1::Principal| match (&principal.kind, &removed) {
        (Some(Kind::Operator(operator)), Removed::Operator(name)) => operator.name == *name,
        (Some(Kind::Service(service)), Removed::Service(name)) => service.name == *name,
        _ => false,
    };
    let is_gone =
        async || Ok::<_, Failure>(!all(&client, String::new()).await?.iter().any(is_removed));
    let (committed, _) = stop::remove(&client, begin, request, is_gone).await?;
    output.committed(&args.name, committed)
}
