//! `agent public-key`: uploads a registered public key, for OAuth clients that sign JWT assertions.

use std::path::PathBuf;

use chancery_admin::{Failure, key_file::public_key};
use chancery_client::v1;
use clap::Args;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

const KEPT: [Column; 2] = [
    ("state", "/reached"),
    ("consistency token", "/consistency_token"),
];

/// Arguments of `agent public-key`.
#[derive(Debug, Args)]
pub struct PublicKeyArgs {
    /// PEM file with the public key or certificate that the agent or service is registered with
    file: PathBuf,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn keep(args: &PublicKeyArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::KeepPublicKeyRequest {
        public_key: public_key(&args.file)?,
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let kept = write.send(client.send(request)).await?;
    output.record(&write.committed(kept.committed).await?, &KEPT)
}
