//! What an audience adds to its tokens: custom claims, onward delegation and a default lifetime.

use chancery_credential::{Audience, ClaimRule, OnwardRule};

use crate::command::details::Details;
use crate::state::encoding::Canonical;

/// The maximum number of custom claim rules per audience. Together with Chancery's own claims, a
/// token then stays below the 64 claims that verifiers accept.
const MAX_CLAIM_RULES: usize = 32;
/// The maximum number of bytes that custom claims may add to a token's JSON.
const MAX_CLAIMS_BYTES: usize = 2_048;
const MAX_ONWARD_RULES: usize = 16;

/// An audience's custom claims, onward delegation rules and default token lifetime. In an update, a
/// field that is `None` keeps its current value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRules {
    /// The custom claims, in order.
    pub claims: Option<Vec<ClaimRule>>,
    /// The other audiences that this audience's agent may call on behalf of its callers.
    pub onward: Option<Vec<OnwardRule>>,
    /// The tokens' default lifetime, in seconds, for requests that specify none. 0 selects the
    /// cluster's default.
    pub ttl_s: Option<u32>,
}

impl TokenRules {
    /// Whether nothing is set.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.claims.is_none() && self.onward.is_none() && self.ttl_s.is_none()
    }

    /// The custom claims.
    #[must_use]
    pub fn claims(&self) -> &[ClaimRule] {
        self.claims.as_deref().unwrap_or_default()
    }

    /// The rules that let this audience's agent call other audiences on behalf of its callers.
    #[must_use]
    pub fn onward(&self) -> &[OnwardRule] {
        self.onward.as_deref().unwrap_or_default()
    }

    /// Applies this update to `current`, and returns the resulting rules. An empty list or a
    /// lifetime of 0 becomes `None`.
    pub(super) fn applied_to(&self, current: Self) -> Self {
        let Self {
            claims,
            onward,
            ttl_s,
        } = self.clone();
        Self {
            claims: claims.or(current.claims).filter(|it| !it.is_empty()),
            onward: onward.or(current.onward).filter(|it| !it.is_empty()),
            ttl_s: ttl_s.or(current.ttl_s).filter(|it| *it != 0),
        }
    }

    /// Checks that the rules are valid for `audience`. The error says why they are not.
    pub(super) fn check(&self, audience: &Audience) -> Result<(), String> {
        let (claims, onward) = (self.claims(), self.onward());
        let bytes: usize = claims.iter().map(ClaimRule::json_len).sum();
        if claims.len() > MAX_CLAIM_RULES || bytes > MAX_CLAIMS_BYTES {
            return Err(
                "it can have at most 32 custom claim rules with 2048 bytes in all, counting \
                128 for each {tenant}"
                    .to_owned(),
            );
        }
        for (index, rule) in claims.iter().enumerate() {
            for earlier in claims.iter().take(index) {
                if let Some(why) = rule.conflict_with(earlier) {
                    return Err(format!("the claim rule `{rule}` {why} `{earlier}`"));
                }
            }
        }
        if onward.len() > MAX_ONWARD_RULES {
            return Err("it can have at most 16 onward rules".to_owned());
        }
        if let Some(rule) = onward.iter().find(|it| it.audience == *audience) {
            return Err(format!(
                "the onward rule `{rule}` must name another audience"
            ));
        }
        let targets = onward.iter().map(|it| &it.audience);
        let mut named = targets.chain((!self.is_empty()).then_some(audience));
        match named.find(|it| {
            it.connection_name().is_some() || it.is_for_assertions() || it.is_for_checks()
        }) {
            Some(it) => Err(format!(
                "`{it}` is reserved for a connection or for Chancery itself"
            )),
            None => Ok(()),
        }
    }

    /// Returns the custom claim rules in this update that could put new values in tokens, compared
    /// with `current`.
    ///
    /// That includes an unchanged rule if an earlier rule for the same claim has changed. Earlier
    /// rules take precedence, so the unchanged rule may apply to more tokens.
    pub(crate) fn new_claims<'a>(
        &'a self,
        current: &'a Self,
    ) -> impl Iterator<Item = &'a ClaimRule> {
        let up_to = |rules: &'a [ClaimRule], rule: &ClaimRule| {
            let earlier = rules.get(..rules.iter().position(|it| it == rule)?)?.iter();
            Some(Vec::from_iter(
                earlier.filter(|it| it.name == rule.name && !it.is_list),
            ))
        };
        let claims = self.claims();
        (claims.iter()).filter(move |rule| up_to(claims, rule) != up_to(current.claims(), rule))
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            claims,
            onward,
            ttl_s,
        } = self;
        let claims = claims.as_ref().map(|it| ("claims", details.words(it)));
        let onward = onward.as_ref().map(|it| ("onward", details.words(it)));
        for (name, rules) in claims.into_iter().chain(onward) {
            details.field(name, format_args!("[{rules}]"));
        }
        if let Some(ttl_s) = ttl_s {
            details.field("ttl-s", ttl_s);
        }
    }

    /// Adds the rules to the state's digest. Writes nothing if no rule is set, so that stored rows
    /// keep their digest.
    pub(super) fn encode(&self, out: &mut Canonical) {
        if !self.is_empty() {
            out.u8(3);
            out.list(self.claims(), |out, it| out.display(it));
            out.list(self.onward(), |out, it| out.display(it));
            out.u32(self.ttl_s.unwrap_or_default());
        }
    }
}
