//! Prepares a sign-in's tokens for the cluster, and cleans up if it does not take them.

use chancery_admin::{
    Failure, Kind, Notes,
    actions::connection::{Change, Credential},
    connection::Registry,
};
use chancery_client::{reasons, v1};
use chancery_connection::{
    MAX_SECRET_BYTES, PublicSealingKey, SealError,
    account::{Binding, Tokens, has_account, is_invalid_grant},
    provider::Settings,
};

use super::{SignIn, fetcher};

/// Warns if a sign-in would leave another one valid.
fn warn_of_previous(registry: &Registry, spec: &v1::ConnectionSpec, notes: Notes) {
    let previous = registry.spec(&spec.name).ok();
    let previous = previous.and_then(|it| Settings::parse(it.provider.as_ref()?).ok());
    // Gateways revoke the tokens of a client that was registered for one sign-in.
    let is_revoked = previous
        .is_some_and(|it| it.get("client-id").is_none() && it.get("revocation-url").is_some());
    let is_valid = (registry.account(&spec.name))
        .is_some_and(|it| it.tokens.is_some() && !is_invalid_grant(&it.detail));
    if is_valid && !is_revoked {
        notes.note_always(
            "this sign-in does not revoke the previous one. To end that, revoke the access in the \
             provider's settings before you continue",
        );
    }
}

/// Seals the first generation of a sign-in.
fn seal(
    registry: &Registry,
    spec: &v1::ConnectionSpec,
    key: &PublicSealingKey,
    tokens: &Tokens,
) -> Result<v1::SealedSecret, Failure> {
    let binding = Binding {
        trust_domain: &registry.trust_domain,
        spec,
        sign_in: (registry.find(&spec.name)).map_or(0, |it| it.changed_revision),
        generation: 0,
    };
    binding.seal(key, tokens.clone()).map_err(|error| match error {
        SealError::Length => Failure::refused(format_args!(
            "the provider's tokens take {} KiB, and an account can store less than {} KiB",
            (tokens.access.len() + tokens.refresh.len()).div_ceil(1_024),
            MAX_SECRET_BYTES / 1_024
        ))
        .next("request fewer scopes, or have the provider leave group and role claims out of this client's tokens"),
        error => Failure::local(error),
    })
}

impl Credential for SignIn<'_> {
    async fn seal(
        &mut self,
        change: &Change<'_>,
        spec: &mut v1::ConnectionSpec,
        key: &PublicSealingKey,
    ) -> Result<v1::SealedSecret, Failure> {
        let registry = &change.registry;
        if registry.spec(&spec.name).is_ok_and(|it| !has_account(it)) {
            return Err(no_account(&spec.name));
        }
        // Check before the user signs in, whose tokens could not be stored.
        change.client.check_cluster_version().await?;
        warn_of_previous(registry, spec, self.notes);
        let tokens = self.sign_in(spec).await?;
        let sealed = seal(registry, spec, key, self.tokens.insert(tokens));
        if sealed.is_err() {
            self.discard(spec).await;
        }
        sealed
    }

    /// Handles the cluster's answer to a sign-in, unless it may have been stored.
    async fn after_failure(&self, failure: &Failure, spec: &v1::ConnectionSpec) {
        if failure.reason == reasons::SECOND_PERSON_NEEDED {
            self.notes
                .note_always("if this sign-in is declined, revoke it in the provider's settings");
        } else if matches!(failure.kind, Kind::Refused | Kind::Usage) {
            self.discard(spec).await;
        }
    }
}

impl SignIn<'_> {
    /// Revokes the tokens of a sign-in that was not stored. Those of the user's own client are left,
    /// because a provider may revoke a grant that another connection shares.
    async fn discard(&self, spec: &v1::ConnectionSpec) {
        let revoke = async {
            let tokens = self.tokens.as_ref()?;
            let settings = Settings::parse(spec.provider.as_ref()?).ok()?;
            settings.get("client-id").is_none().then_some(())?;
            let (url, fetcher) = (settings.get("revocation-url")?, fetcher(self.roots).ok()?);
            for token in [&tokens.refresh, &tokens.access] {
                if !token.is_empty() {
                    let request = tokens.client.post(url, &[("token", token)]).ok()?;
                    let response = fetcher.exchange(request).await.ok()?;
                    response.status().is_success().then_some(())?;
                }
            }
            Some(())
        };
        self.notes.note_always(match revoke.await {
            Some(()) => "the sign-in was not stored, and its tokens were revoked",
            None => "the sign-in was not stored. You can revoke it in the provider's settings",
        });
    }
}

pub fn no_account(name: &str) -> Failure {
    Failure::usage(format_args!(
        "connection `{name}` does not sign in with OAuth"
    ))
    .next("run `chancery connection add --login` with another name")
}
