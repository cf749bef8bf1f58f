//! Fixtures for operator SSO.

use chancery_authority::{
    Actor, Command, Event, Evidence, IdentityProviderSpec, NONCE, Operators, ProviderKeySource,
    ProviderRule, Rejection, Role, Roles, SignIn,
};
use chancery_credential::{Revision, SecretHash};

use super::{
    World,
    identity_provider::{HOUR_MS, claims},
    key, owner, principal,
};

/// An SSO rule that gives the members of `group` these roles, limited to `owners` if there are any.
pub fn rule(group: &str, roles: &[Role], owners: &[&str]) -> ProviderRule {
    ProviderRule {
        claims: claims(&[("groups", group)]),
        agent: "{email}".to_owned(),
        like: None,
        lifetime_ms: 10 * HOUR_MS,
        people: None,
        operators: Some(Box::new(Operators {
            roles: Roles::of(roles),
            owners: owners.iter().map(|name| owner(name)).collect(),
        })),
    }
}

pub fn company(rules: Vec<ProviderRule>) -> IdentityProviderSpec {
    IdentityProviderSpec {
        name: principal("acme"),
        issuer: "https://login.acme.example".to_owned(),
        audience: "chancery".to_owned(),
        keys: ProviderKeySource::Given("{}".to_owned()),
        review_url: String::new(),
        rules,
        tenant: String::new(),
        account_claim: String::new(),
    }
}

/// A command that signs in the operator `name` with the key called `key_name`.
pub fn sign_in(name: &str, key_name: &str, groups: &[&str], checked_by: Revision) -> Command {
    let nonce = key(key_name).to_string();
    let mut shown = vec![("email", name), (NONCE, &nonce)];
    shown.extend(groups.iter().map(|group| ("groups", *group)));
    shown.sort_unstable();
    Command::SignIn(SignIn {
        name: principal(name),
        identity_provider_changed_at: checked_by,
        claims: claims(&shown),
        valid_ms: HOUR_MS,
        key: key(key_name),
        lasts_ms: 12 * HOUR_MS,
    })
}

impl World {
    /// Signs in the operator `name` with the ID token `token`, using a key named after the
    /// operator.
    pub fn sign_in(
        &mut self,
        token: &str,
        name: &str,
        groups: &[&str],
    ) -> Result<Vec<Event>, Rejection> {
        let identity_provider = self.state.identity_provider(&principal("acme"));
        let checked_by = identity_provider.map_or(Revision(0), |identity_provider| {
            identity_provider.changed_at
        });
        self.show_id_token(token, sign_in(name, name, groups, checked_by))
    }

    pub fn show_id_token(
        &mut self,
        token: &str,
        command: Command,
    ) -> Result<Vec<Event>, Rejection> {
        let actor = Actor::IdentityProvider(principal("acme"));
        let mut stamped = self.stamped(actor, None, command);
        stamped.meta.evidence = Evidence::ProviderToken(SecretHash::of_secret(token));
        self.apply(stamped)
    }
}
