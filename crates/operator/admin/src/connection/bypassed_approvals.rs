//! Warns when one grant allows calls for which another has `approval=required`. That may be intended,
//! as for small refunds, so it is never an error.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::{Client, reasons, v1};
use chancery_connection::rule_from_message;
use chancery_credential::{RuleKind, ToolCalls, may_bypass_approval};

use super::grants::connection_of;
use crate::{
    Failure, Reporter, Warning,
    grant::{GrantView, audience, needs_approval},
    pages::ListRequest as _,
    time::now,
};

/// The most pages of 1,000 agents that are read for one grant set.
const MAX_PAGES: usize = 10;

/// Compares the grants of one agent or grant set with each other.
pub fn warn_within(grants: &[v1::Grant], notes: &dyn Reporter) {
    warnings(grants, grants).for_each(|it| notes.warn(Warning::BypassedApproval, &it));
}

/// Compares the grants that agents have from different sources, as they will be once `agents` and
/// `sets` are written. The sources are an agent's own grants, and each of its grant sets.
pub async fn warn_across_sets(
    client: &Client,
    agents: &[&v1::AgentSpec],
    sets: &[(&str, &[v1::Grant])],
    notes: &dyn Reporter,
) {
    let sets_after = sets
        .iter()
        .map(|&(name, grants)| (name.to_owned(), grants.to_vec()));
    let mut comparison = Comparison {
        client,
        sets: sets_after.collect(),
        found: BTreeMap::new(),
    };
    let outcome = comparison.of_write(agents, sets).await;
    for (warning, agents) in comparison.found {
        let first = agents.first().map_or("", String::as_str);
        notes.warn(
            Warning::BypassedApproval,
            &match agents.len().saturating_sub(1) {
                0 => format!("agent {first}: {warning}"),
                more => format!("agent {first} and {more} more: {warning}"),
            },
        );
    }
    if let Err(failure) = outcome {
        notes.warn(
            Warning::BypassedApproval,
            &format!(
                "not every agent was checked for grants that bypass `approval=required`: {}",
                failure.message
            ),
        );
    }
}

struct Comparison<'a> {
    client: &'a Client,
    /// The grant sets that are being written, or have been read.
    sets: BTreeMap<String, Vec<v1::Grant>>,
    /// Each warning, and the agents that it applies to.
    found: BTreeMap<String, BTreeSet<String>>,
}

impl Comparison<'_> {
    async fn of_write(
        &mut self,
        agents: &[&v1::AgentSpec],
        sets: &[(&str, &[v1::Grant])],
    ) -> Result<(), Failure> {
        for agent in agents {
            self.of_agent(agent).await?;
        }
        let written = BTreeSet::from_iter(agents.iter().map(|it| it.id.as_str()));
        let mut outcome = Ok(());
        for (name, grants) in sets {
            if grants.iter().any(|it| connection_of(it).is_some()) {
                outcome = outcome.and(self.of_members(name, &written).await);
            }
        }
        outcome
    }

    async fn of_members(&mut self, set: &str, except: &BTreeSet<&str>) -> Result<(), Failure> {
        let mut request = v1::ListRequest {
            grant_set: set.to_owned(),
            page_size: 1_000,
            ..Default::default()
        };
        for _ in 0..MAX_PAGES {
            let (agents, next) = request.page(self.client).await?;
            for agent in agents.into_iter().filter_map(|it| it.spec) {
                if !except.contains(agent.id.as_str()) {
                    self.of_agent(&agent).await?;
                }
            }
            match next {
                Some(next) => request = next,
                None => return Ok(()),
            }
        }
        Err(Failure::local(format_args!(
            "there are too many agents to read all those of grant set {set}"
        )))
    }

    async fn of_agent(&mut self, agent: &v1::AgentSpec) -> Result<(), Failure> {
        if agent.grant_sets.len() < 2 && agent.grants.iter().all(|it| connection_of(it).is_none()) {
            return Ok(());
        }
        for name in &agent.grant_sets {
            self.read_set(name).await?;
        }
        let sets = (agent.grant_sets.iter()).filter_map(|it| Some((Some(it), self.sets.get(it)?)));
        let sources = Vec::from_iter(sets.chain([(None, &agent.grants)]));
        for (set, plain) in &sources {
            let others = sources.iter().filter(|(other, _)| other != set);
            for warning in others.flat_map(|(_, held)| warnings(plain, held)) {
                let warning = match set {
                    Some(set) => format!("{warning}, which is in grant set {set}"),
                    None => warning,
                };
                self.found
                    .entry(warning)
                    .or_default()
                    .insert(agent.id.clone());
            }
        }
        Ok(())
    }

    async fn read_set(&mut self, name: &str) -> Result<(), Failure> {
        if self.sets.contains_key(name) {
            return Ok(());
        }
        let request = v1::GetGrantSetRequest {
            name: name.to_owned(),
            ..Default::default()
        };
        let grants = match self.client.send(request).await {
            // The write reports this.
            Err(error) if error.reason() == Some(reasons::GRANT_SET_UNKNOWN) => Vec::new(),
            found => found?.grant_set.unwrap_or_default().grants,
        };
        self.sets.insert(name.to_owned(), grants);
        Ok(())
    }
}

/// A warning for each grant in `plain` that bypasses the approval of one in `held`.
fn warnings(plain: &[v1::Grant], held: &[v1::Grant]) -> impl Iterator<Item = String> {
    let held = held.iter().filter(|it| needs_approval(it));
    held.flat_map(|held| plain.iter().filter_map(|plain| warning(plain, held)))
}

fn warning(plain: &v1::Grant, held: &v1::Grant) -> Option<String> {
    let start = now().max(plain.from).max(held.from);
    let are_concurrent = [plain, held]
        .iter()
        .all(|it| it.until == 0 || start < it.until);
    if audience(plain) != audience(held) || needs_approval(plain) || !are_concurrent {
        return None;
    }
    let [wide, narrow] = [plain, held].map(|grant| {
        let rules = grant.tool_calls.iter().filter_map(rule_from_message);
        Vec::from_iter(rules.map(|it| it.with_approval(false)))
    });
    let is_covered = |rule: &ToolCalls| RuleKind::Http.covers(&wide, std::slice::from_ref(rule));
    let verb = if narrow.iter().any(is_covered) {
        "allows"
    } else if wide
        .iter()
        .any(|it| RuleKind::Http.covers(&narrow, std::slice::from_ref(it)))
    {
        "allows some"
    } else if may_bypass_approval(&wide, &narrow) {
        "may allow"
    } else {
        return None;
    };
    let [plain, held] = [plain, held].map(|it| GrantView::from(it.clone()));
    Some(format!(
        "`{plain}` {verb} calls of `{held}` without approval, because grants only add access; \
         if you did not intend that, remove or narrow the first grant"
    ))
}
