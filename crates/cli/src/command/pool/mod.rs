//! `chancery pool`: manages replica pools, whose replicas join and leave by themselves.

mod secret;
mod serve;

use std::time::Duration;

use chancery_admin::{
    Failure,
    membership::{health, status},
    time::{DurationArg, instant},
};
use chancery_client::v1;
use chancery_credential::PrincipalName;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::QueryArgs,
    write_args::WriteArgs,
};

/// Replica pools: read replicas that join and leave by themselves.
#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// Create a pool, and write its secret file
    ///
    /// Anyone who has that file and an address in the pool's network can run a node, and so can
    /// mint any token. The command needs the admin role and the root CA's private key. If it is
    /// interrupted, run it again.
    #[command(visible_alias = "add")]
    Create(secret::CreateArgs),
    /// Run a replica, which joins its pool now and leaves when it is stopped
    ///
    /// On SIGTERM the replica drains, hands over its issuance log, and deletes its files. After a
    /// crash it resumes, or joins again if the cluster has removed it.
    Serve(serve::ServeArgs),
    /// List the pools
    List(QueryArgs),
    /// Change a pool's size, networks or timeout
    #[command(visible_alias = "resize")]
    Update(UpdateArgs),
    /// Write a new secret file; the previous secret stays valid until it is retired
    ReplaceSecret(secret::ReplaceArgs),
    /// Retire the previous secret, once no replica uses it
    RetireSecret(secret::RetireArgs),
    /// Remove a pool; its replicas hand over their logs and stop
    Remove(RemoveArgs),
}

/// A pool's limits.
#[derive(Debug, Args)]
pub struct LimitArgs {
    /// Maximum number of replicas; all pools together can have 128. Lowering the maximum does not
    /// remove running replicas
    #[arg(long, value_name = "NUMBER")]
    max_size: Option<u32>,
    /// Network that contains the replicas' addresses, such as 10.0.8.0/24. Repeat for several. The
    /// list replaces the previous one, and replicas outside it leave
    #[arg(long = "network", value_name = "CIDR")]
    networks: Vec<String>,
    /// How long a replica may be silent before it is removed, 5s to 1h [default for a new pool: 5m]
    #[arg(long, value_name = "DURATION")]
    remove_after: Option<DurationArg>,
}

impl LimitArgs {
    /// Builds the request that sets these limits. With `create`, fails unless a maximum size and a
    /// network are given.
    pub fn request(
        &self,
        name: &PrincipalName,
        create: bool,
    ) -> Result<v1::PutPoolRequest, Failure> {
        if create && (self.max_size.is_none() || self.networks.is_empty()) {
            return Err(Failure::usage("a pool needs a maximum size and a network")
                .next("add --max-size NUMBER and --network CIDR"));
        }
        let seconds = self
            .remove_after
            .map(|it| it.whole_seconds("--remove-after"))
            .transpose()?;
        Ok(v1::PutPoolRequest {
            name: name.to_string(),
            create,
            max_size: self.max_size,
            networks: self.networks.clone(),
            remove_after_seconds: seconds.map(|it| it.try_into().unwrap_or(u32::MAX)),
            ..Default::default()
        })
    }
}

/// Arguments of `pool update`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").args(["max_size", "networks", "remove_after"]).required(true).multiple(true))]
pub struct UpdateArgs {
    /// Name of the pool
    name: PrincipalName,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `pool remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the pool
    name: PrincipalName,
    /// Also revoke every token that its replicas could have signed, including all ES256 tokens. Use
    /// this if an attacker may have the secret, or control a replica
    #[arg(long)]
    compromised: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct PoolView {
    name: String,
    replicas: u32,
    /// How many of them serve; unknown without a leader.
    serving: Option<usize>,
    max_size: u32,
    networks: Vec<String>,
    remove_after: String,
    previous_secret: bool,
    replicas_with_previous_secret: u32,
    certificate_expires: Option<String>,
}

const COLUMNS: [Column; 9] = [
    ("name", "/name"),
    ("replicas", "/replicas"),
    ("serving", "/serving"),
    ("max size", "/max_size"),
    ("networks", "/networks"),
    ("remove after", "/remove_after"),
    ("previous secret", "/previous_secret"),
    ("using it", "/replicas_with_previous_secret"),
    ("certificate expires", "/certificate_expires"),
];

impl From<v1::Pool> for PoolView {
    fn from(pool: v1::Pool) -> Self {
        let secrets = pool.secrets.iter();
        Self {
            replicas: secrets.clone().map(|it| it.replicas).sum(),
            serving: None,
            max_size: pool.max_size,
            remove_after: DurationArg(Duration::from_secs(pool.remove_after_seconds.into()))
                .to_string(),
            previous_secret: secrets.len() > 1,
            replicas_with_previous_secret: secrets
                .clone()
                .rev()
                .skip(1)
                .map(|it| it.replicas)
                .sum(),
            certificate_expires: secrets
                .map(|it| it.certificate_expires_at)
                .min()
                .and_then(instant),
            name: pool.name,
            networks: pool.networks,
        }
    }
}

impl PoolCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Create(args) => secret::create(args, output).await,
            Self::Serve(args) => serve::run(args).await,
            Self::List(args) => {
                let request = v1::ListPoolsRequest {
                    min_revision: args.read.min_revision(),
                };
                let client = args.cluster.client()?;
                let pools = client.send(request).await?.pools;
                let leader = health::at_leader(&client, status(&client).await?).await;
                let views = pools.into_iter().map(|pool| PoolView {
                    serving: health::serving_replicas(&leader, &pool.name),
                    ..pool.into()
                });
                output.list(&Vec::from_iter(views), &COLUMNS)
            }
            Self::Update(args) => {
                put(
                    args.limits.request(&args.name, false)?,
                    &args.write,
                    &args.cluster,
                    output,
                )
                .await
            }
            Self::ReplaceSecret(args) => secret::replace(args, output).await,
            Self::RetireSecret(args) => secret::retire(args, output).await,
            Self::Remove(args) => remove(args, output).await,
        }
    }
}

async fn put(
    request: v1::PutPoolRequest,
    write: &WriteArgs,
    cluster: &ClusterArgs,
    output: Output,
) -> Result<(), Failure> {
    let (write, name) = (write.request()?, format!("pool {}", request.name));
    let put = write.send(cluster.client()?.send(request)).await?;
    output.committed(&name, write.committed(put.committed).await?)
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let is_bounded = args.write.is_bounded() || args.cluster.is_bounded();
    let write = args.write.stop(args.compromised && !is_bounded, output)?;
    let client = args.cluster.client()?;
    let request = v1::RemovePoolRequest {
        name: args.name.to_string(),
        compromised: args.compromised,
        ..Default::default()
    };
    let removed = write.send(client.send(request)).await?;
    output.committed(
        &format!("pool {}", args.name),
        write.committed(removed.committed).await?,
    )?;
    if args.compromised {
        super::epoch::note_revoked_shared_key(&client, output, |_| true).await;
    }
    Ok(())
}
