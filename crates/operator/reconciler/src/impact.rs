//! Replays recorded calls against a plan, to find those that it would have refused.

use std::collections::{BTreeMap, BTreeSet};

use chancery_admin::{
    Failure,
    agent::get_agent,
    connection::{Registry, operations::Catalog},
    evidence::{Enforcer, Evidence, RecordedCall, Verdict, is_active},
    grant::audience,
};
use chancery_client::{Client, reasons, v1};
use chancery_connection::{AUDIENCE_PREFIX, Authority};
use serde::Serialize;

use crate::{
    plan::{Change, Planned},
    registered::Registered,
};

/// If more searches would be needed, one search reads all calls instead.
const MAX_SEARCHES: usize = 100;

/// Recorded calls that a change would or might have refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AffectedCalls {
    /// `refused`, or `cannot tell` if it depends on something that was not recorded.
    pub verdict: &'static str,
    pub agent: String,
    pub audience: String,
    pub call: String,
    pub count: u64,
}

/// Lists the affected calls in each change's view. `None` if no change takes access away.
pub async fn replay(
    client: &Client,
    planned: &mut [Planned],
    found: &mut Registered,
    since_ms: u64,
    now: u64,
) -> Result<Option<Evidence>, Failure> {
    let mut searches = BTreeSet::from_iter(planned.iter().flat_map(|it| searches_for(it, found)));
    if searches.is_empty() {
        return Ok(None);
    }
    let everything = (String::new(), String::new());
    if searches.len() > MAX_SEARCHES || searches.contains(&everything) {
        searches = [everything].into();
    }
    let mut evidence = Evidence::default();
    for (principal, audience) in searches {
        evidence
            .read(
                client,
                v1::ListCallsRequest {
                    principal,
                    audience,
                    since_ms,
                    ..v1::ListCallsRequest::default()
                },
            )
            .await?;
    }
    let mut missing = BTreeSet::from_iter(evidence.calls.keys().flat_map(|it| &it.principals));
    missing.retain(|id| id.starts_with("spiffe://") && !found.agents.contains_key(*id));
    for id in missing {
        match get_agent(client, id, String::new()).await {
            Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => {}
            agent => {
                found.agents.insert(id.clone(), agent?);
            }
        }
    }
    let registry = Registry::read(client, String::new()).await?;
    let catalog = Catalog::of(&registry);
    let steps = planned
        .iter()
        .enumerate()
        .map(|(at, it)| ((it.view.kind, it.view.name.as_str()), (at, &it.change)));
    let replay = Replay {
        steps: steps.collect(),
        found,
        now,
    };
    let mut affected = BTreeMap::<_, u64>::new();
    for (call, count) in &evidence.calls {
        if let Some((verdict, at)) = replay.worst(&Enforcer::of(&catalog, &call.audience)?, call) {
            let agent = call.principals.first().cloned().unwrap_or_default();
            *affected
                .entry((
                    at,
                    verdict,
                    agent,
                    call.audience.clone(),
                    call.action.clone(),
                ))
                .or_default() += count;
        }
    }
    for ((at, verdict, agent, audience, call), count) in affected {
        let verdict = if verdict == Verdict::Refused {
            "refused"
        } else {
            "cannot tell"
        };
        if let Some(step) = planned.get_mut(at) {
            step.view.affected_calls.push(AffectedCalls {
                verdict,
                agent,
                audience,
                call,
                count,
            });
        }
    }
    Ok(Some(evidence))
}

/// The principal and audience of each search that finds the calls that a change can affect.
fn searches_for(step: &Planned, found: &Registered) -> Vec<(String, String)> {
    let name = &step.view.name;
    let is_lost = |grant: &v1::Grant| !step.grants().contains(grant);
    let of_agent = vec![(name.clone(), String::new())];
    match &step.change {
        Change::RemoveAgent(_) => of_agent,
        Change::Update { spec, .. } => {
            let known = found.agents.get(name).and_then(|it| it.spec.as_ref());
            let loses = known.is_some_and(|it| {
                it.grants.iter().any(is_lost)
                    || it
                        .grant_sets
                        .iter()
                        .any(|set| !spec.grant_sets.contains(set))
            });
            if loses { of_agent } else { Vec::new() }
        }
        Change::PutGrantSet { .. } | Change::RemoveGrantSet(_) => {
            let lost = found
                .grant_sets
                .get(name)
                .into_iter()
                .flatten()
                .filter(|it| is_lost(it));
            lost.map(audience)
                .map(|it| {
                    (
                        String::new(),
                        if it.ends_with('*') {
                            String::new()
                        } else {
                            it.to_owned()
                        },
                    )
                })
                .collect()
        }
        Change::PutConnection(_) | Change::RemoveConnection(_) | Change::PutRoutes(_)
            if step.view.action != "add" =>
        {
            vec![(String::new(), format!("{AUDIENCE_PREFIX}{name}"))]
        }
        _ => Vec::new(),
    }
}

struct Replay<'a> {
    /// Each change and its position in the plan, by the object's kind and name.
    steps: BTreeMap<(&'a str, &'a str), (usize, &'a Change)>,
    found: &'a Registered,
    now: u64,
}

impl Replay<'_> {
    /// Unless the call stays allowed: its verdict, and the position of a change that causes it.
    fn worst(&self, enforcer: &Enforcer, call: &RecordedCall) -> Option<(Verdict, usize)> {
        let connection = call
            .audience
            .strip_prefix(AUDIENCE_PREFIX)
            .unwrap_or_default();
        let mut verdicts = Vec::new();
        match self.steps.get(&("connection", connection)) {
            Some(&(at, Change::PutConnection(put))) => {
                let mut hosts = put
                    .spec
                    .iter()
                    .flat_map(|it| &it.upstreams)
                    .filter_map(|it| Authority::of(it).ok());
                if call
                    .host
                    .parse::<Authority>()
                    .is_ok_and(|host| hosts.all(|it| it != host))
                {
                    verdicts.push((Verdict::Refused, at));
                }
            }
            Some(&(at, _)) => verdicts.push((Verdict::Refused, at)),
            None => {}
        }
        // A delegated call needs a grant of everyone in its chain.
        for (position, id) in call.principals.iter().enumerate() {
            let Some(before) = self.found.agents.get(id).and_then(|it| it.spec.as_ref()) else {
                // A person's grant set depends on claims, which are not recorded.
                let sets = self.found.grant_sets.keys().filter(|_| position > 0);
                verdicts.extend(
                    self.narrowed_set(sets, enforcer, call)
                        .map(|at| (Verdict::Unknown, at)),
                );
                continue;
            };
            let step = self.steps.get(&("agent", id.as_str()));
            let after = match step {
                Some((_, Change::Update { spec, .. })) => self.grants(spec, true),
                Some(_) => Vec::new(),
                None => self.grants(before, true),
            };
            let cause = self
                .narrowed_set(before.grant_sets.iter(), enforcer, call)
                .or(step.map(|it| it.0));
            verdicts.extend(cause.map(|at| {
                (
                    enforcer.compare(&self.grants(before, false), &after, call),
                    at,
                )
            }));
            // The request is not recorded, so it cannot be classified with other routes.
            if let Some(&(at, _)) = self.steps.get(&("routes", connection)) {
                let call = call.unclassified();
                if after
                    .iter()
                    .map(|it| enforcer.grant_verdict(it, &call))
                    .max()
                    == Some(Verdict::Unknown)
                {
                    verdicts.push((Verdict::Unknown, at));
                }
            }
        }
        verdicts
            .into_iter()
            .min()
            .filter(|it| it.0 != Verdict::Allowed)
    }

    /// The position of a change after which one of these grant sets may not allow the call.
    fn narrowed_set<'n>(
        &self,
        mut names: impl Iterator<Item = &'n String>,
        enforcer: &Enforcer,
        call: &RecordedCall,
    ) -> Option<usize> {
        names.find_map(|name| {
            let at = self.steps.get(&("grant set", name.as_str()))?.0;
            (enforcer.compare(&self.set(name, false), &self.set(name, true), call)
                != Verdict::Allowed)
                .then_some(at)
        })
    }

    /// An agent's active grants, with those of its grant sets before or after the plan.
    fn grants(&self, spec: &v1::AgentSpec, is_after: bool) -> Vec<v1::Grant> {
        let own = spec
            .grants
            .iter()
            .filter(|it| is_active(it, self.now))
            .cloned();
        own.chain(spec.grant_sets.iter().flat_map(|it| self.set(it, is_after)))
            .collect()
    }

    fn set(&self, name: &str, is_after: bool) -> Vec<v1::Grant> {
        let grants = match self.steps.get(&("grant set", name)).filter(|_| is_after) {
            Some((_, Change::PutGrantSet { grants, .. })) => Some(grants),
            Some(_) => None,
            None => self.found.grant_sets.get(name),
        };
        grants
            .into_iter()
            .flatten()
            .filter(|it| is_active(it, self.now))
            .cloned()
            .collect()
    }
}
