//! Converts the access that a pending change would add into messages for its approver.

use std::collections::HashSet;

use chancery_authority::{Effect, Gain, Grantee, Roles, Sensitivity, State};
use chancery_credential::{Grant, may_bypass_approval};
use chancery_wire::v1;
use prost::Message;

use super::agent_messages::grant_message;
use crate::federation::identity_providers::rule_message;

/// The size after which further gains of a command are only counted, so that a full queue fits into
/// one response.
const MAX_BYTES: usize = 32 * 1024;

/// Converts the access that a pending change adds into messages, sensitive ones first. Also returns
/// how many were omitted to limit the size.
pub(super) fn gain_messages(
    state: &State,
    sensitivity: &Sensitivity<'_>,
    effects: &[Effect],
) -> (Vec<v1::Gain>, u32) {
    let all = effects.iter().flat_map(|Effect { grantee, gains }| {
        (gains.iter()).map(move |gain| (is_sensitive(sensitivity, grantee, gain), grantee, gain))
    });
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(sensitive, ..)| !sensitive);
    let (mut messages, mut bytes, mut omitted) = (Vec::new(), 0, all.len());
    for &(sensitive, grantee, gain) in &all {
        if bytes > MAX_BYTES {
            break;
        }
        let (kind, value) = kind_and_value(gain);
        let reach = sensitivity.reach(grantee, gain);
        let bypassed = match gain {
            Gain::Grant(_) | Gain::GrantSet(_) => bypassed_approvals(state, grantee, &reach),
            _ => Vec::new(),
        };
        let mut seen = HashSet::new();
        let grants = reach.into_iter().map(grant_message);
        let grants = grants.filter(|grant| seen.insert(grant.encode_to_vec()));
        let message = v1::Gain {
            subject: grantee.to_string(),
            kind: kind.to_owned(),
            value,
            grants: grants.collect(),
            unprotected: unprotected(state, gain),
            rule: match gain {
                Gain::Rule(rule) => Some(rule_message(rule)),
                _ => None,
            },
            sensitive,
            agents: match grantee {
                Grantee::GrantSet(name) => state.agents_under(name),
                _ => 0,
            },
        };
        let without_approval = (!bypassed.is_empty()).then(|| v1::Gain {
            kind: "without-approval".to_owned(),
            value: String::new(),
            grants: bypassed,
            ..message.clone()
        });
        for message in [message].into_iter().chain(without_approval) {
            bytes += message.encoded_len();
            messages.push(message);
        }
        omitted -= 1;
    }
    (messages, u32::try_from(omitted).unwrap_or(u32::MAX))
}

/// The grantee's present grants with `approval=required` whose calls `gained` may allow without it.
fn bypassed_approvals(state: &State, grantee: &Grantee, gained: &[&Grant]) -> Vec<v1::Grant> {
    let (own, sets) = match grantee {
        Grantee::Agent {
            before: Some(terms),
            ..
        } => (&*terms.grants, &*terms.grant_sets),
        Grantee::GrantSet(name) => (&[][..], std::slice::from_ref(name)),
        _ => return Vec::new(),
    };
    let sets = sets.iter().filter_map(|name| state.grant_set(name));
    let present = own.iter().chain(sets.flat_map(|set| &set.grants));
    let is_bypassed = |held: &&Grant| {
        gained.iter().any(|plain| {
            plain.audience == held.audience
                && !plain.needs_approval()
                && may_bypass_approval(
                    &plain.conditions().tool_calls,
                    &held.conditions().tool_calls,
                )
        })
    };
    let held = present.filter(|it| it.needs_approval());
    held.filter(is_bypassed).map(grant_message).collect()
}

/// Whether added access is flagged as sensitive for the approver. Changes to whom the cluster
/// trusts always are, because they can open any audience.
fn is_sensitive(sensitivity: &Sensitivity<'_>, grantee: &Grantee, gain: &Gain) -> bool {
    match (grantee, gain) {
        (_, Gain::Rule(rule)) if rule.operators.is_some() => true,
        (
            Grantee::Agent { .. }
            | Grantee::GrantSet(_)
            | Grantee::Service { .. }
            | Grantee::Audience(_)
            | Grantee::Budget(_)
            | Grantee::Prices(_),
            _,
        )
        | (_, Gain::Rule(_)) => sensitivity.is_sensitive(grantee, gain),
        _ => true,
    }
}

/// The audiences that a change of the `sensitive` setting would remove from that list.
fn unprotected(state: &State, gain: &Gain) -> Vec<String> {
    let Gain::Setting {
        name: "sensitive",
        value,
    } = gain
    else {
        return Vec::new();
    };
    let present = state.settings().into_iter().flat_map(|it| &it.sensitive);
    let present = present.map(ToString::to_string);
    present
        .filter(|audience| !value.split(' ').any(|kept| kept == audience))
        .collect()
}

fn kind_and_value(gain: &Gain) -> (&'static str, String) {
    match gain {
        Gain::Registration => ("registration", String::new()),
        Gain::Grant(_) => ("grant", String::new()),
        Gain::GrantSet(name) => ("grant-set", name.to_string()),
        Gain::Rate(rate) => ("rate", rate.to_string()),
        Gain::Expiry(at) => ("expiry", at.to_string()),
        Gain::Key(key) => ("key", key.to_string()),
        Gain::EnrolmentSecret => ("enrolment-secret", String::new()),
        Gain::Owner(name) => ("owner", name.to_string()),
        Gain::LeavesOwner(name) => ("leaves-owner", name.to_string()),
        Gain::LeavesGrantSet(name) => ("leaves-grant-set", name.to_string()),
        Gain::Role(role) => ("role", Roles::of(&[*role]).as_typed()),
        Gain::WithoutPerson => ("without-person", String::new()),
        Gain::AnyTenant => ("any-tenant", String::new()),
        Gain::Onward(rule) => ("setting", format!("onward={rule}")),
        Gain::AllOwners => ("all-owners", String::new()),
        Gain::Audience(audience) => ("audience", audience.to_string()),
        Gain::Rule(_) => ("rule", String::new()),
        Gain::Setting {
            name: name @ ("budget" | "price"),
            value,
        } => (*name, value.clone()),
        // Tables join lines, which would hide where a comment ends.
        Gain::Setting {
            name: "routes",
            value,
        } => ("setting", format!("routes={value:?}")),
        Gain::Setting { name, value } => ("setting", format!("{name}={value}")),
    }
}
