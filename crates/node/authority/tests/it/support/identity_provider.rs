//! An identity provider that is trusted, and processes that show its tokens.

use chancery_authority::{
    Actor, Command, Event, Evidence, IdentityProviderSpec, ProviderClaim, ProviderEnrolment,
    ProviderKeySource, ProviderRule, Rejection,
};
use chancery_credential::{Revision, SecretHash};

use super::{World, agent_id, key, principal};

pub const HOUR_MS: u64 = 3_600_000;

pub fn claims(claims: &[(&str, &str)]) -> Vec<ProviderClaim> {
    let claim = |(name, value): &(&str, &str)| ProviderClaim {
        name: (*name).to_owned(),
        value: (*value).to_owned(),
    };
    claims.iter().map(claim).collect()
}

fn rule(compared: &[(&str, &str)], agent: &str, like: Option<&str>) -> ProviderRule {
    ProviderRule {
        claims: claims(compared),
        agent: format!("spiffe://example.org/{agent}"),
        like: like.map(agent_id),
        lifetime_ms: 45 * 60_000,
        people: None,
        operators: None,
    }
}

/// The identity provider `ci`. Its rules map pods in the namespace `prod` to agent `a`, and each
/// repository of owner 7 to its own agent, created from `template`.
pub fn identity_provider() -> IdentityProviderSpec {
    IdentityProviderSpec {
        name: principal("ci"),
        issuer: "https://issuer.example".to_owned(),
        audience: "https://chancery.example".to_owned(),
        keys: ProviderKeySource::Given("{}".to_owned()),
        review_url: String::new(),
        rules: vec![
            rule(&[("/kubernetes.io/namespace", "prod")], "a", None),
            rule(
                &[("owner_id", "7")],
                "repo-{repository_id}",
                Some("template"),
            ),
        ],
        tenant: String::new(),
        account_claim: String::new(),
    }
}

impl World {
    /// Enrols with the provider token `token` and the claims `shown`, using the key called `name`.
    pub fn show_token(
        &mut self,
        token: &str,
        shown: &[(&str, &str)],
        name: &str,
    ) -> Result<Vec<Event>, Rejection> {
        let actor = Actor::IdentityProvider(principal("ci"));
        let identity_provider = self.state.identity_provider(&principal("ci"));
        let checked_by = identity_provider.map_or(Revision(0), |identity_provider| {
            identity_provider.changed_at
        });
        let mut stamped = self.stamped(actor, None, enrolment(shown, name, checked_by));
        stamped.meta.evidence = Evidence::ProviderToken(SecretHash::of_secret(token));
        self.apply(stamped)
    }
}

pub fn enrolment(shown: &[(&str, &str)], name: &str, checked_by: Revision) -> Command {
    Command::EnrolByIdentityProvider(ProviderEnrolment {
        identity_provider_changed_at: checked_by,
        claims: claims(shown),
        valid_ms: HOUR_MS,
        key: key(name),
        description: "".into(),
    })
}
