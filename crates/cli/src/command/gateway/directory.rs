//! A gateway's directory: a profile with sealing keys. `gateway init`, `gateway keys` and `gateway
//! new-key`.

use std::path::PathBuf;

use chancery_admin::{
    Failure,
    connection::sealing_key,
    profile::{IDENTITY_FILE, public_key_beside},
    shell::shell_word,
};
use chancery_connection::SealingKey;
use chancery_provision::gateway::{KEYS_DIRECTORY, create, read_keys, write_key};
use clap::Args;
use serde_json::json;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// An existing gateway directory.
#[derive(Debug, Args)]
pub struct DirectoryArgs {
    /// The gateway's directory, created by `chancery gateway init`
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Directory with the private sealing keys [default: DIR/sealing-keys]
    #[arg(long, value_name = "KEYS")]
    sealing_keys: Option<PathBuf>,
}

impl DirectoryArgs {
    pub fn keys_directory(&self) -> PathBuf {
        let default = || self.dir.join(KEYS_DIRECTORY);
        self.sealing_keys.clone().unwrap_or_else(default)
    }

    pub fn read_keys(&self) -> Result<Vec<SealingKey>, Failure> {
        read_keys(&self.keys_directory())
    }
}

/// Arguments of `gateway init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// New directory for the gateway's keys and configuration
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Copy the sealing keys from this gateway directory, instead of generating one. All gateways of
    /// a cluster need the same sealing keys
    #[arg(long, value_name = "OTHER")]
    sealing_key_from: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const INIT_COLUMNS: [Column; 3] = [
    ("public key", "/public_key"),
    ("key thumbprint", "/key_thumbprint"),
    ("sealing key", "/sealing_key"),
];

const KEY_COLUMNS: [Column; 2] = [("id", "/id"), ("sealing key", "/sealing_key")];

const NEW_KEY_COLUMNS: [Column; 3] = [
    ("id", "/id"),
    ("sealing key", "/sealing_key"),
    ("private key", "/file"),
];

pub fn init(args: &InitArgs, output: Output) -> Result<(), Failure> {
    let (identity, key) = create(&args.dir, &args.cluster, args.sealing_key_from.as_deref())?;
    let public_key = public_key_beside(&args.dir.join(IDENTITY_FILE));
    let view = json!({
        "directory": args.dir.display().to_string(),
        "public_key": public_key.display().to_string(),
        "key_thumbprint": identity.key_thumbprint().to_string(),
        "sealing_key": key.to_string(),
        "sealing_key_id": key.id(),
    });
    output.record(&view, &INIT_COLUMNS)?;
    output.note(&format!(
        "\nnext: an admin registers the gateway, and gives the sealing key to `chancery connection \
         add --sealing-key`:\n  chancery gateway add NAME --public-key {} --address HOST:7443\n\
         Keep a copy of {}: without it, every secret must be entered again.",
        shell_word(&public_key),
        shell_word(&args.dir.join(KEYS_DIRECTORY)),
    ));
    Ok(())
}

pub fn keys(args: &DirectoryArgs, output: Output) -> Result<(), Failure> {
    let keys = args.read_keys()?;
    let public = keys.iter().map(SealingKey::public);
    let views = public.map(|key| json!({ "id": key.id(), "sealing_key": key.to_string() }));
    output.list(&views.collect::<Vec<_>>(), &KEY_COLUMNS)?;
    if keys.len() > 1
        && let Ok(newest) = sealing_key::from_file(&args.dir.join(sealing_key::FILE))
        && keys.iter().any(|key| *key.public() == newest)
    {
        output.note(&format!(
            "\nthe newest key is {}, unless one was copied here later. `chancery connection list` \
             shows the keys in use",
            newest.id()
        ));
    }
    Ok(())
}

pub fn new_key(args: &DirectoryArgs, output: Output) -> Result<(), Failure> {
    let key = SealingKey::generate().map_err(Failure::local)?;
    let (file, public) = (write_key(&args.keys_directory(), &key)?, key.public());
    sealing_key::write(&args.dir, public)?;
    let view = json!({
        "id": public.id(),
        "sealing_key": public.to_string(),
        "file": file.display().to_string(),
    });
    output.record(&view, &NEW_KEY_COLUMNS)?;
    output.note(&format!(
        "\nnext: copy the private key to every other gateway, which needs no restart. Then, as an \
         admin:\n  chancery gateway reseal {} --to {public}",
        shell_word(&args.dir)
    ));
    Ok(())
}
