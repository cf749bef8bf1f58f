//! `gateway add`, `gateway list` and `gateway remove`.

use std::path::PathBuf;

use chancery_admin::{
    Failure,
    connection::{
        Registry, check_address,
        delivery::{self, Probe, State},
    },
    key_file::public_key,
    stop,
};
use chancery_client::v1;
use chancery_credential::KeyThumbprint;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ListArgs,
    verb::Verb,
    write_args::{StopWriteArgs, WriteArgs},
};

/// Arguments of `gateway add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the gateway. Several processes may share one name and key
    name: String,
    /// PEM file with the gateway's public key: `identity.pub` in its directory. Repeat for up to 8
    /// keys
    #[arg(
        long = "public-key",
        visible_alias = "key",
        value_name = "FILE",
        required = true
    )]
    public_keys: Vec<PathBuf>,
    /// Address at which agents reach the gateway; repeat for up to 8
    #[arg(long = "address", value_name = "HOST:PORT", required = true)]
    addresses: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `gateway remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the gateway
    name: String,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A row of `gateway list`: a gateway's state at one of its addresses.
#[derive(Serialize)]
struct GatewayView<'a> {
    name: &'a str,
    address: &'a str,
    key_thumbprints: &'a [String],
    state: State,
    sealing_key_ids: &'a [String],
    error: Option<&'a String>,
}

const COLUMNS: [Column; 4] = [
    ("name", "/name"),
    ("address", "/address"),
    ("state", "/state"),
    ("sealing keys", "/sealing_key_ids"),
];

impl<'a> GatewayView<'a> {
    fn of(probe: &'a Probe<'_>, revisions: &[u64]) -> Self {
        Self {
            name: &probe.gateway.name,
            address: probe.address,
            key_thumbprints: &probe.gateway.key_thumbprints,
            state: probe.state(revisions),
            sealing_key_ids: probe.status.as_ref().map_or(&[], |it| &it.key_ids),
            error: probe.status.as_ref().err(),
        }
    }
}

pub async fn add(args: &AddArgs, output: Output) -> Result<(), Failure> {
    for address in &args.addresses {
        check_address(address).map_err(Failure::usage)?;
    }
    let write = args.write.request()?;
    let public_keys = args.public_keys.iter().map(|file| public_key(file));
    let request = v1::PutGatewayRequest {
        name: args.name.clone(),
        public_keys: public_keys.collect::<Result<_, _>>()?,
        addresses: args.addresses.clone(),
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let gateways = Registry::read(&client, String::new()).await?.gateways;
    if Verb::typed("gateway") == Some(Verb::Update) {
        let exists = gateways.iter().any(|known| known.name == args.name);
        Verb::Update.check("gateway", &args.name, exists, &args.write)?;
    }
    // Warn before sending, so that the warning also appears if the change has to wait for approval.
    if let Some(known) = gateways.iter().find(|it| it.name == args.name) {
        let keys = request.public_keys.iter();
        let keys: Vec<_> = keys
            .map(|it| KeyThumbprint::of_spki(it).to_string())
            .collect();
        for (kind, previous, new) in [
            ("key", &known.key_thumbprints, &keys),
            ("address", &known.addresses, &args.addresses),
        ] {
            for dropped in previous.iter().filter(|it| !new.contains(it)) {
                output.note_always(&format!(
                    "gateway {} exists; replacing it removes its {kind} {dropped}",
                    args.name
                ));
            }
        }
    }
    let added = write.send(client.send(request)).await?;
    let committed = write.committed(added.committed).await?;
    output.committed(&args.name, committed)?;
    output
        .note("\nnext: on the gateway's machine, run `chancery gateway run DIR --listen IP:PORT`");
    Ok(())
}

pub async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let registry = Registry::read(&args.cluster.client()?, args.read.min_revision()).await?;
    let probes = delivery::probe(&registry.gateways).await;
    let connections = registry.connections.iter();
    let revisions: Vec<_> = connections.map(|it| it.changed_revision).collect();
    let views = probes.iter().map(|it| GatewayView::of(it, &revisions));
    let views: Vec<_> = views.collect();
    args.selection.print(output, &views, &COLUMNS)?;
    for view in &views {
        if let Some(error) = view.error {
            output.note(&format!("{}: {error}", view.address));
        }
    }
    Ok(())
}

pub async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let begin = || args.write.stop(&args.cluster, output);
    let request = v1::RemoveGatewayRequest {
        name: args.name.clone(),
        ..Default::default()
    };
    let is_gone = async || {
        let gateways = Registry::read(&client, String::new()).await?.gateways;
        Ok::<_, Failure>(gateways.iter().all(|it| it.name != args.name))
    };
    let (committed, _) = stop::remove(&client, begin, request, is_gone).await?;
    output.committed(&args.name, committed)?;
    output.note(
        "\nnext: if the gateway's keys may have been stolen, install new gateways with a new \
         sealing key, and replace every connection's secret at its provider",
    );
    Ok(())
}
