//! `review --propose`: prints the grants that agents need, as input for `apply`.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal},
};

use chancery_admin::{
    Failure,
    connection::{Registry, operations::Catalog},
    evidence::{Enforcer, Evidence, ProposedGrants, covers, is_active, propose},
    grant::audience,
    plain::{plain, plain_json},
    time::instant,
};
use chancery_client::{Client, v1};
use serde::Serialize;
use serde_json::{Value, json};

use super::{as_typed, now, onward::OnwardRules, verdict::Verdict};
use crate::output::{Output, print};

/// The most warnings about failed calls for one connection.
const MAX_FAILED: usize = 10;

#[derive(Serialize)]
struct ProposalView {
    agent: String,
    evidence: String,
    current: Vec<String>,
    proposed: Vec<String>,
    warnings: BTreeSet<String>,
    #[serde(skip)]
    spec: v1::AgentSpec,
}

pub async fn run(
    client: &Client,
    onward: &OnwardRules,
    agents: Vec<v1::Agent>,
    since_ms: u64,
    output: Output,
) -> Result<(), Failure> {
    let registry = Registry::read(client, String::new()).await?;
    let mut views = Vec::new();
    for spec in agents.into_iter().filter_map(|it| it.spec) {
        views.push(review(client, onward, &registry, spec, since_ms).await?);
    }
    if output.is_json() {
        return output.list(&views, &[]);
    }
    print(&Vec::from_iter(views.iter().map(entry)).join("\n\n"))?;
    // A terminal already shows the warnings, as comments.
    for view in views.iter().filter(|_| !io::stdout().is_terminal()) {
        for warning in &view.warnings {
            output.note_always(&format!("{}: {}", view.agent, plain(warning)));
        }
    }
    output.note("next: save this as FILE, delete what the agent should not have done, and run `chancery diff -f FILE` and `chancery apply -f FILE`");
    Ok(())
}

async fn review(
    client: &Client,
    onward: &OnwardRules,
    registry: &Registry,
    spec: v1::AgentSpec,
    since_ms: u64,
) -> Result<ProposalView, Failure> {
    let mut evidence = Evidence::default();
    evidence
        .read(
            client,
            v1::ListCallsRequest {
                principal: spec.id.clone(),
                since_ms,
                ..v1::ListCallsRequest::default()
            },
        )
        .await?;
    let activity = client
        .send(v1::ListActivityRequest {
            agent: spec.id.clone(),
            ..v1::ListActivityRequest::default()
        })
        .await?;
    let mut uses = Vec::from_iter(activity.agents.into_iter().flat_map(|it| it.uses));
    onward.add_uses(&spec.grants, &mut uses, since_ms / 1_000, now());
    let mut proposal = narrow(
        &Catalog::of(registry),
        &spec.grants,
        &evidence,
        &uses,
        since_ms / 1_000,
    )?;
    proposal.warnings.extend(evidence.warnings.iter().cloned());
    proposal.warnings.extend(
        spec.grant_sets
            .iter()
            .map(|it| format!("the grant set {it} is shared, so it is not narrowed")),
    );
    Ok(ProposalView {
        agent: spec.id.clone(),
        evidence: evidence.extent(),
        current: spec.grants.iter().map(as_typed).collect(),
        proposed: proposal.grants.iter().map(as_typed).collect(),
        warnings: proposal.warnings,
        spec,
    })
}

fn narrow(
    catalog: &Catalog,
    grants: &[v1::Grant],
    evidence: &Evidence,
    uses: &[v1::AgentUse],
    since: u64,
) -> Result<ProposedGrants, Failure> {
    let (mut all, now) = (ProposedGrants::default(), now());
    // Neither a certificate's name nor a grant that begins later can have calls.
    let (kept, reviewed): (Vec<_>, Vec<_>) = grants
        .iter()
        .cloned()
        .partition(|it| it.from > now || audience(it).starts_with("dns:"));
    for name in BTreeSet::from_iter(reviewed.iter().map(audience)) {
        let held = Vec::from_iter(
            reviewed
                .iter()
                .filter(|it| audience(it) == name && is_active(it, now))
                .cloned(),
        );
        let enforcer = Enforcer::of(catalog, name)?;
        let calls = Vec::from_iter(
            evidence
                .calls
                .keys()
                .filter(|it| covers(name, &it.audience)),
        );
        let warning = if held.is_empty() {
            "removed, because it has expired"
        } else if calls.is_empty() && !Verdict::of(name, uses, since, now).used {
            "removed, because it was not used in the period"
        } else if calls.is_empty() {
            all.grants.extend(held);
            "unchanged, because the agent asked for its token, but the call log has no accepted call"
        } else if matches!(enforcer, Enforcer::Service) {
            all.grants.extend(held);
            "unchanged, because services do not record which scopes a call needs"
        } else {
            let mut proposal = propose(&enforcer, &held, &calls);
            let failed = calls.iter().filter(|it| evidence.always_failed(it));
            for call in failed.take(MAX_FAILED) {
                let action = &call.action;
                proposal.warnings.insert(format!(
                    "`{action}` always failed, so it may not need a rule"
                ));
            }
            all.grants.extend(proposal.grants);
            all.warnings
                .extend(proposal.warnings.iter().map(|it| format!("{name}: {it}")));
            continue;
        };
        all.warnings.insert(format!("{name}: {warning}"));
    }
    all.grants.extend(kept);
    Ok(all)
}

/// The agent's whole entry, because `apply` resets what an entry omits, except keys and budgets.
fn entry(view: &ProposalView) -> String {
    // Every field is named, so that a new one does not compile unless it is kept.
    let v1::AgentSpec {
        id,
        owners,
        grant_sets,
        limits,
        expires_at,
        description,
        grants: _,
        public_keys: _,
        key_thumbprints: _,
    } = &view.spec;
    // These JSON values are also TOML.
    let text = |value: Value| plain_json(&value.to_string());
    let mut lines = vec![format!("# Based on {}.", view.evidence)];
    lines.extend(
        view.current
            .iter()
            .map(|it| format!("# Before: {}", plain(it))),
    );
    lines.extend(
        view.warnings
            .iter()
            .map(|it| format!("# Note: {}", plain(it))),
    );
    lines.push(format!("[agent.{}]", text(json!(id))));
    let rate = limits.map_or(0, |it| it.rate);
    for (key, is_set, value) in [
        ("owners", true, json!(owners)),
        ("description", !description.is_empty(), json!(description)),
        ("grant-sets", !grant_sets.is_empty(), json!(grant_sets)),
        ("rate", rate > 0, json!(rate)),
        (
            "people-only",
            limits.is_some_and(|it| it.people_only()),
            json!(true),
        ),
        (
            "any-tenant",
            limits.is_some_and(|it| it.any_tenant()),
            json!(true),
        ),
        ("expires", *expires_at > 0, json!(instant(*expires_at))),
    ] {
        lines.extend(is_set.then(|| format!("{key} = {}", text(value))));
    }
    lines.push("grants = [".to_owned());
    // A backslash continues a string, so that each rule has a line.
    lines.extend(
        view.proposed
            .iter()
            .map(|it| match it.matches(" tool=").count() {
                0 | 1 => format!("  {},", text(json!(it))),
                _ => format!(
                    "  \"\"{}\"\",",
                    text(json!(format!("{it} ")))
                        .replace(" tool=", " \\\n    tool=")
                        .replace(" \"", " \\\n  \"")
                ),
            }),
    );
    lines.push("]".to_owned());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_toml_that_keeps_the_limits_of_the_registration() {
        let view = ProposalView {
            agent: String::new(),
            evidence: String::new(),
            current: Vec::new(),
            proposed: vec!["connection:a tool=b tool=c(d=e)".to_owned()],
            warnings: ["x\n[complete]".to_owned()].into(),
            spec: v1::AgentSpec {
                id: "a".to_owned(),
                limits: Some(v1::Limits {
                    rate: 5,
                    people_only: Some(true),
                    any_tenant: Some(true),
                }),
                expires_at: 86_400,
                ..v1::AgentSpec::default()
            },
        };
        let expected = json!({ "owners": [], "rate": 5, "people-only": true, "any-tenant": true, "expires": "1970-01-02T00:00:00Z", "grants": ["connection:a tool=b tool=c(d=e) "] });
        assert_eq!(
            toml::from_str::<Value>(&entry(&view)).unwrap(),
            json!({ "agent": { "a": expected } })
        );
    }
}
