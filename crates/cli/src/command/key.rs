//! `chancery key`: changes how existing private keys are stored.

use std::path::{Path, PathBuf};

use chancery_admin::Failure;
use chancery_files::managed::replace_private;
use chancery_keystore::{KeyStorage, StoredKey};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    key_storage::KeyStorageArgs,
    output::{Column, Output},
};

/// `chancery key …`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Encrypt private keys with a passphrase, or move them to a PKCS #11 token
    ///
    /// This works for the root CA keys (`root.key`, `workload-root.key`) and for a node's keys
    /// (`peer.key`, `server.key`, `issuing-ca.key`). Restart a node after changing its keys.
    ///
    /// Without --key-passphrase or --key-token, the keys are written back unencrypted. A key in a
    /// PKCS #11 token cannot be exported.
    Protect(ProtectArgs),
}

/// Arguments of `key protect`.
#[derive(Debug, Args)]
pub struct ProtectArgs {
    /// Private key files to change in place
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    key_storage: KeyStorageArgs,
}

#[derive(Serialize)]
struct ProtectedView {
    file: PathBuf,
    kept: String,
}

const COLUMNS: [Column; 2] = [("file", "/file"), ("key", "/kept")];

impl KeyCommand {
    pub fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Protect(args) => protect(args, output),
        }
    }
}

fn protect(args: &ProtectArgs, output: Output) -> Result<(), Failure> {
    // Read all keys first, so that an unreadable one leaves every file unchanged.
    let keys = args.files.iter().map(|file| readable(file));
    let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
    let key_storage = args.key_storage.storage()?;
    for (file, key) in args.files.iter().zip(keys) {
        // The role only labels a key in a hardware token.
        let role = file
            .file_stem()
            .and_then(|stem| stem.to_str())
            .unwrap_or("key");
        let kept = key_storage.role(role).keep(key)?;
        replace_private(file, kept.file.as_bytes())?;
        output.record(
            &ProtectedView {
                file: file.clone(),
                kept: match &key_storage {
                    KeyStorage::Plain => "in the file".to_owned(),
                    KeyStorage::Encrypted(_) => "in the file, with a passphrase".to_owned(),
                    KeyStorage::Token(_) | KeyStorage::ExistingInToken(_) => {
                        kept.file.trim().to_owned()
                    }
                },
            },
            &COLUMNS,
        )?;
    }
    if key_storage != KeyStorage::Plain {
        output.note(
            "\nThe disk and its backups may still contain the previous key files. If others can \
             read those copies, generate new keys.",
        );
    }
    Ok(())
}

fn readable(file: &Path) -> Result<chancery_files::PrivateKey, Failure> {
    match StoredKey::open(file)? {
        StoredKey::Readable(key) => Ok(key),
        StoredKey::InToken(key) => Err(Failure::usage(format_args!(
            "the key of `{}` is stored in a PKCS #11 token and cannot be exported: `{}`",
            file.display(),
            key.uri()
        ))),
    }
}
