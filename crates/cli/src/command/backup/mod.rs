//! `chancery backup`: encrypted backups of the registry, the settings and the audit log.

mod create;
mod key;
pub(super) mod progress;
mod verify;

use std::path::PathBuf;

use chancery_admin::Failure;
use chancery_backup::Keys;
use clap::{Args, Subcommand};

use crate::output::Output;

/// Backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Generate the key pair that encrypts backups; keep the private key off all nodes
    Key(key::KeyArgs),
    /// Write an encrypted backup to a file, standard output or an S3 bucket
    Create(create::CreateArgs),
    /// Check that a backup is complete and undamaged, and summarise its contents
    Verify(verify::VerifyArgs),
}

impl BackupCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Key(args) => key::run(args, output),
            Self::Create(args) => create::run(args, output).await,
            Self::Verify(args) => verify::run(args, output).await,
        }
    }
}

/// The key that opens a backup.
#[derive(Debug, Clone, Args)]
pub struct OpenArgs {
    /// File with the private key that decrypts the backup. Omit this option if you have already
    /// decrypted the backup with `age`
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl OpenArgs {
    pub fn keys(&self) -> Result<Option<Keys>, Failure> {
        Ok(self.key.as_deref().map(Keys::read).transpose()?)
    }
}
