//! Grants, which define the tokens that an agent may mint.

use crate::audience::{Audience, AudiencePattern};
use crate::scope::{Scope, ScopePattern, Scopes};
use crate::tool_call::{MAX_TOOL_CALLS, RuleKind, ToolCalls, covers_tool_calls};

/// One permission. A token is minted under *one* grant: audience and scopes of
/// different grants do not add up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    /// The services that a token may be for.
    pub audience: AudiencePattern,
    /// The scopes that may be requested: each has to match one of these patterns.
    pub scopes: Vec<ScopePattern>,
    /// Longest lifetime of a token, in seconds; 0 means the cluster's cap.
    pub max_ttl_seconds: u32,
    /// Whether bearer tokens may be minted, which are bound to no key.
    pub bearer: bool,
    /// The grant's optional conditions, boxed because they are rare. Read them with
    /// [`conditions`](Self::conditions).
    pub limited: Option<Box<Conditions>>,
}

/// A grant's validity period, and its limits on delegation and tool calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conditions {
    /// When the grant becomes active, in seconds since the Unix epoch; 0: immediately.
    pub from: u64,
    /// When the grant expires, in seconds since the Unix epoch; 0: never. No token outlives it.
    pub until: u64,
    /// The maximum delegation depth of the grant's tokens. 0 forbids token exchange, and `None`
    /// allows as many actors as a token can name.
    pub depth: Option<u8>,
    /// The tool calls that the grant's tokens allow. If empty, only the scopes apply.
    pub tool_calls: Vec<ToolCalls>,
}

impl Conditions {
    /// No conditions.
    pub const NONE: &Self = &Self {
        from: 0,
        until: 0,
        depth: None,
        tool_calls: Vec::new(),
    };

    /// Boxes the conditions, or returns `None` if there are none.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != *Self::NONE).then(|| Box::new(self))
    }

    /// Whether the values are within their limits, and the validity period is not empty.
    #[must_use]
    pub fn are_sound(&self) -> bool {
        (self.until == 0 || self.from < self.until)
            && self
                .depth
                .is_none_or(|depth| usize::from(depth) <= crate::MAX_ACTORS)
            && self.tool_calls.len() <= MAX_TOOL_CALLS
            && self.tool_calls.iter().all(ToolCalls::is_sound)
    }

    /// Whether the grant is active at `now_s`, in seconds since the Unix epoch.
    #[must_use]
    pub const fn are_active_at(&self, now_s: u64) -> bool {
        self.from <= now_s && (self.until == 0 || now_s < self.until)
    }

    /// Whether the conditions restrict the grant's tokens beyond their scopes.
    #[must_use]
    pub const fn narrow_tokens(&self) -> bool {
        self.depth.is_some() || !self.tool_calls.is_empty()
    }

    /// Whether the validity period and the depth include those of `other`.
    fn cover(&self, other: &Self) -> bool {
        let end = |until: u64| if until == 0 { u64::MAX } else { until };
        let depth = |depth: Option<u8>| depth.map_or(u16::MAX, u16::from);
        self.from <= other.from
            && end(self.until) >= end(other.until)
            && depth(self.depth) >= depth(other.depth)
    }
}

impl Grant {
    /// What limits the grant, beside its scopes.
    #[must_use]
    pub fn conditions(&self) -> &Conditions {
        self.limited.as_deref().unwrap_or(Conditions::NONE)
    }

    /// The first of the scopes that the grant does not have.
    #[must_use]
    pub fn missing_scope<'a>(&self, scopes: &'a Scopes) -> Option<&'a Scope> {
        let is_granted = |scope: &&Scope| self.scopes.iter().any(|pattern| pattern.matches(scope));
        scopes.iter().find(|scope| !is_granted(scope))
    }

    /// Whether a token with this audience and these scopes may be minted under this grant. A token
    /// without scopes needs the audience only.
    #[must_use]
    pub fn permits(&self, audience: &Audience, scopes: &Scopes) -> bool {
        self.audience.matches(audience) && self.missing_scope(scopes).is_none()
    }

    /// Whether `self` permits everything that `other` permits: replacing `other` by `self` then
    /// takes nothing away. A lifetime of 0 (the cap, which may change) is covered by 0 only.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.covers_except_rules(other)
            && covers_tool_calls(
                &self.conditions().tool_calls,
                &other.conditions().tool_calls,
            )
    }

    /// As [`Self::covers`], for an audience that has this kind of rules.
    #[must_use]
    pub fn covers_as(&self, other: &Self, kind: RuleKind) -> bool {
        self.covers_except_rules(other)
            && kind.covers(
                &self.conditions().tool_calls,
                &other.conditions().tool_calls,
            )
    }

    /// Whether a person must approve the calls that the grant allows.
    #[must_use]
    pub fn needs_approval(&self) -> bool {
        let rules = &self.conditions().tool_calls;
        rules.iter().any(ToolCalls::needs_approval)
    }

    /// The grant that permits what both permit, or `None` if that is nothing.
    #[must_use]
    pub fn intersect(&self, other: &Self, kind: RuleKind) -> Option<Self> {
        let audience = match self.audience.covers(&other.audience) {
            true => &other.audience,
            false => Some(&self.audience).filter(|it| other.audience.covers(it))?,
        };
        let is_in = |grant: &Self, scope| grant.scopes.iter().any(|wide| wide.covers(scope));
        let all = self.scopes.iter().chain(&other.scopes);
        let common = all.filter(|it| is_in(self, it) && is_in(other, it));
        let mut scopes: Vec<_> = common.cloned().collect();
        scopes.sort();
        scopes.dedup();
        let (one, two) = (self.conditions(), other.conditions());
        let conditions = Conditions {
            from: one.from.max(two.from),
            until: lowest_limit(one.until, two.until),
            depth: one.depth.into_iter().chain(two.depth).min(),
            tool_calls: kind.intersect(&one.tool_calls, &two.tool_calls)?,
        };
        conditions.are_sound().then(|| Self {
            audience: audience.clone(),
            scopes,
            max_ttl_seconds: lowest_limit(self.max_ttl_seconds, other.max_ttl_seconds),
            bearer: self.bearer && other.bearer,
            limited: conditions.boxed(),
        })
    }

    fn covers_except_rules(&self, other: &Self) -> bool {
        self.audience.covers(&other.audience)
            && other
                .scopes
                .iter()
                .all(|narrow| self.scopes.iter().any(|wide| wide.covers(narrow)))
            && (self.max_ttl_seconds == 0
                || (other.max_ttl_seconds != 0 && other.max_ttl_seconds <= self.max_ttl_seconds))
            && (self.bearer || !other.bearer)
            && self.conditions().cover(other.conditions())
    }
}

/// The lower of two limits, of which 0 means none.
fn lowest_limit<T: Ord + Default>(one: T, other: T) -> T {
    let limits = [one, other].into_iter().filter(|it| *it != T::default());
    limits.min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audience::AudienceError;
    use crate::scope::ScopeError;

    fn grant(audience: &str, scopes: &str) -> Grant {
        Grant {
            audience: audience.parse().unwrap(),
            scopes: scopes
                .split_whitespace()
                .map(|scope| scope.parse().unwrap())
                .collect(),
            max_ttl_seconds: 0,
            bearer: false,
            limited: None,
        }
    }

    fn permits(grant: &Grant, audience: &str, scopes: &str) -> bool {
        grant.permits(&audience.parse().unwrap(), &scopes.parse().unwrap())
    }

    #[test]
    fn a_grant_permits_a_token_only_if_the_audience_and_every_scope_match() {
        let files = grant("https://files.example/*", "files:* mail.read");
        for (audience, scopes, permitted) in [
            ("https://files.example/v1", "files:read mail.read", true),
            ("https://files.example/v1", "files:read:deep", true),
            ("https://files.example/v1", "", true),
            ("https://files.example/", "", false),
            ("https://files.example", "", false),
            ("https://files.example.evil/", "", false),
            ("https://files.example/v1", "files:", false),
            ("https://files.example/v1", "files", false),
            ("https://files.example/v1", "filesystem", false),
            ("https://files.example/v1", "mail.read.all", false),
            ("https://files.example/v1", "files:read mail.write", false),
        ] {
            let is = permits(&files, audience, scopes);
            assert_eq!(is, permitted, "{audience} {scopes}");
        }
    }

    #[test]
    fn an_intersection_has_the_narrower_of_each_limit() {
        let agent = Grant {
            bearer: true,
            ..grant("https://a/*", "files:* mail.read")
        };
        let person = Grant {
            max_ttl_seconds: 60,
            ..grant("https://a/b", "files:read mail.* pay")
        };
        let expected = Grant {
            max_ttl_seconds: 60,
            ..grant("https://a/b", "files:read mail.read")
        };
        assert_eq!(agent.intersect(&person, RuleKind::Tools), Some(expected));
        let elsewhere = grant("https://b", "files:*");
        assert_eq!(agent.intersect(&elsewhere, RuleKind::Tools), None);
    }

    #[test]
    fn a_grant_without_scopes_permits_tokens_without_scopes() {
        assert!(permits(&grant("*", ""), "any", ""));
        assert!(!permits(&grant("*", ""), "any", "read"));
        assert!(permits(&grant("*", "*"), "any", "read"));
    }

    #[test]
    fn a_narrowed_grant_does_not_cover_the_original() {
        let before = Grant {
            max_ttl_seconds: 300,
            bearer: true,
            ..grant("https://a/*", "files:* mail.read")
        };
        let after = |change: fn(&mut Grant)| {
            let mut after = before.clone();
            change(&mut after);
            after.covers(&before)
        };
        assert!(after(|_| {}));
        assert!(after(|grant| grant.audience = "*".parse().unwrap()));
        assert!(after(|grant| grant.scopes = vec!["*".parse().unwrap()]));
        assert!(after(|grant| grant.max_ttl_seconds = 0));
        assert!(after(|grant| grant.max_ttl_seconds = 301));
        assert!(!after(
            |grant| grant.audience = "https://a/b/*".parse().unwrap()
        ));
        assert!(!after(
            |grant| grant.audience = "https://a/b".parse().unwrap()
        ));
        assert!(!after(|grant| grant.scopes.truncate(1)));
        assert!(!after(|grant| grant.scopes.clear()));
        assert!(!after(|grant| grant.max_ttl_seconds = 299));
        assert!(!after(|grant| grant.bearer = false));
        let limited = |conditions: Conditions| {
            let limited = Some(Box::new(conditions));
            let changed = Grant {
                limited,
                ..before.clone()
            };
            (changed.covers(&before), before.covers(&changed))
        };
        let none = Conditions::default;
        assert_eq!(limited(none()), (true, true));
        assert_eq!(limited(Conditions { from: 5, ..none() }), (false, true));
        assert_eq!(limited(Conditions { until: 5, ..none() }), (false, true));
        let depth = Some(2);
        assert_eq!(limited(Conditions { depth, ..none() }), (false, true));
        let capped = grant("https://a/*", "files:* mail.read");
        assert!(!before.covers(&capped), "the cap may be above 300 seconds");
    }

    #[test]
    fn a_wildcard_is_allowed_only_at_the_end_after_a_separator() {
        for text in ["*", "https://a/*", "urn:x:*", "exact"] {
            assert_eq!(text.parse::<AudiencePattern>().unwrap().to_string(), text);
        }
        for text in [
            "a.*",
            "a*",
            "**",
            "*a",
            "a/*/b",
            "a/**",
            "https://*.example/",
        ] {
            let error = Err(AudienceError::Star);
            assert_eq!(text.parse::<AudiencePattern>(), error, "{text}");
        }
        for text in ["*", "files:*", "files/*", "files.*", "files"] {
            assert_eq!(text.parse::<ScopePattern>().unwrap().to_string(), text);
        }
        for text in ["files*", "files-*", "*:read", "a:*:b"] {
            let error = Err(ScopeError::Star);
            assert_eq!(text.parse::<ScopePattern>(), error, "{text}");
        }
        assert_eq!("".parse::<ScopePattern>(), Err(ScopeError::Empty));
        assert_eq!("a b:*".parse::<ScopePattern>(), Err(ScopeError::Character));
    }

    #[test]
    fn audiences_have_no_spaces_and_no_stars() {
        for (text, error) in [
            ("", AudienceError::Empty),
            ("a b", AudienceError::Character),
            ("a\u{7f}", AudienceError::Character),
            ("é", AudienceError::Character),
            ("a/*", AudienceError::Star),
            (&*"x".repeat(513), AudienceError::TooLong),
        ] {
            assert_eq!(text.parse::<Audience>(), Err(error), "{text:?}");
        }
        assert!("x".repeat(512).parse::<Audience>().is_ok());
    }
}
