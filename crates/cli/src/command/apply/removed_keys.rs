//! Keys that were removed from an agent while it was suspended. That is how a stolen key is replaced,
//! and the files may still name it. The cluster's state does not remember such keys; its audit log
//! does.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::{Client, Error, v1};
use tonic::Code;

use super::{
    plan::{Change, Planned},
    registered::Registered,
};
use crate::{failure::Failure, span::Moment};

/// The commands that change the keys of agents or end suspensions.
const COMMANDS: [&str; 6] = [
    "RESUME",
    "REGISTER_AGENT",
    "REGISTER_AGENTS",
    "UPDATE_AGENT",
    "REMOVE_AGENT",
    "APPROVE",
];

/// Marks each key that the plan gives to an agent and that needs confirmation.
pub async fn mark(
    client: &Client,
    found: &Registered,
    planned: &mut [Planned],
) -> Result<(), Failure> {
    let of_agents = planned.iter().filter(|it| it.view.kind == "agent");
    let added: BTreeSet<String> = of_agents
        .flat_map(|it| it.view.added_keys.clone())
        .collect();
    if added.is_empty() {
        return Ok(());
    }
    let replay = match read(client, &added).await {
        Ok(events) => Some(Replay::of(events)),
        Err(Error::Refused(refusal)) if refusal.code == Code::PermissionDenied => None,
        Err(error) => return Err(error.into()),
    };
    for Planned { change, view } in planned {
        if !matches!(change, Change::Register(_) | Change::Update { .. }) {
            continue;
        }
        let known = found.agents.get(&view.name);
        let was_changed = known.is_some_and(|it| it.changed_at != it.registered_at);
        for key in &view.added_keys {
            let why = match &replay {
                Some(replay) => replay.objection(&view.name, key),
                None => was_changed.then(|| {
                    "may have been removed during a suspension: only an auditor can check that"
                        .into()
                }),
            };
            if let Some(why) = why {
                view.difference.push_str(&format!("; key {key} {why}"));
                view.keys_to_confirm.push(key.clone());
            }
        }
    }
    Ok(())
}

/// What an entry of the audit log did. Subjects are written as it has them: `owner:payments`.
#[derive(Debug)]
enum Event {
    Suspend(String),
    Resume(String),
    Register(String, Agent),
    /// An update, or a removal, which leaves no keys.
    Change(String, Agent, u64),
}

#[derive(Debug, Default)]
struct Agent {
    /// Its owners and grant sets.
    groups: Vec<String>,
    /// Those of its keys that the plan adds somewhere.
    keys: Vec<String>,
}

/// The events of the audit log, the oldest first; none if nothing was ever suspended.
async fn read(client: &Client, added: &BTreeSet<String>) -> Result<Vec<Event>, Error> {
    let mut all = Vec::new();
    for command in std::iter::once("SUSPEND").chain(COMMANDS) {
        let mut request = v1::ListHistoryRequest {
            command: command.to_owned(),
            page_size: 1_000,
            ..v1::ListHistoryRequest::default()
        };
        loop {
            let page = client.list_history(request.clone()).await?;
            for entry in &page.entries {
                all.extend(
                    events(entry, added)
                        .into_iter()
                        .map(|it| (entry.revision, it)),
                );
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        if all.is_empty() {
            break;
        }
    }
    all.sort_by_key(|(revision, _)| *revision);
    Ok(all.into_iter().map(|(_, event)| event).collect())
}

fn events(entry: &v1::HistoryEntry, added: &BTreeSet<String>) -> Vec<Event> {
    let is_retry = entry.decided_at < entry.revision;
    if !entry.done || is_retry {
        return Vec::new();
    }
    // An approval has the name and the details of the approved command as its last subject.
    let (command, details) = match entry.command.as_str() {
        "APPROVE" => (entry.about.last().and_then(|it| it.split_once(' '))).unwrap_or_default(),
        command => (command, entry.details.as_str()),
    };
    let agent = |details: &str| {
        let keys = details.split(' ').filter_map(|it| it.strip_prefix("key="));
        Agent {
            groups: Vec::new(),
            keys: keys
                .filter(|key| added.contains(*key))
                .map(Into::into)
                .collect(),
        }
    };
    let about = entry.about.iter();
    let id = about.clone().find_map(|it| it.strip_prefix("agent:"));
    let groups = about.filter(|it| it.starts_with("owner:") || it.starts_with("grant-set:"));
    let only = || Agent {
        groups: groups.cloned().collect(),
        ..agent(details)
    };
    match (command, id) {
        ("SUSPEND", _) => entry.about.iter().cloned().map(Event::Suspend).collect(),
        ("RESUME", _) => entry.about.iter().cloned().map(Event::Resume).collect(),
        ("REGISTER_AGENT", Some(id)) => vec![Event::Register(id.to_owned(), only())],
        ("UPDATE_AGENT" | "REMOVE_AGENT", Some(id)) => {
            vec![Event::Change(id.to_owned(), only(), entry.log_time_ms)]
        }
        ("REGISTER_AGENTS", _) => {
            let details = format!(" {details}");
            let parts = details.split(" agent=").filter_map(|it| it.split_once(' '));
            let register = |(id, details): (&str, &str)| {
                let fields = details.split(' ').filter_map(|word| word.split_once('='));
                let groups = fields.filter(|(name, _)| matches!(*name, "owner" | "grant-set"));
                let groups = groups
                    .map(|(kind, name)| format!("{kind}:{name}"))
                    .collect();
                Event::Register(
                    id.to_owned(),
                    Agent {
                        groups,
                        ..agent(details)
                    },
                )
            };
            parts.map(register).collect()
        }
        _ => Vec::new(),
    }
}

/// What the events show.
#[derive(Default)]
struct Replay {
    suspended: BTreeSet<String>,
    agents: BTreeMap<String, Agent>,
    /// The agent and the time of each key that was removed during a suspension, and not put back.
    removed: BTreeMap<String, (String, u64)>,
    /// Agents that were changed during a suspension, and whose keys before that are older than the
    /// audit log: the time, and the keys that they have had since.
    unknown: BTreeMap<String, (u64, BTreeSet<String>)>,
}

impl Replay {
    fn of(events: Vec<Event>) -> Self {
        let mut replay = Self::default();
        for event in events {
            match event {
                Event::Suspend(subject) => drop(replay.suspended.insert(subject)),
                Event::Resume(subject) => drop(replay.suspended.remove(&subject)),
                Event::Register(id, agent) => replay.put(id, agent),
                Event::Change(id, agent, at_ms) => {
                    replay.note_removals(&id, &agent, at_ms);
                    replay.put(id, agent);
                }
            }
        }
        replay
    }

    fn note_removals(&mut self, id: &str, after: &Agent, at_ms: u64) {
        let before = self.agents.get(id);
        let own = [format!("agent:{id}"), "everything".to_owned()];
        let groups = before.iter().flat_map(|it| &it.groups).chain(&after.groups);
        if !own
            .iter()
            .chain(groups)
            .any(|it| self.suspended.contains(it))
        {
            return;
        }
        let Some(before) = before else {
            self.unknown.insert(id.to_owned(), (at_ms, BTreeSet::new()));
            return;
        };
        for key in before.keys.iter().filter(|key| !after.keys.contains(key)) {
            self.removed.insert(key.clone(), (id.to_owned(), at_ms));
        }
    }

    fn put(&mut self, id: String, agent: Agent) {
        self.removed.retain(|key, _| !agent.keys.contains(key));
        if let Some((_, since)) = self.unknown.get_mut(&id) {
            since.extend(agent.keys.iter().cloned());
        }
        self.agents.insert(id, agent);
    }

    /// Why an agent should not get a key without confirmation.
    fn objection(&self, id: &str, key: &str) -> Option<String> {
        if let Some((from, at_ms)) = self.removed.get(key) {
            let at = Moment::format(*at_ms);
            return Some(format!(
                "was removed from {from} during a suspension, at {at}"
            ));
        }
        let (at_ms, _) = self
            .unknown
            .get(id)
            .filter(|(_, since)| !since.contains(key))?;
        Some(format!(
            "may have been removed during a suspension, at {}: the audit log lacks the earlier keys",
            Moment::format(*at_ms)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether `a` gets the key `old` only on confirmation. Each line is `COMMAND|about,…|details`.
    fn needs_confirmation(lines: &[&str]) -> bool {
        let entry = |line: &&str| {
            let parts: Vec<&str> = line.split('|').collect();
            let entry = v1::HistoryEntry {
                command: parts[0].to_owned(),
                about: parts[1].split(',').map(Into::into).collect(),
                details: parts[2].to_owned(),
                done: true,
                ..v1::HistoryEntry::default()
            };
            events(&entry, &["old".to_owned()].into())
        };
        let replay = Replay::of(lines.iter().flat_map(entry).collect());
        replay.objection("a", "old").is_some()
    }

    #[test]
    fn only_a_key_that_was_removed_during_a_suspension_needs_confirmation() {
        let register = "REGISTER_AGENT|agent:a,owner:o|key=old";
        let fleet = "REGISTER_AGENTS|agent:b,agent:a|agent=b owner=p agent=a owner=o key=old";
        let (stop, resume) = ("SUSPEND|agent:a|", "RESUME|agent:a|");
        let replace = "UPDATE_AGENT|agent:a,owner:o|key=new";
        let approved = "APPROVE|pending:1,agent:a,owner:o,UPDATE_AGENT key=new|";
        let put_back = "UPDATE_AGENT|agent:a,owner:o|key=old";
        for lines in [
            &[register, stop, replace, resume][..],
            &[register, stop, approved],
            &[register, "SUSPEND|everything|", replace],
            &[fleet, "SUSPEND|owner:o|", "REMOVE_AGENT|agent:a|"],
            // The registration has left the audit log.
            &[stop, replace, resume],
            // The key belonged to another agent.
            &[
                "REGISTER_AGENT|agent:b|key=old",
                "SUSPEND|agent:b|",
                "REMOVE_AGENT|agent:b|",
            ],
        ] {
            assert!(needs_confirmation(lines), "{lines:?}");
        }
        for lines in [
            &[register, replace][..],
            &[register, stop, resume, replace],
            &[fleet, "SUSPEND|owner:p|", replace],
            &[register, stop, replace, resume, put_back, replace],
            &[stop, put_back, resume, replace],
        ] {
            assert!(!needs_confirmation(lines), "{lines:?}");
        }
    }
}
