//! The options that supply a connection's secret, and the sealing key with which to encrypt it.

use std::{convert::Infallible, path::PathBuf};

use chancery_admin::{
    ClusterAccess, Failure,
    actions::connection::Change,
    connection::{definition::has_secret, sealing_key, secret::SecretInput},
};
use chancery_client::v1;
use chancery_connection::{PublicSealingKey, account::has_account};
use chancery_signin::account::SignIn;
use clap::Args;

use crate::{output::Output, write_args::WriteArgs};

/// A secret, and the key to seal it to.
#[derive(Debug, Args)]
pub(super) struct SealingArgs {
    #[command(flatten)]
    pub(super) secret: SecretArgs,
    #[command(flatten)]
    pub(super) key: SealingKeyArgs,
}

impl SealingArgs {
    pub(super) async fn begin<'a>(
        &self,
        write: &WriteArgs,
        cluster: &'a ClusterAccess,
        output: Output,
    ) -> Result<Change<'a>, Failure> {
        let mut change = Change::begin(cluster, write.options(), output.notes()).await?;
        change.is_key_given = self.key.sealing_key.is_some();
        Ok(change)
    }

    /// The key to seal to, or `None` if the connection has neither a secret nor an account.
    pub(super) fn key_for(
        &self,
        spec: &v1::ConnectionSpec,
        cluster: &ClusterAccess,
    ) -> Result<Option<PublicSealingKey>, Failure> {
        match has_secret(spec) || has_account(spec) {
            true => sealing_key::choose(self.key.sealing_key.as_deref(), cluster).map(Some),
            false => self.secret.input().refuse_file().map(|()| None),
        }
    }
}

/// The option that names the sealing key.
#[derive(Debug, Args)]
pub struct SealingKeyArgs {
    /// The gateways' public sealing key, or a file that contains it. `chancery gateway init` and
    /// `chancery gateway keys` print it. Your profile remembers it [default: the key in the profile]
    #[arg(long, value_name = "KEY|FILE")]
    pub(super) sealing_key: Option<String>,
}

/// Where a secret comes from.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// File that contains only the secret, or `-` for standard input. White space around the secret
    /// is ignored [default: a hidden prompt on a terminal, otherwise standard input]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Surplus arguments, without their text, which the parser's own error would print
    #[arg(hide = true, value_parser = |_: &str| Ok::<_, Infallible>(true))]
    surplus: Vec<bool>,
}

impl SecretArgs {
    /// Refuses a secret on the command line without printing it.
    pub fn refuse_arguments(&self) -> Result<(), Failure> {
        if self.surplus.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(
            "unexpected argument after the connection's name; it is not shown, because it may be \
             a secret",
        )
        .next("give the secret with --secret-file FILE, or on standard input"))
    }

    pub fn input(&self) -> SecretInput {
        SecretInput {
            file: self.secret_file.clone(),
            text: None,
        }
    }
}

/// How this machine reaches the authorization server and the browser.
#[derive(Debug, Args)]
pub struct BrowserArgs {
    /// Sign in with a browser on another machine, for example over SSH, and paste the address that
    /// it is redirected to
    #[arg(long)]
    paste: bool,
    #[command(flatten)]
    pub trust: ProviderRootsArgs,
}

/// The certificates that this machine trusts for a sign-in.
#[derive(Debug, Args)]
pub struct ProviderRootsArgs {
    /// For a sign-in, the root certificates (PEM) of the MCP server and the authorization server
    /// [default: the system's]
    #[arg(long, value_name = "FILE")]
    pub roots: Option<PathBuf>,
}

impl BrowserArgs {
    /// Fails if an option is given. Call it when there is no sign-in.
    pub fn refuse(&self) -> Result<(), Failure> {
        match self.paste || self.trust.roots.is_some() {
            true => Err(
                Failure::usage("--paste and --roots apply only to a sign-in").next("add --login"),
            ),
            false => Ok(()),
        }
    }

    pub fn sign_in(&self, secret: &SecretArgs, output: Output) -> SignIn<'_> {
        SignIn::new(
            self.paste,
            self.trust.roots.as_deref(),
            secret.input(),
            output.notes(),
        )
    }
}
