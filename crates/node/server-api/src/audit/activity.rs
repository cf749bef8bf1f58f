//! `ActivityService`: the recent activity of agents.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_activity::{Activity, AgentActivity, CallEvidence, Kind, RateWindow, UsedResource};
use chancery_authority::{AgentRecord, State};
use chancery_credential::{AudiencePattern, Grant, OwnerName, SpiffeId};
use chancery_records::GrantUsed;
use chancery_server_activity::AgentsActivity;
use chancery_server_listener::{caller::QuotaKey, scheduler::FairScheduler};
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    peer::forward_request::Call,
    v1::{self, activity_service_server::ActivityService},
};
use futures::future::OptionFuture;
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::{
    Components,
    cluster::core_queries::ask_core,
    page::{self, PAGE_BYTES},
    split,
};

/// The maximum number of agents that one page examines, whether or not they match.
const MAX_LOOKED_AT: usize = 1_000;
/// The `kind` of an entry whose `first_at` and `last_at` are the period in which the calls under
/// the grant of the same `name` were reported.
const REPORTING: &str = "reporting";

/// The `ActivityService` of a node.
pub(crate) struct Activities {
    pub replica: Replica,
    pub scheduler: FairScheduler,
    pub activity: Arc<AgentsActivity>,
}

/// An agent, with the keys and grants of its registration.
struct Registered {
    record: Arc<AgentRecord>,
    held: Vec<UsedResource>,
}

#[tonic::async_trait]
impl ActivityService for Activities {
    async fn list(
        &self,
        request: Request<v1::ListActivityRequest>,
    ) -> Result<Response<v1::ListActivityResponse>, Status> {
        let (caller, mut message) = split(request)?;
        if self.activity.has_table() {
            let caller = QuotaKey::of(&caller.identity);
            return self
                .list_local(Some(caller), message)
                .await
                .map(Response::new);
        }
        // Forward this node's revision as `min_revision`, so that the core node answers from state
        // that is at least as recent.
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        message.min_revision = (self.replica).token_for(self.replica.consensus.view().revision());
        let call = Call::ListActivity(message.encode_to_vec().into());
        ask_core(&self.replica, call).await.map(Response::new)
    }
}

impl Activities {
    pub(crate) fn of(node: &Components) -> Self {
        Self {
            replica: node.replica.clone(),
            scheduler: node.scheduler.clone(),
            activity: node.activity.clone(),
        }
    }

    /// Lists agents' activity from this node's own table. `caller` is `None` if another node
    /// forwarded the request.
    pub(crate) async fn list_local(
        &self,
        caller: Option<QuotaKey>,
        message: v1::ListActivityRequest,
    ) -> Result<v1::ListActivityResponse, Status> {
        let size = parse::page_size(message.page_size)?;
        let one: Option<SpiffeId> = parse::optional("agent", &message.agent)?;
        let owner: Option<OwnerName> = parse::optional("owner", &message.owner)?;
        let after: Option<SpiffeId> = parse::optional("page_token", &message.page_token)?;
        let unused_s = match message.unused_for {
            Some(span) => Duration::try_from(span)
                .map_err(|error| parse::invalid("unused_for", error))?
                .as_secs(),
            None => 0,
        };
        let now = self.activity.now();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let is_listed = |record: &Arc<AgentRecord>| {
            (owner.as_ref()).is_none_or(|owner| record.terms.owners.contains(owner))
        };
        // Unused agents are filtered after the state lock is released, so a page may be short.
        let size = if unused_s == 0 { size } else { MAX_LOOKED_AT };
        let name = |record: &Arc<AgentRecord>| record.id.to_string();
        let find = |state: &State| match &one {
            Some(id) => page::find(state.agent(id).cloned().into_iter(), size, is_listed, name)
                .map(|record| Registered {
                    held: held(state, &record),
                    record,
                }),
            None => {
                let records = state.agents_after(after.as_ref()).cloned();
                page::find(records, size, is_listed, name).map(|record| Registered {
                    record,
                    held: Vec::new(),
                })
            }
        };
        let (found, revision) = self.replica.read_state(find).await?;
        let _permit = OptionFuture::from(caller.map(|it| self.scheduler.take(it))).await;
        let name = |agent: &Registered| agent.record.id.to_string();
        let entry = |agent: &Registered| self.entry(agent, one.is_some(), now);
        let (mut agents, next_page_token) = found.page(PAGE_BYTES, name, entry);
        let since = self.activity.read(Activity::since);
        // An agent that was registered within the last `unused_s` seconds does not count as unused.
        let by = now.saturating_sub(unused_s);
        agents.retain(|agent| {
            let is_unused = |table: &Activity| {
                let known = agent.agent.parse().ok().and_then(|id| table.agent(&id));
                let last = known.map_or(0, AgentActivity::last_active).max(since);
                last <= by && table.was_registered_by(agent.registered_at, by)
            };
            unused_s == 0 || self.activity.read(is_unused)
        });
        Ok(v1::ListActivityResponse {
            consistency_token: self.replica.token_for(revision),
            agents,
            next_page_token,
            nodes: self.nodes(),
            known_since: since,
        })
    }

    fn entry(&self, agent: &Registered, has_uses: bool, now: u64) -> v1::AgentActivity {
        let known = self
            .activity
            .read(|table| table.agent(&agent.record.id).cloned());
        let known = known.unwrap_or_default();
        let at = |seconds: u64| (seconds != 0).then_some(seconds);
        v1::AgentActivity {
            agent: agent.record.id.to_string(),
            owners: (agent.record.terms.owners.iter())
                .map(ToString::to_string)
                .collect(),
            registered_at: agent.record.registered_at.0,
            last_at: at(known.last),
            known_since: at(known.first),
            minted_hour: known.pace.present(RateWindow::Hour, now),
            minted_day: known.pace.present(RateWindow::Day, now),
            busiest_hour: known.pace.busiest(RateWindow::Hour),
            busiest_day: known.pace.busiest(RateWindow::Day),
            refused: known.refused,
            calls: known.calls.as_deref().map(|calls| v1::CallActivity {
                last_at: calls.last,
                hour: calls.pace.present(RateWindow::Hour, now),
                day: calls.pace.present(RateWindow::Day, now),
                busiest_hour: calls.pace.busiest(RateWindow::Hour),
                busiest_day: calls.pace.busiest(RateWindow::Day),
                refused: calls.refused,
            }),
            changed_by: (self.activity)
                .read(|table| table.reached_by(agent.record.changed_at.0))
                .filter(|_| has_uses),
            uses: match has_uses {
                true => uses(&known, &agent.held, |pattern| {
                    (self.activity)
                        .read(|table| known.call_evidence(pattern, &table.reporting, now))
                }),
                false => Vec::new(),
            },
        }
    }

    fn nodes(&self) -> Vec<v1::ReportingNode> {
        let own = self.replica.consensus.node();
        let members = self.replica.consensus.read_state(|state| {
            let members = state
                .permanent_nodes()
                .filter(|node| node.stands() && node.number != own);
            members.cloned().collect::<Vec<_>>()
        });
        let reported = |number| {
            let ago = self.activity.reported(number)?;
            u64::try_from(ago.as_millis()).ok()
        };
        let node = members.into_iter().map(|node| v1::ReportingNode {
            number: node.number.0,
            name: node.name.to_string(),
            reported_ms: reported(node.number),
        });
        node.collect()
    }
}

/// The keys and grants of a registration, under the names by which they are counted.
fn held(state: &State, record: &AgentRecord) -> Vec<UsedResource> {
    let grant = |set: Option<_>, grant: &Grant| UsedResource {
        kind: Kind::Grant,
        name: GrantUsed {
            set,
            audience: grant.audience.clone(),
        }
        .to_string()
        .into(),
    };
    let own = record.terms.grants.iter().map(|it| grant(None, it));
    let sets = record.terms.grant_sets.iter();
    let shared = sets
        .filter_map(|name| state.grant_set(name))
        .flat_map(|set| {
            let name = Some(set.name.clone());
            set.grants.iter().map(move |it| grant(name.clone(), it))
        });
    let keys = record.keys.iter().map(|key| UsedResource {
        kind: Kind::Key,
        name: key.to_string().into(),
    });
    own.chain(shared).chain(keys).collect()
}

/// Lists the resources that an agent has used, its unused keys and grants, and the periods in which
/// calls were reported for its grants.
fn uses(
    known: &AgentActivity,
    held: &[UsedResource],
    evidence: impl Fn(&AudiencePattern) -> CallEvidence,
) -> Vec<v1::AgentUse> {
    let mut uses: BTreeMap<&UsedResource, v1::AgentUse> = BTreeMap::new();
    let entry = |thing: &UsedResource| v1::AgentUse {
        kind: thing.kind.as_str().to_owned(),
        name: thing.name.to_string(),
        held: held.contains(thing),
        ..v1::AgentUse::default()
    };
    for thing in held {
        uses.insert(thing, entry(thing));
    }
    for used in known
        .uses
        .iter()
        .filter(|it| it.thing.kind != Kind::Prefetched)
    {
        let entry = uses
            .entry(&used.thing)
            .or_insert_with(|| entry(&used.thing));
        entry.first_at = Some(used.first);
        entry.last_at = Some(used.last);
        entry.minted = used.minted;
    }
    let mut periods = Vec::new();
    for (thing, entry) in &mut uses {
        let Some(evidence) = audiences_of(thing).as_ref().map(&evidence) else {
            continue;
        };
        entry.calls_reported = evidence.reported.is_some();
        // An accepted call shows that a token file was used, even if nobody saw it being opened.
        if thing.kind == Kind::Grant
            && let Some(prefetched) = known
                .of(Kind::Prefetched)
                .find(|it| it.thing.name == thing.name)
            && let Some(called) = evidence.last_call.filter(|it| *it >= prefetched.first)
        {
            entry.first_at = entry.first_at.or(Some(prefetched.first));
            entry.last_at = entry.last_at.max(Some(called.min(prefetched.last)));
            entry.minted = entry.minted.max(1);
        }
        // A call does not name its grant, so it counts for each matching grant that has been used.
        if entry.minted > 0 {
            (entry.calls, entry.last_call_at) = (evidence.calls, evidence.last_call);
        }
        if let Some((since, until)) = evidence.reported
            && thing.kind == Kind::Grant
        {
            periods.push(v1::AgentUse {
                kind: REPORTING.to_owned(),
                name: entry.name.clone(),
                first_at: Some(since),
                last_at: Some(until),
                calls_reported: true,
                ..v1::AgentUse::default()
            });
        }
    }
    uses.into_values().chain(periods).collect()
}

/// Parses the audience pattern in the name of a used audience or grant; `None` for other kinds.
fn audiences_of(thing: &UsedResource) -> Option<AudiencePattern> {
    match thing.kind {
        // The name may begin with that of a grant set, and a pattern contains no space.
        Kind::Audience | Kind::Grant => thing.name.rsplit(' ').next()?.parse().ok(),
        Kind::Key | Kind::Network | Kind::Delegator | Kind::Prefetched => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefetched_grant_is_used_once_a_service_accepts_a_call() {
        let named = |kind| UsedResource {
            kind,
            name: "https://mail.example".into(),
        };
        let mut known = AgentActivity::default();
        known.uses.push(chancery_activity::Use {
            thing: named(Kind::Prefetched),
            first: 10,
            last: 30,
            minted: 3,
        });
        for (last_call, used) in [(None, None), (Some(5), None), (Some(20), Some(20))] {
            let listed = uses(&known, &[named(Kind::Grant)], |_| CallEvidence {
                last_call,
                ..CallEvidence::default()
            });
            assert_eq!(listed.len(), 1);
            assert_eq!((listed[0].last_at, listed[0].last_call_at), (used, used));
        }
    }
}
