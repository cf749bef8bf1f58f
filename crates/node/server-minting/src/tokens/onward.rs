//! Onward delegation: the agent that serves an audience exchanges its caller's token for a token
//! for another audience. This module has no side effects.
//!
//! An exchange cannot read the grants of earlier members of the delegation chain. So each mint
//! follows the audience's onward rules, and writes an *onward entry* into the token for each
//! audience that they lead to. An entry says what the chain may do at that audience, and a later
//! token can only narrow it. An exchange needs both an entry and a rule that still exists.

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
    let rules = form.iter().flat_map(|it| it.rules.onward());
    rules
        .filter(|it| scopes.contains(&it.scope))
        .cloned()
        .collect()
}

/// Prepares an exchange of the subject token for another audience. A token lists the audiences that
/// it may be exchanged for, with limits for each. Returns a copy of the subject token that has the
/// requested audience and its limits. Fails unless both the token's list and the operator's current
/// rules allow the request.
///
/// Returns `None` if the audience is unchanged, or if `agent` does not serve the subject token's
/// audience.
pub(super) fn substitute(
    (parent, extra): (&Claims, &ExtraClaims),
    agent: &SpiffeId,
    wanted: &TokenRequest,
    directory: &Directory,
) -> Result<Option<Claims>, NotDelegated> {
    if parent.aud == wanted.audience || directory.introspection_by(agent, &parent.aud).is_none() {
        return Ok(None);
    }
    let mut rules = rules_for(&parent.aud, &parent.scope, directory);
    let hint = (wanted.audience).near_miss_hint(rules.iter().map(|it| it.audience.clone()));
    rules.retain(|it| it.audience == wanted.audience);
    if rules.is_empty() {
        let audience = parent.aud.to_string();
        return Err(NotDelegated::Audience { audience, hint });
    }
    // Fail if the subject token has no entry for the requested audience, before checking scopes.
    // Without an entry, a request that names no scope defaults to the subject token's scopes, and
    // the check below would misleadingly report that no rule allows them.
    let no_entry = || NotDelegated::NoOnwardEntry(wanted.audience.clone());
    extra.onward_to(&wanted.audience).ok_or_else(no_entry)?;
    let is_allowed = |scope: &&Scope| rules.iter().any(|it| it.scopes.contains(scope));
    if let Some(scope) = wanted.scopes.iter().find(|it| !is_allowed(it)) {
        return Err(NotDelegated::NoOnwardRule(scope.clone()));
    }
    let entry = entry_for(extra, wanted).ok_or_else(no_entry)?;
    if wanted.bearer != Bearer::No && !entry.bearer {
        return Err(NotDelegated::OnwardBearer(entry.aud));
    }
    Ok(Some(with_entry(parent, entry)))
}

fn entry_for(extra: &ExtraClaims, wanted: &TokenRequest) -> Option<Onward> {
    let mut entries = extra.onward().into_iter();
    entries.find(|it| it.aud == wanted.audience && wanted.scopes.is_subset_of(&it.scope))
}

/// Returns a copy of the subject token with the audience and limits of `entry`. The copy keeps the
/// subject token's revision and also names the entry's grant sets, so revoking one of those sets
/// invalidates it.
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
        let (mut entries, mut followed) = (Vec::<Onward>::new(), 0);
        let mut rules = rules_for(&self.wanted.audience, &self.wanted.scopes, self.directory);
        loop {
            // This round's `rules` may add scopes only to entries from index `first` on. Earlier
            // entries must stay unchanged, because an exchange takes its default scopes from the
            // first entry for an audience.
            let first = entries.len();
            for OnwardRule {
                audience, scopes, ..
            } in &rules
            {
                for scope in scopes {
                    let has_scope = |it: &Onward| it.aud == *audience && it.scope.contains(scope);
                    let is_covered =
                        |it: &Onward| it.aud == *audience && scopes.is_subset_of(&it.scope);
                    let (earlier, own) = entries.split_at(first);
                    if *audience == self.wanted.audience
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

    /// Computes the onward entry for `audience`: what every member of the delegation chain may pass
    /// on there. Fails with the reason unless all of `scope` can be passed on.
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
        let wanted = TokenRequest {
            audience: audience.clone(),
            scopes: scope.clone(),
            bearer: Bearer::No,
            // Set `may_act` so that only grants that allow delegation match. It does not matter
            // which agent it names.
            narrowed: Restrictions {
                may_act: Some(agent.id.clone()),
                ..Restrictions::default()
            },
            ..self.wanted.clone()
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
                let given = entry_for(extra, &wanted).ok_or(NOT_DELEGATED)?;
                // Check now whether the entry's grant sets were revoked. The new token gets a newer
                // revision, so an earlier revocation would not apply to it.
                if !is_valid(&with_entry(claims, given.clone())) {
                    return Err(NOT_DELEGATED.to_owned());
                }
                let hops = u8::from(*claims.acting_agent() != agent.id);
                let depth = given.depth.map(|it| it.saturating_sub(hops));
                entry = Onward {
                    scope: entry.scope,
                    exp: exp.min(given.exp),
                    depth,
                    ..given
                };
            }
            Some(Delegator::Person(person)) if (person.is_barred)(audience) => {
                return Err(NOT_DELEGATED.to_owned());
            }
            Some(Delegator::Person(person)) => {
                let granted = find_for_person(
                    &wanted,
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
            find_grant(&wanted, filter, agent, directory, now).map_err(|why| why.to_string())?;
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

/// Adds `scope` to an existing entry for `audience` at index `first` or later, or else appends a
/// new entry. Grants are never combined, so scopes share an entry only if each member of the chain
/// has one grant that covers them all. The callback `entry` checks that.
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
    let mut own = entries
        .iter()
        .enumerate()
        .skip(first)
        .filter(|(_, it)| it.aud == *audience);
    let (index, new) =
        match own.find_map(|(index, it)| Some((index, with(it.scope.as_slice()).ok()?))) {
            Some(widened) => widened,
            None => (entries.len(), with(&[])?),
        };
    let others = entries.iter().enumerate().filter(|(at, _)| *at != index);
    if others.map(|(_, it)| it.json_len()).sum::<usize>() + new.json_len() > MAX_ENTRIES_BYTES {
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
