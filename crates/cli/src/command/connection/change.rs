//! Seals a connection's secret or tokens, sends the connection, and waits for the gateways.

use std::{convert::Infallible, path::PathBuf};

use chancery_admin::{
    ClusterAccess, Failure,
    connection::{
        Registry, confirmed,
        definition::{has_secret, hosts_of, match_token_kind},
        delivery::{self, Delivery},
        key_id_of, sealing_key,
        secret::{SecretInput, doubt},
    },
    is_unsupported,
    write::{CommittedView, SECOND_PERSON_NEEDED},
};
use chancery_client::{Client, api};
use chancery_connection::{
    PublicSealingKey,
    account::{Tokens, has_account},
    audience,
};
use clap::Args;
use serde::Serialize;

use super::{
    account::{self, BrowserArgs},
    setup::Setup,
};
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
    /// The key to seal to, or `None` if the connection has neither a secret nor an account.
    pub(super) fn key_for(
        &self,
        spec: &api::ConnectionSpec,
        cluster: &ClusterAccess,
    ) -> Result<Option<PublicSealingKey>, Failure> {
        match has_secret(spec) || has_account(spec) {
            true => sealing_key::choose(self.key.sealing_key.as_deref(), cluster).map(Some),
            false => self.secret.input().refuse_file().map(|()| None),
        }
    }

    /// Reads and seals the secret, after adapting the placeholder in `spec` to it.
    pub(super) fn seal(
        &self,
        key: &PublicSealingKey,
        trust_domain: &str,
        spec: &mut api::ConnectionSpec,
        output: Output,
    ) -> Result<api::SealedSecret, Failure> {
        let secret = self.secret.input().read(spec)?;
        if let Some(why) = doubt(&secret) {
            output.note_always(&format!(
                "warning: the secret {why}. It is used exactly as given"
            ));
        }
        if spec.provider.is_none() {
            match_token_kind(&mut spec.placeholder_prefix, &secret);
        }
        (key.seal(trust_domain, spec, secret.as_bytes())).map_err(Failure::local)
    }
}

#[derive(Serialize)]
pub(super) struct PutView {
    name: String,
    audience: String,
    hosts: Vec<String>,
    sealing_key_id: Option<String>,
    committed: CommittedView,
    pub(super) gateways: Vec<Delivery>,
    /// For a new connection: agents and grant sets whose grants already name it.
    pub(super) granted_to: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) setup: Option<Setup>,
}

pub(super) fn no_account(name: &str) -> Failure {
    Failure::usage(format_args!(
        "connection `{name}` does not sign in with OAuth"
    ))
    .next("run `chancery connection add --login` with another name")
}

/// The client, options and current registry with which a connection is added or rotated.
pub(super) struct Change<'a> {
    sealing: &'a SealingArgs,
    write: &'a WriteArgs,
    cluster: &'a ClusterAccess,
    pub(super) client: Client,
    pub(super) registry: Registry,
    /// Set if the change is a sign-in.
    pub(super) browser: Option<&'a BrowserArgs>,
}

impl<'a> Change<'a> {
    pub(super) async fn begin(
        sealing: &'a SealingArgs,
        write: &'a WriteArgs,
        cluster: &'a ClusterAccess,
    ) -> Result<Self, Failure> {
        let client = cluster.client()?;
        let registry = Registry::read(&client, String::new()).await?;
        Ok(Self {
            sealing,
            write,
            cluster,
            client,
            registry,
            browser: None,
        })
    }

    /// Reads the secret or signs in, and encrypts the result. Fails if a reachable gateway lacks
    /// `key`, or it looks retired.
    async fn seal(
        &self,
        spec: &mut api::ConnectionSpec,
        key: &PublicSealingKey,
        output: Output,
    ) -> Result<(api::SealedSecret, Option<Tokens>), Failure> {
        let (registry, source) = (&self.registry, &self.sealing.key);
        delivery::require_key(&delivery::probe(&registry.gateways).await, &key.id())?;
        sealing_key::require_current(source.sealing_key.is_some(), key, registry, &spec.name)
            .await?;
        let trust_domain = &registry.trust_domain;
        let Some(browser) = self.browser else {
            return Ok((self.sealing.seal(key, trust_domain, spec, output)?, None));
        };
        if registry.spec(&spec.name).is_ok_and(|it| !has_account(it)) {
            return Err(no_account(&spec.name));
        }
        account::check_supported(&self.client, registry, spec, output).await?;
        let tokens = browser
            .sign_in(spec, &self.sealing.secret.input(), output)
            .await?;
        match account::seal(registry, spec, key, &tokens) {
            Ok(sealed) => Ok((sealed, Some(tokens))),
            Err(failure) => {
                browser.discard(spec, &tokens, output).await;
                Err(failure)
            }
        }
    }

    /// A node of an earlier release reports the kinds of connection that it lacks as invalid.
    async fn with_upgrade_hint(&self, failure: Failure) -> Failure {
        if !matches!(&*failure.reason, "CONNECTION_INVALID" | "INVALID_FIELD") {
            return failure;
        }
        let request = api::ListRequirementsRequest::default();
        match self.client.send(request).await {
            Err(error) if is_unsupported(&error) => failure.next(
                "this node runs an earlier release, which lacks some presets and options. If the \
                 values are right, upgrade every node and run `chancery cluster upgrade`",
            ),
            _ => failure,
        }
    }

    /// Seals the secret if there is a key, sends the connection, and waits for the gateways.
    pub(super) async fn put(
        &self,
        spec: &api::ConnectionSpec,
        key: Option<PublicSealingKey>,
        replaces: bool,
        output: Output,
    ) -> Result<PutView, Failure> {
        self.registry.check_supports(spec)?;
        let key_id = key.as_ref().map(|key| key.id());
        let mut spec = spec.clone();
        let (secret, tokens) = match &key {
            Some(key) => Some(self.seal(&mut spec, key, output).await?),
            None => None,
        }
        .unzip();
        let spec = &spec;
        let previous = self.registry.find(&spec.name).filter(|_| replaces);
        // Request IDs expire, so this one is generated after prompting for the secret.
        let write = self.write.request()?;
        let request = api::PutConnectionRequest {
            meta: write.meta(),
            spec: Some(spec.clone()),
            secret,
            replaces_revision: previous.map_or(0, |it| it.changed_revision),
            may_unset_api_kind: Some(true),
            ..Default::default()
        };
        let sent = write.send(self.client.send(request)).await;
        if (sent.as_ref().err()).is_none_or(|it| it.reason == SECOND_PERSON_NEEDED) {
            if let Some(key) = &key {
                sealing_key::remember(self.cluster, key, output.notes());
            }
            confirmed::remember(self.cluster, spec, output.notes());
        }
        if let Some((browser, tokens)) = self.browser.zip(tokens.flatten())
            && let Err(failure) = &sent
        {
            browser.after_failure(failure, spec, &tokens, output).await;
        }
        let committed = match sent {
            Ok(response) => write.committed(response.committed).await?,
            Err(failure) => return Err(self.with_upgrade_hint(failure).await),
        };
        if let (Some(other), Some(key_id)) = (previous.map(key_id_of), &key_id)
            && !other.is_empty()
            && other != key_id
        {
            output.note_always(&format!(
                "the previous secret was sealed to key {other}, and this one to {key_id}: keep \
                 {key_id} on the gateways, or run `chancery gateway reseal`"
            ));
        }
        let changed = Registry::read(&self.client, committed.consistency_token.clone()).await;
        let changed = changed.map_err(|_| {
            Failure::needs_attention(
                "the change was made, but the gateways could not be listed afterwards",
            )
            .next("run `chancery doctor` to check the nodes and the gateways")
        })?;
        chancery_admin::price::import_if_budgeted(&self.client, &[spec], output.notes()).await;
        let gateways = delivery::wait(&changed, &[&spec.name]).await;
        Ok(PutView {
            name: spec.name.clone(),
            audience: audience(&spec.name),
            hosts: hosts_of(spec),
            sealing_key_id: key_id,
            committed: delivery::qualify(committed, &gateways),
            gateways,
            granted_to: Vec::new(),
            setup: None,
        })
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
        }
    }
}
