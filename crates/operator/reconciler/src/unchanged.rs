//! Keeps an entry that has not changed from granting more each time that it is applied.
//!
//! The text of an entry can mean more today than when it was first applied: a duration counts from
//! now, and 0.2.0 gave a meaning to `?` and `~` in argument names. What the cluster has then stays.

use std::collections::BTreeSet;

use chancery_admin::{
    Failure,
    agent::normalized,
    grant::audience,
    pages,
    time::{Expiry, instant},
};
use chancery_client::{Client, ToolLimit, v1};

use crate::{files::DesiredState, registered::Registered};

/// Which times of a grant the file gives as durations.
#[derive(Debug, Clone, Copy, Default)]
pub struct Durations {
    from: bool,
    until: bool,
}

impl Durations {
    pub fn of(grant: &str) -> Self {
        let has = |option: &str| {
            let words = grant.split_ascii_whitespace();
            words
                .filter_map(|word| word.strip_prefix(option))
                .any(is_duration)
        };
        Self {
            from: has("from="),
            until: has("until="),
        }
    }
}

pub fn is_duration(time: &str) -> bool {
    matches!(time.parse(), Ok(Expiry::In(_)))
}

/// Gives unchanged entries the times and rules that the cluster has. Returns a note for each one.
pub fn keep(desired: &mut DesiredState, found: &Registered) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, grants) in &mut desired.grant_sets {
        if let Some((stored, durations)) = found
            .grant_sets
            .get(name)
            .zip(desired.set_durations.get(name))
        {
            let kept = keep_grants(grants, durations, stored);
            notes.extend(kept.iter().map(|note| format!("grant set {name}: {note}")));
        }
    }
    for (id, agent) in &mut desired.agents {
        let Some(stored) = found.agents.get(id).and_then(|it| it.spec.as_ref()) else {
            continue;
        };
        let mut kept = keep_grants(&mut agent.spec.grants, &agent.durations, &stored.grants);
        if agent.expires_is_duration && (1..=agent.spec.expires_at).contains(&stored.expires_at) {
            agent.spec.expires_at = stored.expires_at;
            kept.push(duration_note("expires", stored.expires_at));
        }
        notes.extend(kept.iter().map(|note| format!("agent {id}: {note}")));
    }
    notes
}

fn duration_note(what: &str, time: u64) -> String {
    format!(
        "`{what}` stays at {}, because a duration counts from when it was first applied. To make \
         it later, write a timestamp",
        instant(time).unwrap_or_default()
    )
}

fn keep_grants(
    wanted: &mut [v1::Grant],
    durations: &[Durations],
    stored: &[v1::Grant],
) -> Vec<String> {
    // Grants that differ only in their times are paired in the order of those times.
    let mut stored: Vec<_> = stored.iter().collect();
    stored.sort_by_key(|grant| (has_released_names(grant), grant.until, grant.from));
    let mut wanted: Vec<_> = wanted.iter_mut().zip(durations).collect();
    wanted.sort_by_key(|(grant, it)| (it.until, it.from, grant.until, grant.from));

    let (mut notes, mut unpaired) = (Vec::new(), Vec::new());
    for (grant, &durations) in wanted {
        let entry = identity(grant.clone(), durations);
        let is_same = |it: &&v1::Grant| identity(as_read_today(it), durations) == entry;
        let Some(index) = stored.iter().position(is_same) else {
            unpaired.push((grant, durations));
            continue;
        };
        let known = stored.remove(index);
        let audience = audience(known);
        keep_times(grant, durations, known, &mut notes);
        if has_released_names(known) {
            grant.tool_calls.clone_from(&known.tool_calls);
            notes.push(format!(
                "the grant for {audience} was stored before 0.2.0, when `?` and `~` were part of \
                 an argument's name, and keeps that meaning. For an optional argument or a \
                 pattern, remove the grant, apply the files, and add it again"
            ));
        }
    }
    // The cluster's grant may have changed instead of the file's, for example by `chancery disallow`.
    stored.retain(|known| known.until != 0);
    for (grant, durations) in unpaired {
        if let Some(known) = stored
            .iter()
            .find(|known| audience(known) == audience(grant))
        {
            keep_times(grant, durations, known, &mut notes);
        }
    }
    notes
}

/// Keeps the known grant's times, unless the file's durations now give earlier ones.
fn keep_times(
    grant: &mut v1::Grant,
    durations: Durations,
    known: &v1::Grant,
    notes: &mut Vec<String>,
) {
    for (option, is_duration, time, kept) in [
        ("from", durations.from, &mut grant.from, known.from),
        ("until", durations.until, &mut grant.until, known.until),
    ] {
        if is_duration && (1..=*time).contains(&kept) {
            *time = kept;
            notes.push(format!(
                "for {}, {}",
                audience(known),
                duration_note(option, kept)
            ));
        }
    }
}

/// What stays the same about a grant when its text is read again later.
fn identity(mut grant: v1::Grant, durations: Durations) -> Vec<v1::Grant> {
    if durations.from {
        grant.from = grant.from.min(1);
    }
    if durations.until {
        grant.until = grant.until.min(1);
    }
    let spec = v1::AgentSpec {
        grants: vec![grant],
        ..v1::AgentSpec::default()
    };
    normalized(spec).grants
}

/// Whether an argument has a name that only releases before 0.2.0 could write.
fn has_released_names(grant: &v1::Grant) -> bool {
    let mut arguments = grant.tool_calls.iter().flat_map(|rule| &rule.arguments);
    arguments.any(|it| it.name.ends_with('?') || it.name.contains('~'))
}

/// The grant that this release makes of a stored grant's text.
fn as_read_today(stored: &v1::Grant) -> v1::Grant {
    let mut grant = stored.clone();
    if has_released_names(stored) {
        for rule in &mut grant.tool_calls {
            if let Ok(ToolLimit(read)) = ToolLimit(rule.clone()).to_string().parse() {
                *rule = read;
            }
        }
    }
    grant
}

/// Leaves out the agents whose registration has ended, and returns a note for each one. The cluster
/// forgets them, so they would look new. `now` is in seconds since the Unix epoch.
pub async fn omit_expired(
    client: &Client,
    desired: &mut DesiredState,
    found: &Registered,
    now: u64,
) -> Result<Vec<String>, Failure> {
    let unregistered = || {
        desired
            .agents
            .iter()
            .filter(|(id, _)| !found.agents.contains_key(*id))
    };
    let past = unregistered().filter(|(_, it)| (1..=now).contains(&it.spec.expires_at));
    let mut ended: BTreeSet<_> = past.map(|(id, _)| id.clone()).collect();

    let uncertain = unregistered().filter(|(_, it)| it.expires_is_duration);
    let uncertain: BTreeSet<_> = uncertain.map(|(id, _)| id.as_str()).collect();
    if !uncertain.is_empty() {
        let (registered, is_complete) = once_registered(client, &uncertain).await?;
        let mut unknown = uncertain.iter().filter(|id| !registered.contains(**id));
        if let Some((id, agent)) = unknown.find_map(|id| desired.agents.get_key_value(*id))
            && !is_complete
        {
            return Err(Failure::usage(format_args!(
                "agent {id} is not registered, and its `expires` is a duration. The audit log does \
                 not show whether it is new or has expired, because it is incomplete or you are \
                 not an auditor; nothing was changed"
            ))
            .next(format_args!(
                "to register the agent, write `expires = \"{}\"`; if it has expired, remove its entry",
                instant(agent.spec.expires_at).unwrap_or_default()
            )));
        }
        ended.extend(registered);
    }
    desired.agents.retain(|id, _| !ended.contains(id));
    let note = |id| {
        format!(
            "agent {id} is not registered, because its time has ended. Remove its entry, or set \
             `expires` to a timestamp in the future"
        )
    };
    Ok(ended.into_iter().map(note).collect())
}

/// Those of the agents that the audit log shows to have been registered, and whether the log goes
/// back to the cluster's creation.
async fn once_registered(
    client: &Client,
    agents: &BTreeSet<&str>,
) -> Result<(BTreeSet<String>, bool), Failure> {
    let mut registered = BTreeSet::new();
    for command in ["REGISTER_AGENT", "REGISTER_AGENTS"] {
        let request = v1::ListHistoryRequest {
            command: command.to_owned(),
            page_size: 1_000,
            ..v1::ListHistoryRequest::default()
        };
        let read = pages::for_each(client, request, |entry| {
            let ids = entry
                .about
                .iter()
                .filter_map(|it| it.strip_prefix("agent:"));
            let ids = ids.filter(|id| entry.done && agents.contains(id));
            registered.extend(ids.map(str::to_owned));
        });
        match read.await {
            Err(chancery_client::Error::Refused(_)) => return Ok((registered, false)),
            read => read?,
        }
    }
    let creation = v1::ListHistoryRequest {
        actor: "birth".to_owned(),
        ..v1::ListHistoryRequest::default()
    };
    let is_complete = !pages::all(client, creation).await?.is_empty();
    Ok((registered, is_complete))
}

#[cfg(test)]
mod tests {
    use chancery_admin::grant::Grant;

    use super::*;

    const HOUR: u64 = 3_600;

    fn parsed(text: &str) -> v1::Grant {
        text.parse::<Grant>().unwrap().0
    }

    /// The grant as it was stored by an `apply` some hours ago.
    fn applied(text: &str, hours_ago: u64) -> v1::Grant {
        let mut grant = parsed(text);
        grant.from = grant.from.saturating_sub(hours_ago * HOUR);
        grant.until = grant.until.saturating_sub(hours_ago * HOUR);
        grant
    }

    fn kept(texts: &[&str], stored: &[v1::Grant]) -> Vec<v1::Grant> {
        let mut wanted: Vec<_> = texts.iter().copied().map(parsed).collect();
        let durations: Vec<_> = texts.iter().copied().map(Durations::of).collect();
        keep_grants(&mut wanted, &durations, stored);
        wanted
    }

    #[test]
    fn unchanged_durations_keep_their_times_even_after_they_have_ended() {
        let texts = [
            "mail send until=8h",
            "mail send until=1h",
            "pay b a from=2h until=3h",
        ];
        let stored = texts.map(|text| applied(text, 5));
        assert_eq!(kept(&texts, &stored), stored);
    }

    #[test]
    fn only_a_timestamp_extends_temporary_access_to_an_audience() {
        let stored = [applied("mail send until=8h", 2), parsed("pay send")];
        let until = |text| kept(&[text], &stored)[0].until;
        assert!(until("mail send until=1h") < stored[0].until);
        assert_eq!(until("mail send until=90d"), stored[0].until);
        assert_eq!(until("mail send read until=8h"), stored[0].until);
        assert!(until("chat send until=8h") > stored[0].until);
        assert_eq!(until("mail send until=2100-01-01T00:00:00Z"), 4_102_444_800);
        assert!(until("pay send until=8h") > 0);
    }

    #[test]
    fn an_argument_name_of_an_earlier_release_does_not_become_optional() {
        let text = "mail send tool=t(dry_run?=true) until=8h";
        let mut stored = applied("mail send tool=t(dry_run=true) until=8h", 1);
        stored.tool_calls[0].arguments[0].name.push('?');
        assert_eq!(kept(&[text], &[stored.clone()]), [stored.clone()]);

        // `chancery allow` has added the grant with today's meaning.
        let optional = applied(text, 1);
        assert_eq!(kept(&[text], &[stored, optional.clone()]), [optional]);
    }
}
