//! `connection provider-operations`.

use chancery_admin::{
    Failure,
    actions::connection::await_setting,
    connection::{Registry, check_provider_policy, delivery},
};
use chancery_client::v1;
use clap::Args;
use serde_json::json;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `connection provider-operations`.
#[derive(Debug, Args)]
pub struct ProviderPolicyArgs {
    /// Name of the connection
    name: String,
    /// Refuse a provider operation that no grant allows, instead of only recording it
    ///
    /// Turning this on ends the connection's open requests.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    require_grants: Option<bool>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const COLUMNS: [Column; 2] = [("name", "/name"), ("require grants", "/require_grants")];

pub async fn run(args: &ProviderPolicyArgs, output: Output) -> Result<(), Failure> {
    let (client, name) = (args.cluster.client()?, &args.name);
    let registry = Registry::read(&client, String::new()).await?;
    let spec = registry.spec(name)?;
    let Some(requires_grants) = args.require_grants else {
        let view =
            json!({ "name": name, "require_grants": registry.requires_provider_grants(name) });
        return output.record(&view, &COLUMNS);
    };
    if requires_grants {
        check_provider_policy(spec)?;
    }
    let write = args.write.request()?;
    let request = v1::PutProviderPolicyRequest {
        connection: name.clone(),
        requires_grants: Some(requires_grants),
        ..Default::default()
    };
    let committed = write.send(client.send(request)).await?.committed;
    let committed = write.committed(committed).await?;
    let (committed, gateways) = await_setting(&client, name, committed).await?;
    output.committed(name, committed)?;
    delivery::report(&gateways, output.notes())
}
