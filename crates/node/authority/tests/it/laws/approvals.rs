//! The laws of two-person approval, L3 and L4. They need no memory of earlier steps.

use std::collections::BTreeSet;

use chancery_authority::{
    Actor, Answer, Command, IntrospectedCalls, Introspection, PendingRecord, Reason, Row, State,
};
use chancery_credential::{Audience, Grant};

use super::{
    access::{AUDIENCES, Holder, paths, reaches},
    cluster::{Cluster, Request},
    commands::{BUDGET_LIMITS, BUDGET_SUBJECTS, TENANTS},
    model::{Verdict, record, require},
};
use crate::support::{budget::calls, owner};

/// Lists what these introspection settings allow a service to do, so that two settings can be
/// compared. A longer list means less strict settings.
fn leniencies(settings: Introspection) -> Vec<&'static str> {
    let checks = settings.checks.unwrap_or_default();
    let calls = settings.calls.unwrap_or_default();
    let all = [
        ("introspects", true),
        ("bound tokens", checks.binding),
        ("tool-limited tokens", checks.tool_limits),
        ("unthrottled calls", calls != IntrospectedCalls::Throttle),
        ("unrecorded calls", calls == IntrospectedCalls::SelfReported),
    ];
    all.into_iter().filter(|it| it.1).map(|it| it.0).collect()
}

/// Describes every custom claim value that the audience's tokens can have, with the scopes and
/// tenant that produce the value.
fn claim_values(state: &State, audience: &Audience) -> Vec<String> {
    let rules = state
        .audience(audience)
        .map_or(&[][..], |it| it.token_rules.claims());
    let tenants = TENANTS
        .map(owner)
        .into_iter()
        .filter(|it| state.is_tenant(it));
    let mut values = Vec::new();
    for tenant in tenants.map(Some).chain([None]) {
        for scopes in ["", "read", "write", "read write"] {
            let mut named = BTreeSet::new();
            for rule in rules {
                let value = rule.value_for(&scopes.parse().unwrap(), tenant.as_ref());
                let value = value.filter(|_| rule.is_list || named.insert(&rule.name));
                values.extend(
                    value.map(|it| format!("{}={it} for {tenant:?} with `{scopes}`", rule.name)),
                );
            }
        }
    }
    values
}

/// Every chain of up to `room` onward delegation rules that starts at `from`. Each is returned as a
/// description and the audience at which it ends.
fn onward_chains(state: &State, from: &Audience, room: usize) -> Vec<(String, Audience)> {
    let record = state.audience(from).filter(|_| room > 0);
    let Some(agent) = record.and_then(|it| state.agent_of_audience(it)) else {
        return Vec::new();
    };
    let mut chains = Vec::new();
    for rule in record.unwrap().token_rules.onward() {
        let further = onward_chains(state, &rule.audience, room - 1).into_iter();
        let all = further.chain([(String::new(), rule.audience.clone())]);
        chains.extend(all.map(|(rest, last)| (format!("{agent} at {from}, {rest}"), last)));
    }
    chains
}

/// All access to sensitive audiences, split into minimal elements so that more access always yields
/// a larger set.
fn sensitive_access(cluster: &Cluster) -> BTreeSet<String> {
    let state = &cluster.state;
    let patterns = state
        .settings()
        .unwrap()
        .sensitive
        .iter()
        .map(ToString::to_string);
    let patterns: Vec<_> = patterns.collect();
    let is_sensitive = |audience: &&str| {
        audience.contains("pay.example") || patterns.iter().any(|it| it == audience)
    };
    let audiences: Vec<_> = AUDIENCES.into_iter().filter(is_sensitive).collect();
    let parts = |grant: &Grant| {
        let Grant {
            audience: _,
            scopes,
            max_ttl_seconds,
            bearer,
            limited,
        } = grant;
        let widths = [
            ("any scope", scopes[0].to_string() == "*"),
            ("long", *max_ttl_seconds == 0),
            ("bearer", *bearer),
            (
                "delegable",
                limited.as_ref().is_none_or(|it| it.depth.is_none()),
            ),
            (
                "any path",
                limited
                    .iter()
                    .flat_map(|it| &it.tool_calls)
                    .all(|it| it.tool.to_string() == "/*"),
            ),
            ("", true),
        ];
        let reached = audiences.iter().filter(|it| reaches(grant, it));
        let all = reached.flat_map(|audience| widths.map(|width| (audience, width)));
        all.filter(|(_, (_, has))| *has)
            .map(|(audience, (width, _))| format!("{audience} {width}"))
            .collect::<Vec<_>>()
    };
    let mut access = BTreeSet::new();
    let directory = chancery_authority::Directory::new();
    directory.replace(state);
    for path in paths(&cluster.only_suspended(None)) {
        let mut ways = vec![format!("{:?}", path.holder)];
        ways.extend((path.holder == Holder::Person).then(|| format!("tenant {:?}", path.tenant)));
        if let (Holder::Name(id), Some(agent)) = (&path.holder, &path.agent) {
            ways.extend(agent.terms.owners.iter().map(|it| format!("owner {it}")));
            let chosen = TENANTS
                .into_iter()
                .filter(|it| agent.terms.limits.any_tenant && state.is_tenant(&owner(it)));
            ways.extend(chosen.map(|it| format!("choosing {it}")));
            let has_tenant = agent.terms.owners.iter().any(|it| state.is_tenant(it));
            ways.extend((!has_tenant).then(|| "no tenant".to_owned()));
            let rate = agent.terms.limits.rate;
            ways.extend(
                [5, 50, u32::MAX]
                    .iter()
                    .filter(|it| rate == 0 || **it <= rate)
                    .map(|it| format!("rate {it}")),
            );
            let times = [60, 3_600]
                .map(|it| cluster.now_ms / 1_000 + it)
                .into_iter()
                .chain([u64::MAX]);
            let times = times.filter(|it| agent.expires_at == 0 || *it <= agent.expires_at);
            ways.extend(times.map(|it| format!("until {it}")));
            ways.extend(state.rows().filter_map(|row| match row {
                Row::Enrolment(it) if state.enrolling_agent(&it.secret) == Some(id) => {
                    Some(format!("secret {:?}", it.secret.as_bytes()))
                }
                _ => None,
            }));
        }
        for audience in audiences
            .iter()
            .filter(|_| !matches!(path.holder, Holder::Workload(_)))
        {
            let settings = directory.introspection_by(&path.name, &audience.parse().unwrap());
            for what in settings.iter().flat_map(|it| leniencies(*it)) {
                access.extend(
                    ways.iter()
                        .map(|way| format!("{} by {way}: {what} at {audience}", path.name)),
                );
            }
        }
        // Whether a workload's agent exists yet, or has expired, changes nothing that was approved.
        for (set, grant) in path
            .grants
            .iter()
            .filter(|_| !matches!(path.holder, Holder::Workload(_)) || path.template.is_some())
        {
            for part in parts(grant) {
                access.extend(
                    ways.iter()
                        .map(|way| format!("{} by {way}: {part}", path.name)),
                );
                access.insert(format!("{} through {set:?}: {part}", path.name));
            }
        }
    }
    for audience in AUDIENCES {
        let parsed = audience.parse().unwrap();
        let values = claim_values(state, &parsed)
            .into_iter()
            .filter(|_| is_sensitive(&audience));
        access.extend(values.map(|it| format!("claim {it} at {audience}")));
        let ttl_s = state.audience(&parsed).and_then(|it| it.token_rules.ttl_s);
        access.extend(
            (is_sensitive(&audience) && ttl_s.is_none())
                .then(|| format!("long tokens at {audience}")),
        );
        let chains = onward_chains(state, &parsed, 3).into_iter();
        let chains = chains.filter(|(_, last)| is_sensitive(&last.as_str()));
        access.extend(chains.map(|(chain, last)| format!("onward by {chain}to {last}")));
    }
    for set in state.grant_sets() {
        for part in set.grants.iter().flat_map(parts) {
            access.extend(
                set.shared_with
                    .iter()
                    .map(|it| format!("{} for {it}: {part}", set.name)),
            );
        }
    }
    for gateway in state.gateways() {
        access.extend(gateway.keys.iter().map(|it| format!("gateway key {it}")));
        access.extend((gateway.addresses().iter()).map(|it| format!("gateway at {it}")));
    }
    for connection in state.connections().flat_map(|it| &it.current) {
        access.insert(format!(
            "{:?} with {:?}",
            connection.spec,
            connection.secret.as_ref().map(|it| &it.ciphertext)
        ));
    }
    access.extend(
        state
            .connections()
            .map(|it| format!("{} routes {}", it.name, it.routes)),
    );
    if let Some(list) = state.prices(&"pay".parse().unwrap()) {
        let enough = BUDGET_LIMITS
            .into_iter()
            .filter(|it| *it >= list.models[0].rates[0].prices[0]);
        access.extend(enough.map(|it| format!("tokens for {it} nanodollars")));
    }
    for subject in BUDGET_SUBJECTS {
        let limit = state
            .budget(&calls(subject, "pay"))
            .map_or(u64::MAX, |it| it.ledger.limit);
        let exists = state.connections().any(|it| it.name.as_str() == "pay");
        let amounts = BUDGET_LIMITS.into_iter().chain([u64::MAX]);
        let amounts = amounts.filter(|it| exists && *it <= limit);
        access.extend(amounts.map(|it| format!("{it} calls by {subject}")));
    }
    for service in state.services() {
        for audience in service
            .audiences
            .iter()
            .filter(|it| is_sensitive(&it.as_str()))
        {
            for what in leniencies(service.introspection) {
                let keys = service.keys.iter();
                access.extend(keys.map(|it| format!("service {it}: {what} at {audience}")));
            }
        }
    }
    access
}

/// A copy of the cluster, without suspensions, after executing the pending change; `None` if it
/// fails.
fn approved(cluster: &Cluster, pending: &PendingRecord) -> Option<Cluster> {
    let (actor, evidence) = (pending.meta.actor.clone(), pending.meta.evidence);
    let mut request = Request::of(actor, evidence, pending.command.clone());
    request.ahead_ms = 30_000;
    cluster.only_suspended(None).after(&request)
}

/// Checks law L3: an operator acting alone cannot widen access to a sensitive audience, immediately
/// or once an already pending change is approved.
pub fn check_one_operator(before: &Cluster, request: &Request, after: &Cluster) -> Verdict {
    let is_exempt = matches!(request.command, Command::Approve(_))
        || !matches!(request.actor, Actor::Operator(_))
        || !before.state.settings().unwrap().two_person_approval;
    if is_exempt {
        return Ok(());
    }
    let compare = |before: &Cluster, after: &Cluster, when: &str| {
        let (before, after) = (sensitive_access(before), sensitive_access(after));
        let gained = after.difference(&before).next();
        gained.map_or(Ok(()), |it| {
            Err(format!("L3: one operator gained {it} {when}"))
        })
    };
    compare(before, after, "at once")?;
    // Skip the settings changes that only fill the queue, since they grant no access.
    let is_flood = |it: &PendingRecord| matches!(&it.command, Command::SetSettings(it) if it.sensitive.is_none());
    // Approving a rule approves its template for every agent id that is unregistered at that time.
    let frees_name = |it: &PendingRecord| {
        matches!(
            (&request.command, &it.command),
            (Command::RemoveAgent(_), Command::PutIdentityProvider(_))
        )
    };
    for pending in after
        .state
        .all_pending()
        .filter(|it| !is_flood(it) && !frees_name(it))
    {
        if let (Some(before), Some(after)) = (approved(before, pending), approved(after, pending)) {
            compare(&before, &after, &format!("with change {}", pending.number))?;
        }
    }
    Ok(())
}

/// L4: nothing that the target of a removal sends keeps two other admins from removing it.
pub fn check_removals(
    before: &Cluster,
    request: &Request,
    outcome: &Result<Answer, Reason>,
    after: &Cluster,
) -> Verdict {
    if let Command::RemoveOperator(_) = request.command {
        let own = before
            .state
            .all_pending()
            .filter(|it| it.meta.actor == request.actor);
        require(
            *outcome != Err(Reason::PendingFull) || own.count() >= 8,
            || "L4: a removal was crowded out".to_owned(),
        )?;
    }
    let Some(target) = record(&after.state, &request.actor).filter(|_| outcome.is_ok()) else {
        return Ok(());
    };
    for pending in before
        .state
        .all_pending()
        .filter(|it| it.meta.actor != request.actor)
    {
        let is_removal = match &pending.command {
            Command::RemoveOperator(name) => *name == target.name,
            Command::UpdateOperator(change) => {
                let drops = |role| change.roles.is_some_and(|roles| !roles.contains(role));
                change.name == target.name
                    && (!change.keys.removed.is_empty() || target.roles.iter().any(drops))
            }
            _ => false,
        };
        let can_approve = |cluster: &Cluster| {
            let others = ["root", "anna", "ben"]
                .into_iter()
                .filter(|it| *it != target.name.as_str());
            others
                .map(|it| Request::by(it, Command::Approve(pending.number)))
                .any(|it| cluster.after(&it).is_some())
        };
        // By approving, the target acts together with a second admin.
        let is_joint = matches!(request.command, Command::Approve(number)
            if number == pending.number || after.state.pending(pending.number).is_some()
                || record(&after.state, &pending.meta.actor).is_none());
        require(
            !is_removal || is_joint || !can_approve(before) || can_approve(after),
            || format!("L4: the target of change {} obstructed it", pending.number),
        )?;
    }
    Ok(())
}
