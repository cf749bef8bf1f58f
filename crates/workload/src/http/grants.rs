//! Matches a token request against the agent's grants.
//!
//! The cluster makes the decision. This module only picks default scopes for a request that has
//! none, and writes the error for a request that exceeds the grants.

use chancery_check_api::Problem;
use chancery_client::{reasons, v1};
use chancery_credential::{Audience, AudiencePattern, Scope, ScopePattern, Scopes};

/// The grants of an agent.
#[derive(Debug, Default)]
pub(super) struct Grants(Vec<Grant>);

#[derive(Debug)]
struct Grant {
    audience: AudiencePattern,
    scopes: Vec<ScopePattern>,
    bearer: bool,
    /// The start of the grant's validity period, in seconds since the Unix epoch.
    from: u64,
    until: u64,
}

/// Why no grant allows a token. Later variants are closer matches to the request.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NotGranted {
    /// No grant covers the audience.
    Audience,
    /// A grant covers the audience, but lacks this requested scope.
    Scope(Scope),
    /// The request names no scope, and the grant has only wildcard scopes, which the string lists.
    Patterns(String),
    /// The matching grant allows only certificate-bound tokens, but the workload agent's HTTP API
    /// serves only bearer tokens.
    Bearer,
}

impl Grants {
    /// Parses the grants, and skips those that this build cannot read. A request that only a
    /// skipped grant would allow is refused.
    pub(super) fn of(grants: &[v1::Grant]) -> Self {
        Self(grants.iter().filter_map(Grant::of).collect())
    }

    /// The scopes to request: those in `requested`, or by default all literal scopes of the grant that
    /// matches the audience most closely.
    pub(super) fn scopes(
        &self,
        audience: &Audience,
        requested: Option<&Scopes>,
        now_s: u64,
    ) -> Result<Scopes, NotGranted> {
        match requested {
            Some(requested) => self.check(audience, requested).map(|()| requested.clone()),
            None => self.all_single(audience, now_s),
        }
    }

    /// Returns `audience` as one of the agent's grants spells that URL, or else unchanged.
    pub(super) fn as_granted(&self, audience: &Audience) -> Audience {
        audience.spelt_as_in(self.0.iter().map(|grant| &grant.audience))
    }

    /// See [`Audience::near_miss_hint`].
    pub(super) fn near_miss_hint(&self, audience: &Audience) -> String {
        audience.near_miss_hint(self.0.iter().map(|grant| grant.audience.clone()))
    }

    /// The single audience of the currently valid grants, ignoring DNS and proxy-only grants;
    /// `None` unless there is exactly one.
    pub(super) fn only_audience(&self, now_s: u64) -> Option<Audience> {
        let is_for_tokens = |grant: &Grant| {
            let is_for_proxy = grant.audience.connection_name().is_some() && !grant.bearer;
            !is_for_proxy && !grant.audience.to_string().starts_with("dns:")
        };
        let mut valid = (self.0.iter()).filter(|it| it.is_valid_at(now_s) && is_for_tokens(it));
        let first = &valid.next()?.audience;
        let audience = first.to_string().parse().ok()?;
        valid.all(|it| it.audience == *first).then_some(audience)
    }

    fn check(&self, audience: &Audience, requested: &Scopes) -> Result<(), NotGranted> {
        let mut closest = NotGranted::Audience;
        for grant in self.for_audience(audience) {
            let missing = match grant.missing(requested) {
                Some(scope) => NotGranted::Scope(scope.clone()),
                None if !grant.bearer => NotGranted::Bearer,
                None => return Ok(()),
            };
            closest = closest.max(missing);
        }
        Err(closest)
    }

    fn all_single(&self, audience: &Audience, now_s: u64) -> Result<Scopes, NotGranted> {
        // Fall back to grants that are not valid now, so that the cluster's error says when they
        // are.
        let closest = self.for_audience(audience).max_by_key(|grant| {
            let pattern = grant.audience.to_string();
            let is_exact = pattern == audience.as_str();
            let scopes = grant.literal_scopes().count();
            let counts = grant.is_valid_at(now_s);
            (grant.bearer, counts, is_exact, pattern.len(), scopes)
        });
        let grant = closest.ok_or(NotGranted::Audience)?;
        if !grant.bearer {
            return Err(NotGranted::Bearer);
        }
        let patterns = || {
            let patterns = grant.scopes.iter().map(ToString::to_string);
            NotGranted::Patterns(patterns.collect::<Vec<_>>().join(" "))
        };
        let scopes = Scopes::new(grant.literal_scopes()).map_err(|_| patterns())?;
        if scopes.is_empty() && !grant.scopes.is_empty() {
            return Err(patterns());
        }
        Ok(scopes)
    }

    fn for_audience(&self, audience: &Audience) -> impl Iterator<Item = &Grant> {
        self.0
            .iter()
            .filter(|grant| grant.audience.matches(audience))
    }
}

impl Grant {
    fn of(grant: &v1::Grant) -> Option<Self> {
        let audience = match grant.audience.as_str() {
            "" => &grant.limited_audience,
            audience => audience,
        };
        let scopes = grant.scopes.iter().map(|scope| scope.parse().ok());
        Some(Self {
            audience: audience.parse().ok()?,
            scopes: scopes.collect::<Option<_>>()?,
            bearer: grant.bearer,
            from: grant.from,
            until: grant.until,
        })
    }

    const fn is_valid_at(&self, now_s: u64) -> bool {
        self.from <= now_s && (self.until == 0 || now_s < self.until)
    }

    fn missing<'a>(&self, requested: &'a Scopes) -> Option<&'a Scope> {
        let is_granted = |scope: &&Scope| self.scopes.iter().any(|pattern| pattern.matches(scope));
        requested.iter().find(|scope| !is_granted(scope))
    }

    /// The grant's literal scopes, without wildcard patterns.
    fn literal_scopes(&self) -> impl Iterator<Item = Scope> {
        let texts = self.scopes.iter().map(ToString::to_string);
        texts.filter_map(|text| text.parse().ok())
    }
}

impl NotGranted {
    /// The error response for a program that requested a token as `agent`.
    pub(super) fn problem(&self, agent: &str, audience: &Audience, grants: &Grants) -> Problem {
        // People paste the suggested command into a shell, so the audience must not be able to
        // escape its quotes.
        let named = match audience.as_str() {
            url if url.contains('\'') => "URL",
            url => url,
        };
        let allow = |scopes: &str| {
            format!("ask a registrar to run: chancery allow {agent} '{named} {scopes} bearer'")
        };
        let reason = match self {
            Self::Audience | Self::Scope(_) => reasons::NOT_GRANTED,
            Self::Patterns(_) => reasons::INVALID_SCOPE,
            Self::Bearer => reasons::BEARER_NOT_GRANTED,
        };
        let problem = match self {
            Self::Audience => Problem::bad_request(
                "invalid_target",
                format!(
                    "the agent has no grant for `{audience}`{}; check the URL, or {}",
                    grants.near_miss_hint(audience),
                    allow("SCOPE")
                ),
            ),
            Self::Scope(scope) => Problem::bad_request(
                "invalid_scope",
                format!(
                    "no single grant for `{audience}` allows the scope `{scope}` together with \
                     the other requested scopes; request fewer scopes, or {}",
                    allow("SCOPE")
                ),
            ),
            Self::Patterns(patterns) => Problem::bad_request(
                "invalid_scope",
                format!(
                    "the grant for `{audience}` has wildcard scopes ({patterns}): name the scopes \
                     that you need"
                ),
            ),
            Self::Bearer => Problem::denied(format!(
                "the grant for `{audience}` allows only certificate-bound tokens, but the \
                 workload agent serves bearer tokens; {}",
                allow("SCOPE")
            )),
        };
        problem.with_reason(reason, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(audience: &str, scopes: &str, bearer: bool) -> v1::Grant {
        v1::Grant {
            audience: audience.to_owned(),
            scopes: scopes.split_whitespace().map(str::to_owned).collect(),
            bearer,
            ..v1::Grant::default()
        }
    }

    fn found(
        grants: &[v1::Grant],
        audience: &str,
        requested: Option<&str>,
    ) -> Result<String, NotGranted> {
        let requested = requested.map(|requested| requested.parse().unwrap());
        Grants::of(grants)
            .scopes(&audience.parse().unwrap(), requested.as_ref(), 100)
            .map(|scopes| scopes.to_string())
    }

    #[test]
    fn a_connection_grant_does_not_affect_the_default_audience() {
        let grants = [
            grant("connection:github", "", false),
            grant("https://a/v1", "read", true),
        ];
        let only = Grants::of(&grants).only_audience(100).unwrap();
        assert_eq!(only.as_str(), "https://a/v1");
    }

    #[test]
    fn default_scopes_come_from_the_most_specific_grant() {
        let grants = [
            grant("*", "any", true),
            grant("https://a/*", "wide:read wide:write wide:list", true),
            grant("https://a/v1", "read write files:*", true),
            grant("https://a/v1", "read", true),
            grant("https://a/v1", "a b c d", false),
        ];
        assert_eq!(
            found(&grants, "https://a/v1", None),
            Ok("read write".into())
        );
        assert_eq!(
            found(&grants, "https://a/v2", None),
            Ok("wide:list wide:read wide:write".into())
        );
        assert_eq!(found(&grants, "https://b/", None), Ok("any".into()));
    }

    #[test]
    fn an_expired_grant_does_not_shadow_a_valid_one() {
        let ended = v1::Grant {
            until: 100,
            ..grant("https://a/v1", "old", true)
        };
        let grants = [ended, grant("https://a/*", "read", true)];
        assert_eq!(found(&grants, "https://a/v1", None), Ok("read".into()));
    }

    #[test]
    fn errors_name_what_the_grants_lack() {
        let grants = [
            grant("https://a/v1", "read files:*", true),
            grant("https://b/v1", "read", false),
            grant("https://c/v1", "files:* mail.*", true),
            grant("https://d/v1", "", true),
        ];
        let scope = |scope: &str| NotGranted::Scope(scope.parse().unwrap());
        for (audience, requested, expected) in [
            (
                "https://a/v1",
                Some("files:x read"),
                Ok("files:x read".to_owned()),
            ),
            ("https://a/v1", Some("read write"), Err(scope("write"))),
            ("https://a/v2", Some("read"), Err(NotGranted::Audience)),
            ("https://a/v2", None, Err(NotGranted::Audience)),
            ("https://b/v1", Some("read"), Err(NotGranted::Bearer)),
            ("https://b/v1", None, Err(NotGranted::Bearer)),
            (
                "https://c/v1",
                None,
                Err(NotGranted::Patterns("files:* mail.*".into())),
            ),
            ("https://d/v1", None, Ok(String::new())),
        ] {
            assert_eq!(
                found(&grants, audience, requested),
                expected,
                "{audience} {requested:?}"
            );
        }
    }
}
