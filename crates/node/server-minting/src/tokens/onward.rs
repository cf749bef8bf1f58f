//! Onward delegation: the agent that serves an audience exchanges its caller's token for a token
//! for another audience. This module has no side effects.
//!
//! For example, an onward rule lets the agent that serves A call B. A token minted for A then gets
//! an *onward entry*, which says what the delegation chain may do at B. The token must carry this,
//! because an exchange cannot read the grants of earlier members of the chain. Later tokens can
//! only narrow the entry. An exchange for B needs both the entry and an onward rule that still
//! exists.

use chancery_authority::Directory;
use chancery_credential::{
    Audience, CertificateThumbprint, Claims, ExtraClaims, MAX_GRANT_SETS, Onward, OnwardRule,
    Restrictions, RuleKind, Scope, Scopes, SpiffeId,
};

use super::{
    authorize::{Bearer, GrantFilter, Granted, TokenRequest, cap, find_for_person, find_grant},
    chain::{NotDelegated, add_missing},
    delegate::Delegator,
    extra::Mint,
};

/// The maximum JSON size of a token's onward entries. Entries for audiences that are fewer hops
/// away are added first.
const MAX_ENTRIES_BYTES: usize = 2_048;

const NOT_DELEGATED: &str = "the subject token does not pass it on";

/// Returns the onward rules that apply to a token with this audience and these scopes.
fn rules_for(audience: &Audience, scopes: &Scopes, directory: &Directory) -> Vec<OnwardRule> {
    let form = directory.token_form(audience);
    let rules = form.iter().flat_map(|form| form.rules.onward());
    rules
        .filter(|rule| scopes.contains(&rule.scope))
        .cloned()
        .collect()
}

/// Returns the claims to use in place of the subject token's when it is exchanged for another
/// audience. They have the requested audience, and the limits of the token's onward entry for that
/// audience. Fails unless both an onward entry and a current onward rule allow the request.
///
/// Returns `None` if the audience is unchanged, or if `agent` does not serve the subject token's
/// audience.
pub(super) fn substitute(
    (parent, extra): (&Claims, &ExtraClaims),
    agent: &SpiffeId,
    requested: &TokenRequest,
    directory: &Directory,
) -> Result<Option<Claims>, NotDelegated> {
    if parent.aud == requested.audience || directory.introspection_by(agent, &parent.aud).is_none()
    {
        return Ok(None);
    }
    let mut rules = rules_for(&parent.aud, &parent.scope, directory);
    let hint = (requested.audience).near_miss_hint(rules.iter().map(|rule| rule.audience.clone()));
    rules.retain(|rule| rule.audience == requested.audience);
    if rules.is_empty() {
        let audience = parent.aud.to_string();
        return Err(NotDelegated::Audience { audience, hint });
    }
    // Check for a missing onward entry before checking scopes, to give the right error. Without an
    // entry, the requested scopes default to the subject token's, and the scope check would
    // misleadingly report that no rule allows them.
    let no_entry = || NotDelegated::NoOnwardEntry(requested.audience.clone());
    extra.onward_to(&requested.audience).ok_or_else(no_entry)?;
    for scope in requested.scopes.iter() {
        if !rules.iter().any(|rule| rule.scopes.contains(scope)) {
            return Err(NotDelegated::NoOnwardRule(scope.clone()));
        }
    }
    let entry = entry_for(extra, requested).ok_or_else(no_entry)?;
    if requested.bearer != Bearer::No && !entry.bearer {
        return Err(NotDelegated::OnwardBearer(entry.aud));
    }
    Ok(Some(with_entry(parent, entry)))
}

fn entry_for(extra: &ExtraClaims, requested: &TokenRequest) -> Option<Onward> {
    let mut entries = extra.onward().into_iter();
    entries.find(|entry| {
        entry.aud == requested.audience && requested.scopes.is_subset_of(&entry.scope)
    })
}

/// Returns a copy of the subject token's claims, with the audience and limits of `entry`. The copy
/// keeps the token's revision and adds the entry's grant sets. So if one of those sets was revoked
/// after the token was minted, the copy counts as revoked.
fn with_entry(parent: &Claims, entry: Onward) -> Claims {
    let restrictions = Restrictions {
        depth: parent
            .restrictions()
            .depth
            .into_iter()
            .chain(entry.depth)
            .min(),
        tool_calls: entry.tool_calls,
        ..Restrictions::default()
    };
    let mut set = parent.set.clone();
    add_missing(&mut set, &entry.set);
    Claims {
        aud: entry.aud,
        scope: entry.scope,
        exp: parent.exp.min(entry.exp),
        set,
        // A placeholder thumbprint is enough: an exchange checks only whether the subject token is
        // bound, not to which certificate.
        cnf: (!entry.bearer).then(|| CertificateThumbprint::from_bytes([0; 32])),
        narrowed: restrictions.boxed(),
        ..parent.clone()
    }
}

impl Mint<'_> {
    /// Computes a new token's onward entries: the other audiences for which it may be exchanged,
    /// with the limits at each. `restrictions` and `exp` are those of the new token.
    ///
    /// `is_valid` checks a copy of the subject token, made by `with_entry`, for revocations. `omit`
    /// is called with each scope that gets no entry, and the reason.
    pub(super) fn onward_entries(
        &self,
        restrictions: &Restrictions,
        exp: u64,
        is_valid: &dyn Fn(&Claims) -> bool,
        omit: &mut dyn FnMut(&Audience, &Scope, String),
    ) -> Vec<Onward> {
        let is_exchangeable = restrictions.depth != Some(0) && restrictions.transaction.is_none();
        let mut entries = Vec::<Onward>::new();
        let mut followed = 0;
        let mut rules = rules_for(
            &self.requested.audience,
            &self.requested.scopes,
            self.directory,
        );
        loop {
            // Each iteration handles the onward rules of one audience, and must not add scopes to
            // the entries of earlier iterations (those before `first`). That would change the
            // default scopes of an exchange, which come from the first entry for the requested
            // audience.
            let first = entries.len();
            for OnwardRule {
                audience, scopes, ..
            } in &rules
            {
                for scope in scopes {
                    let has_scope =
                        |entry: &Onward| entry.aud == *audience && entry.scope.contains(scope);
                    let is_covered = |entry: &Onward| {
                        entry.aud == *audience && scopes.is_subset_of(&entry.scope)
                    };
                    let (earlier, own) = entries.split_at(first);
                    if *audience == self.requested.audience
                        || earlier.iter().any(is_covered)
                        || own.iter().any(has_scope)
                    {
                        continue;
                    }
                    let entry = |scopes| self.entry(audience, scopes, exp, is_valid);
                    let added = match is_exchangeable {
                        true => add_scope(&mut entries, first, (audience, scope), entry),
                        false => Err("the token cannot be exchanged".to_owned()),
                    };
                    added.unwrap_or_else(|why| omit(audience, scope, why));
                }
            }
            let Some(next) = entries.get(followed) else {
                return entries;
            };
            rules = rules_for(&next.aud, &next.scope, self.directory);
            followed += 1;
        }
    }

    /// Computes the onward entry for `audience`, limited to what every member of the delegation
    /// chain may delegate at that audience. Fails with the reason if any scope in `scope` cannot be
    /// delegated.
    fn entry(
        &self,
        audience: &Audience,
        scope: Scopes,
        exp: u64,
        is_valid: &dyn Fn(&Claims) -> bool,
    ) -> Result<Onward, String> {
        let Self {
            agent,
            directory,
            now,
            ..
        } = *self;
        let requested = TokenRequest {
            audience: audience.clone(),
            scopes: scope.clone(),
            bearer: Bearer::No,
            // Set `may_act` so that only grants that allow delegation match. It does not matter
            // which agent it names.
            narrowed: Restrictions {
                may_act: Some(agent.id.clone()),
                ..Restrictions::default()
            },
            ..self.requested.clone()
        };
        let mut entry = Onward {
            aud: audience.clone(),
            scope,
            exp,
            bearer: true,
            set: Vec::new(),
            depth: None,
            tool_calls: Vec::new(),
        };
        match self.delegator {
            Some(Delegator::Agent { claims, extra, .. }) => {
                let given = entry_for(extra, &requested).ok_or(NOT_DELEGATED)?;
                // Drop the subject token's entry if one of its grant sets has been revoked. A later
                // check would miss that, because a revocation applies only to tokens that were
                // minted before it.
                if !is_valid(&with_entry(claims, given.clone())) {
                    return Err(NOT_DELEGATED.to_owned());
                }
                let hops = u8::from(*claims.acting_agent() != agent.id);
                let depth = given.depth.map(|depth| depth.saturating_sub(hops));
                entry = Onward {
                    scope: entry.scope,
                    exp: exp.min(given.exp),
                    depth,
                    ..given
                };
            }
            Some(Delegator::Person(person)) if (person.is_quarantined)(audience) => {
                return Err(NOT_DELEGATED.to_owned());
            }
            Some(Delegator::Person(person)) => {
                let granted = find_for_person(
                    &requested,
                    GrantFilter::default(),
                    &person.grant_set,
                    directory,
                    now,
                );
                let granted = granted.map_err(|why| why.to_string())?;
                limit(&mut entry, &granted, granted.ends_at(now))?;
            }
            None => {}
        }
        let filter = GrantFilter {
            connection: None,
            delegated: &entry.tool_calls,
        };
        let granted =
            find_grant(&requested, filter, agent, directory, now).map_err(|why| why.to_string())?;
        limit(
            &mut entry,
            &granted,
            now.saturating_add(cap(&granted, agent, self.settings, now)),
        )?;
        let is_usable =
            entry.exp > now && entry.depth != Some(0) && entry.set.len() <= MAX_GRANT_SETS;
        is_usable
            .then_some(entry)
            .ok_or_else(|| NOT_DELEGATED.to_owned())
    }
}

/// Adds `scope` to the onward entries for `audience`. Extends an entry at index `first` or later if
/// possible, and otherwise appends a new entry.
///
/// The callback `entry` builds the entry for a set of scopes. It fails unless each member of the
/// delegation chain has a single grant that covers the whole set.
fn add_scope(
    entries: &mut Vec<Onward>,
    first: usize,
    (audience, scope): (&Audience, &Scope),
    entry: impl Fn(Scopes) -> Result<Onward, String>,
) -> Result<(), String> {
    let with = |others: &[Scope]| {
        let scopes = Scopes::new(others.iter().chain([scope]).cloned());
        entry(scopes.map_err(|why| why.to_string())?)
    };
    let mut widened = None;
    for (index, existing) in entries.iter().enumerate().skip(first) {
        if existing.aud == *audience
            && let Ok(new) = with(existing.scope.as_slice())
        {
            widened = Some((index, new));
            break;
        }
    }
    let (index, new) = match widened {
        Some(widened) => widened,
        None => (entries.len(), with(&[])?),
    };
    let others = entries.iter().enumerate().filter(|(at, _)| *at != index);
    if others.map(|(_, entry)| entry.json_len()).sum::<usize>() + new.json_len() > MAX_ENTRIES_BYTES
    {
        return Err("the token has no room for more onward entries".to_owned());
    }
    match entries.get_mut(index) {
        Some(widened) => *widened = new,
        None => entries.push(new),
    }
    Ok(())
}

/// Narrows `entry` to the limits of `granted`, and to expire by `ends_at`. Fails if the two have no
/// tool calls in common.
fn limit(entry: &mut Onward, granted: &Granted, ends_at: u64) -> Result<(), String> {
    let conditions = granted.conditions();
    entry.exp = entry.exp.min(ends_at);
    entry.bearer &= granted.bearer;
    add_missing(&mut entry.set, granted.set.as_slice());
    entry.depth = entry.depth.into_iter().chain(conditions.depth).min();
    let common = RuleKind::default().intersect(&entry.tool_calls, &conditions.tool_calls);
    entry.tool_calls = common.ok_or(NOT_DELEGATED)?;
    Ok(())
}
