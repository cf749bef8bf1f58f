//! Adds or replaces a connection: seals its secret or tokens, sends it, and waits for the gateways.

use chancery_client::{Client, reasons, v1};
use chancery_connection::{PublicSealingKey, audience, is_plain_http};
use serde::Serialize;

use crate::{
    ClusterAccess, Failure, Reporter, Warning,
    connection::{
        Registry, confirmed,
        definition::{hosts_of, lost_coverage, match_token_kind, settings_of},
        delivery::{self, Delivery},
        grants, key_id_of, sealing_key,
        secret::SecretInput,
    },
    write::{CommittedView, WriteOptions},
};

/// A source of the credential that a connection stores encrypted ("sealed") for the gateways: a
/// secret, or the tokens from an OAuth sign-in.
#[expect(async_fn_in_trait, reason = "no caller needs the futures to be `Send`")]
pub trait Credential {
    /// Obtains the credential and encrypts it with `key`. May also change the placeholder key's
    /// prefix in `spec`, so that the placeholder resembles the real credential.
    async fn seal(
        &mut self,
        change: &Change<'_>,
        spec: &mut v1::ConnectionSpec,
        key: &PublicSealingKey,
    ) -> Result<v1::SealedSecret, Failure>;

    /// Called to clean up if the request to store the credential failed, or its outcome is unknown.
    async fn after_failure(&self, _: &Failure, _: &v1::ConnectionSpec) {}
}

impl Credential for SecretInput {
    async fn seal(
        &mut self,
        change: &Change<'_>,
        spec: &mut v1::ConnectionSpec,
        key: &PublicSealingKey,
    ) -> Result<v1::SealedSecret, Failure> {
        self.seal_for(key, &change.registry.trust_domain, spec, change.notes)
    }
}

/// A connection that was added or replaced.
#[derive(Serialize)]
pub struct PutView {
    name: String,
    audience: String,
    hosts: Vec<String>,
    sealing_key_id: Option<String>,
    committed: CommittedView,
    pub gateways: Vec<Delivery>,
    /// For a new connection: agents and grant sets whose grants already name it.
    pub granted_to: Vec<String>,
}

/// The client, options and current registry with which a connection is added or rotated.
pub struct Change<'a> {
    write: WriteOptions,
    notes: &'a dyn Reporter,
    cluster: &'a ClusterAccess,
    pub client: Client,
    pub registry: Registry,
    /// Whether the user passed the sealing key explicitly. If not, the key comes from the profile,
    /// and is refused if it appears to have been retired.
    pub is_key_given: bool,
}

impl<'a> Change<'a> {
    pub async fn begin(
        cluster: &'a ClusterAccess,
        write: WriteOptions,
        notes: &'a dyn Reporter,
    ) -> Result<Self, Failure> {
        let client = cluster.client()?;
        let registry = Registry::read(&client, String::new()).await?;
        Ok(Self {
            write,
            notes,
            cluster,
            client,
            registry,
            is_key_given: false,
        })
    }

    /// Like [`Self::put`], but for settings that the user has just entered, so it also warns about
    /// likely mistakes. Fails if the connection exists, unless `replaces` is true or this is a
    /// retry.
    pub async fn add(
        &self,
        spec: &v1::ConnectionSpec,
        key: Option<PublicSealingKey>,
        credential: impl Credential,
        replaces: bool,
    ) -> Result<PutView, Failure> {
        let notes = self.notes;
        let exists = self.registry.find(&spec.name).is_some();
        // A retry with `--request-id` may have been applied already, and must still return its result.
        if exists && !replaces && self.write.request_id.is_none() {
            return Err(Failure::refused(format_args!(
                "connection `{}` already exists",
                spec.name
            ))
            .next(
                "`chancery connection rotate` replaces its secret, and `chancery connection login` \
                 signs in again; add --replace to change its settings too",
            ));
        }
        let granted_to = match exists {
            true => Vec::new(),
            false => grants::holders(&self.client, &audience(&spec.name)).await,
        };
        if !granted_to.is_empty() {
            notes.warn(
                Warning::AlreadyGranted,
                &format!(
                    "existing grants already name this connection, including those of {}",
                    granted_to.join(", ")
                ),
            );
        }
        if let Some(previous) = self.registry.specs().find(|it| it.name == spec.name) {
            note_differences(previous, spec, notes);
        }
        if spec.upstreams.iter().any(is_plain_http) {
            let text = "plain HTTP encrypts neither requests nor secrets. Gateways use it only for \
                        addresses within their --allow-network";
            notes.warn(Warning::PlainHttp, text);
        }
        let view = self.put(spec, key, credential, replaces).await?;
        Ok(PutView { granted_to, ..view })
    }

    /// Seals the secret if there is a key, sends the connection, and waits for the gateways.
    pub async fn put(
        &self,
        spec: &v1::ConnectionSpec,
        key: Option<PublicSealingKey>,
        mut credential: impl Credential,
        replaces: bool,
    ) -> Result<PutView, Failure> {
        let (registry, notes) = (&self.registry, self.notes);
        let key_id = key.as_ref().map(|key| key.id());
        let mut spec = spec.clone();
        let mut secret = None;
        if let Some(key) = &key {
            delivery::require_key(&delivery::probe(&registry.gateways).await, &key.id())?;
            sealing_key::require_current(self.is_key_given, key, registry, &spec.name).await?;
            secret = Some(credential.seal(self, &mut spec, key).await?);
        }
        let spec = &spec;
        let previous = self.registry.find(&spec.name).filter(|_| replaces);
        // Request IDs expire, so this one is generated after prompting for the secret.
        let write = self.write.request()?;
        let request = v1::PutConnectionRequest {
            spec: Some(spec.clone()),
            secret,
            replaces_revision: previous.map_or(0, |it| it.changed_revision),
            may_unset_api_kind: Some(true),
            ..Default::default()
        };
        let sent = write.send(self.client.send(request)).await;
        if (sent.as_ref().err()).is_none_or(|it| it.reason == reasons::SECOND_PERSON_NEEDED) {
            if let Some(key) = &key {
                sealing_key::remember(self.cluster, key, notes);
            }
            confirmed::remember(self.cluster, spec, notes);
        }
        if let Err(failure) = &sent {
            credential.after_failure(failure, spec).await;
        }
        let committed = match sent {
            Ok(response) => write.committed(response.committed).await?,
            Err(failure) => return Err(failure),
        };
        if let (Some(other), Some(key_id)) = (previous.map(key_id_of), &key_id)
            && !other.is_empty()
            && other != key_id
        {
            notes.warn(
                Warning::ChangedSetting,
                &format!(
                    "the previous secret was sealed to key {other}, and this one to {key_id}: keep \
                 {key_id} on the gateways, or run `chancery gateway reseal`"
                ),
            );
        }
        let changed = Registry::read(&self.client, committed.consistency_token.clone()).await;
        let changed = changed.map_err(super::not_listed)?;
        crate::price::import_if_budgeted(&self.client, &[spec], notes).await;
        let gateways = delivery::wait(&changed, &[&spec.name]).await;
        Ok(PutView {
            name: spec.name.clone(),
            audience: audience(&spec.name),
            hosts: hosts_of(spec),
            sealing_key_id: key_id,
            committed: delivery::qualify(committed, &gateways),
            gateways,
            granted_to: Vec::new(),
        })
    }
}

/// Waits until the gateways have received a committed change to a connection's routes, recording or
/// policy. Returns `committed` and each gateway's delivery status. If a gateway cannot apply the
/// change yet, the returned `committed` says so.
pub async fn await_setting(
    client: &Client,
    name: &str,
    committed: CommittedView,
) -> Result<(CommittedView, Vec<Delivery>), Failure> {
    let changed = Registry::read(client, committed.consistency_token.clone()).await;
    let gateways = delivery::wait(&changed.map_err(super::not_listed)?, &[name]).await;
    Ok((delivery::qualify(committed, &gateways), gateways))
}

/// Reports the settings that a replacement changes, because omitted options are not carried over.
fn note_differences(
    previous: &v1::ConnectionSpec,
    spec: &v1::ConnectionSpec,
    notes: &dyn Reporter,
) {
    if let Some(consequence) = lost_coverage(previous, spec) {
        notes.warn(Warning::ChangedSetting, &format!("warning: {consequence}"));
    }
    // The secret, which has not been read yet, decides between GitHub's prefixes.
    let mut spec = spec.clone();
    match_token_kind(&mut spec.placeholder_prefix, &previous.placeholder_prefix);
    let (previous, new) = (settings_of(previous), settings_of(&spec));
    for (verb, these, others) in [("removes", &previous, &new), ("adds", &new, &previous)] {
        for setting in these.iter().filter(|it| !others.contains(it)) {
            notes.warn(
                Warning::ChangedSetting,
                &format!("the replacement {verb} {setting}"),
            );
        }
    }
}
