//! Law L7: a team's registrar cannot free an agent from a budget or a throttle. Nor can it cancel
//! another operator's pending change that it could not send itself, except by removing the agent.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{Actor, BudgetSubject, Command, Reason, Role};
use chancery_credential::{SpiffeId, Subject};

use super::{
    access::paths,
    cluster::{Cluster, Request},
    model::{Verdict, record, require},
};

type Coverage = BTreeMap<SpiffeId, BTreeSet<Subject>>;

/// For each agent id, the subjects whose budget or throttle covered it before the latest
/// consecutive commands from team registrars.
#[derive(Clone, Default)]
pub struct Limits(Coverage);

/// The subjects that have a budget or a throttle.
pub fn limited(cluster: &Cluster) -> BTreeSet<Subject> {
    let budgets = cluster
        .state
        .budgets_after(None)
        .filter_map(|it| match &it.key.subject {
            BudgetSubject::Agent(id) => Some(Subject::Agent(id.clone())),
            BudgetSubject::Owner(name) => Some(Subject::Owner(name.clone())),
            BudgetSubject::EachPerson => None,
        });
    let throttles = (cluster.state.findings())
        .filter(|it| it.throttled.is_some_and(|it| it.until_ms > cluster.now_ms));
    budgets
        .chain(throttles.filter_map(|it| it.agent.clone().map(Subject::Agent)))
        .collect()
}

/// Maps each existing agent, and each that a workload's enrolment would create, to the subjects
/// that cover it: itself, its templates, its owners and its grant sets.
fn coverage(cluster: &Cluster) -> Coverage {
    let mut all = Coverage::new();
    for agent in paths(&cluster.only_suspended(None))
        .into_iter()
        .filter_map(|it| it.agent)
    {
        let agent = cluster.state.agent(&agent.id).unwrap_or(&agent);
        all.entry(agent.id.clone())
            .or_default()
            .extend(agent.subjects());
    }
    all
}

/// Whether an actor is a team's registrar and nothing else.
fn is_team(cluster: &Cluster, actor: &Actor) -> bool {
    record(&cluster.state, actor)
        .is_some_and(|it| !it.owners.is_empty() && it.roles.iter().eq([Role::Registrar]))
}

impl Limits {
    pub fn check(
        &mut self,
        before: &Cluster,
        sender: &Actor,
        command: &Command,
        after: &Cluster,
    ) -> Verdict {
        if !is_team(before, sender) {
            self.0.clear();
            return Ok(());
        }
        let limited = limited(before);
        self.0.extend(
            coverage(before)
                .into_iter()
                .map(|(id, all)| (id, &all & &limited)),
        );
        for agent in after.state.agents_after(None) {
            let mut limits = self
                .0
                .get(&agent.id)
                .into_iter()
                .flat_map(|it| it & &limited);
            let lost = limits.find(|limit| !agent.subjects().any(|it| it == *limit));
            require(lost.is_none(), || {
                format!("L7: {} left the limit of {lost:?}", agent.id)
            })?;
        }
        for budget in before.state.budgets_after(None) {
            let now = after.state.budget(&budget.key);
            require(
                now.is_some_and(|it| it.ledger.limit <= budget.ledger.limit),
                || format!("L7: a team relaxed {}", budget.key),
            )?;
        }
        let Command::UpdateAgent { spec, .. } = command else {
            return Ok(());
        };
        let old = before.state.agent(&spec.id).unwrap();
        let is_more = |new: u64, old: u64| old != 0 && (new == 0 || new > old);
        let relaxes = is_more(spec.expires_at, old.expires_at)
            || is_more(spec.terms.limits.rate.into(), old.terms.limits.rate.into());
        let is_shared = spec.terms.grant_sets.iter().all(|set| {
            let owners = &before.state.grant_set(set).unwrap().shared_with;
            owners.iter().any(|it| spec.terms.owners.contains(it))
        });
        require(
            !relaxes || is_shared && spec.terms.grants.is_empty(),
            || "L7: a team extended access that is not shared with it".to_owned(),
        )
    }
}

/// Checks that a team's registrar cancelled another operator's pending change only if it could have
/// sent that change itself. `RemoveAgent` commands are exempt.
pub fn check_pending(before: &Cluster, request: &Request, after: &Cluster) -> Verdict {
    if !is_team(before, &request.actor) || matches!(request.command, Command::RemoveAgent(_)) {
        return Ok(());
    }
    let dropped = before
        .state
        .all_pending()
        .filter(|it| it.meta.actor != request.actor && after.state.pending(it.number).is_none());
    for pending in dropped {
        let own = Request::of(
            request.actor.clone(),
            request.evidence,
            pending.command.clone(),
        );
        let outcome = before.only_suspended(None).send(&own);
        let is_forbidden = matches!(
            outcome,
            Err(Reason::RoleMissing
                | Reason::OutsideTeam
                | Reason::GrantNotShared
                | Reason::LimitBypassed)
        );
        require(!is_forbidden, || {
            format!("L7: a team cancelled change {}", pending.number)
        })?;
    }
    Ok(())
}
