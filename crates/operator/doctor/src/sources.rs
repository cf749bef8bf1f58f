//! Finds the access that an upgrade ends, because its template or its identity provider's rule no
//! longer allows it. The check of templates also works against the previous release.

use std::collections::{BTreeMap, BTreeSet};

use chancery_admin::{coverage::some_of, pages};
use chancery_client::{Client, Error, reasons, v1};
use chancery_server::CLUSTER_VERSION;

use crate::finding::Finding;

pub(crate) async fn check(client: &Client, version: u32) -> Vec<Finding> {
    if version >= CLUSTER_VERSION {
        return Vec::new();
    }
    findings(client).await.unwrap_or_else(|error| {
        let what = format!("agents were not compared with their templates and rules: {error}");
        vec![Finding::warning(None, what, "run `chancery doctor` again")]
    })
}

async fn findings(client: &Client) -> Result<Vec<Finding>, Error> {
    let mut findings = Vec::new();
    let mut templates = BTreeMap::new();
    for_each_agent(client, |agent| {
        templates.extend(agent.templates.into_iter().map(|id| (id, None)));
    })
    .await?;
    for (id, spec) in &mut templates {
        let request = v1::GetRequest {
            id: id.clone(),
            ..Default::default()
        };
        *spec = match client.send(request).await {
            Ok(found) => found.agent.and_then(|agent| agent.spec),
            Err(Error::Refused(refusal)) if refusal.reason == reasons::AGENT_UNKNOWN => None,
            Err(error) => return Err(error),
        };
    }
    let mut affected = BTreeMap::<_, BTreeSet<_>>::new();
    if !templates.is_empty() {
        for_each_agent(client, |agent| {
            let spec = agent.spec.unwrap_or_default();
            for id in agent.templates {
                let template = templates.get(&id).and_then(Option::as_ref);
                if template.is_none_or(|template| may_exceed(&spec, template)) {
                    affected.entry(id).or_default().insert(spec.id.clone());
                }
            }
        })
        .await?;
    }
    for (id, agents) in affected {
        let is_registered = templates.get(&id).is_some_and(Option::is_some);
        findings.extend(some_of(&agents).map(|agents| of_template(&id, is_registered, &agents)));
    }
    let listed = client.send(v1::ListPlatformsRequest::default()).await?;
    if let Some(agents) = some_of(&listed.agents_without_rule.into_iter().collect()) {
        findings.push(Finding::warning(
            None,
            format!(
                "raising the cluster version ends instances of {agents}, because the identity \
                 provider's rule that enrolled them no longer exists"
            ),
            "if they should keep running, add the rule again with `chancery platform`",
        ));
    }
    Ok(findings)
}

async fn for_each_agent(client: &Client, visit: impl FnMut(v1::Agent)) -> Result<(), Error> {
    let request = v1::ListRequest {
        page_size: 1_000,
        ..Default::default()
    };
    pages::for_each(client, request, visit).await
}

fn of_template(id: &str, is_registered: bool, agents: &str) -> Finding {
    let (what, remedy) = match is_registered {
        true => (
            format!("limit {agents} to what their template {id} allows now, which may be less"),
            "give the template that access with `chancery allow`",
        ),
        false => (
            format!("refuse {agents}, because their template {id} was removed"),
            "register the template again",
        ),
    };
    Finding::warning(
        None,
        format!("nodes of this release {what}"),
        format!(
            "if these agents should keep their access, {remedy}, or remove them and register them \
             as ordinary agents"
        ),
    )
}

/// Whether an agent may have access that its template lacks. A grant counts as covered only if the
/// template has the same one with at least its scopes.
fn may_exceed(agent: &v1::AgentSpec, template: &v1::AgentSpec) -> bool {
    let is_covered = |grant: &v1::Grant| {
        template.grants.iter().any(|other| {
            let mut widened = grant.clone();
            widened.scopes.clone_from(&other.scopes);
            widened.bearer |= other.bearer;
            widened == *other && grant.scopes.iter().all(|it| other.scopes.contains(it))
        })
    };
    let is_above = |own: u64, limit: u64| limit != 0 && (own == 0 || own > limit);
    let [own, limits] = [agent, template].map(|spec| spec.limits.unwrap_or_default());
    !agent.grants.iter().all(is_covered)
        || (agent.grant_sets.iter()).any(|name| !template.grant_sets.contains(name))
        || is_above(own.rate.into(), limits.rate.into())
        || is_above(agent.expires_at, template.expires_at)
        || limits.people_only() && !own.people_only()
        || own.any_tenant() && !limits.any_tenant()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_reported_only_if_it_has_something_that_its_template_lacks() {
        let spec = |scopes: &[&str], expires_at| v1::AgentSpec {
            grants: vec![v1::Grant {
                audience: "https://ledger.example".to_owned(),
                scopes: scopes.iter().map(ToString::to_string).collect(),
                ..Default::default()
            }],
            expires_at,
            ..Default::default()
        };
        let (reader, writer) = (spec(&["read"], 0), spec(&["read", "write"], 0));
        assert!(!may_exceed(&reader, &reader) && !may_exceed(&reader, &writer));
        assert!(may_exceed(&writer, &reader));
        assert!(may_exceed(&reader, &spec(&["read"], 1_900_000_000)));
    }
}
