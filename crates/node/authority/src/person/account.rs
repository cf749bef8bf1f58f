//! Finds the account that an identity provider's token belongs to.
//!
//! An account's primary key is the hash of the issuer and of a claim that never changes. That claim
//! is `sub`, unless the provider has a more stable claim. An account that was first stored under
//! its `sub` keeps that primary key, and gets the hash of the more stable claim as an alias.

use chancery_credential::SecretHash;

use super::tenant::only_value;
use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::IdentityProviderSpec;
use crate::identity_provider::rule::ProviderClaim;
use crate::sso::ACCOUNT;
use crate::state::State;

/// Okta's access tokens have the user name in `sub`, the user's ID in `uid` and the client in `cid`.
/// Its ID tokens have the user's ID in `sub`.
const OKTA_CLAIMS: [&str; 2] = ["uid", "cid"];
/// The prefix of every Okta user ID. It distinguishes Okta from other providers, which put a
/// changeable login name in `uid`.
const OKTA_USER: &str = "00u";

/// An account's primary key, and the alias to add to its record, if any.
pub(super) type Account = (SecretHash, Option<SecretHash>);

impl State {
    /// The name of the claim that identifies accounts at this issuer, if an operator has configured
    /// one for any provider with this issuer.
    fn account_claim(&self, issuer: &str) -> Option<&str> {
        let specs = self.identity_providers().map(|it| &it.spec);
        let mut claims = specs
            .filter(|it| it.issuer == issuer)
            .map(|it| &*it.account_claim);
        claims.find(|it| !it.is_empty() && *it != ACCOUNT)
    }

    /// Refuses a provider configuration that would change which claim identifies accounts at its
    /// issuer. After such a change, the existing accounts and their suspensions would no longer be
    /// found.
    pub(crate) fn check_same_account_claim(
        &self,
        spec: &IdentityProviderSpec,
    ) -> Result<(), Rejection> {
        let Some(current) = self
            .account_claim(&spec.issuer)
            .filter(|it| *it != spec.account_claim)
        else {
            return Ok(());
        };
        let had_it = self
            .identity_provider(&spec.name)
            .is_some_and(|it| it.spec.issuer == spec.issuer && it.spec.account_claim == current);
        if spec.account_claim.is_empty() && !had_it {
            return Ok(());
        }
        let why = format!(
            "this issuer's accounts are identified by `{current}` (to change that, remove its providers \
             first, after which accounts count as new)"
        );
        Err(Rejection::new(Reason::IdentityProviderInvalid, why))
    }

    /// The claims, besides `sub`, that can identify an account at this issuer.
    pub(crate) fn account_claims(&self, issuer: &str) -> impl Iterator<Item = &str> {
        self.account_claim(issuer).into_iter().chain(OKTA_CLAIMS)
    }

    /// The account of a token with these claims. Fails if the claim that identifies it is missing.
    pub(super) fn account_in(
        &self,
        issuer: &str,
        claims: &[ProviderClaim],
    ) -> Result<Account, Rejection> {
        let hash = |value: &str| SecretHash::of_secret(&format!("{issuer} {value}"));
        let missing = |name| {
            Rejection::new(
                Reason::IdentityProviderAgent,
                format_args!("the token has no claim `{name}`, which identifies the account"),
            )
        };
        let subject = claims
            .iter()
            .find(|it| it.name == ACCOUNT)
            .map(|it| &*it.value);
        let (stable, subject) = match (self.account_claim(issuer), self.okta_user(claims)) {
            (Some(name), _) => {
                let value = only_value(claims, name).ok_or_else(|| missing(name))?;
                // The prefix keeps the value from colliding with another account's `sub`.
                (
                    SecretHash::of_secret(&format!("claim {issuer} {value}")),
                    subject,
                )
            }
            (None, Some(user)) => (hash(user), subject.filter(|it| !it.starts_with(OKTA_USER))),
            (None, _) => (hash(subject.ok_or_else(|| missing(ACCOUNT))?), subject),
        };
        // Look up the stable claim before `sub`, because the provider may have given this account a
        // `sub` that used to belong to another account.
        let known = self.person_record(&stable).map(|it| it.account);
        if let Some(account) = known.or_else(|| self.tables.alias_accounts.get(&stable).copied()) {
            return Ok((account, None));
        }
        let earlier = subject.and_then(|it| self.person_record(&hash(it)));
        Ok(earlier
            .filter(|it| it.alias.is_none())
            .map_or((stable, None), |it| (it.account, Some(stable))))
    }

    /// Whether `sub` identifies the account of a token with these claims.
    #[must_use]
    pub fn is_account_by_subject(&self, issuer: &str, claims: &[ProviderClaim]) -> bool {
        self.account_claim(issuer).is_none() && self.okta_user(claims).is_none()
    }

    /// The user's ID, if these are the claims of an access token from Okta.
    fn okta_user<'a>(&self, claims: &'a [ProviderClaim]) -> Option<&'a str> {
        let [user, client] = OKTA_CLAIMS.map(|it| only_value(claims, it));
        user.filter(|it| it.starts_with(OKTA_USER) && client.is_some())
    }

    /// Checks that a person's token has the claim that identifies accounts, if an operator has
    /// configured one for the issuer.
    ///
    /// # Errors
    /// The token lacks that claim.
    pub fn check_account_claim(
        &self,
        issuer: &str,
        claims: &[ProviderClaim],
    ) -> Result<(), Rejection> {
        match self.account_claim(issuer) {
            Some(_) => self.account_in(issuer, claims).map(drop),
            None => Ok(()),
        }
    }
}
