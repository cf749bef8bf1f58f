//! `chancery disallow`: removes some of an agent's grants, rules or scopes.

use chancery_admin::{Failure, actions::disallow::Disallow};
use clap::Args;

use super::agent::change::show_update;
use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// Arguments of `disallow`.
#[derive(Debug, Args)]
pub struct DisallowArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    /// Grant to remove, as one argument and as for `chancery allow`
    ///
    /// Name only some of a grant's rules or scopes to remove just those. Name only an audience, such
    /// as `connection:github`, to remove all grants for it. Without options such as `until=`, grants
    /// match whatever their options are.
    ///
    /// This is not a deny rule: it cannot take one operation out of `ANY /` or out of a wildcard.
    #[arg(value_name = "GRANT", required = true)]
    grants: Vec<String>,
    /// Keep the agent's existing tokens valid
    #[arg(long)]
    keep_tokens: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &DisallowArgs, output: Output) -> Result<(), Failure> {
    let disallow = Disallow::new(&args.agent, &args.grants, args.keep_tokens)?;
    let (client, write) = (args.cluster.client()?, args.write.request()?);
    let updated = disallow.run(&client, &write, &output).await?;
    show_update(&write, updated, output).await
}
