//! Parses the `[audience."URL"]` tables of the TOML files, and plans the changes to audiences. If a
//! table omits a key, that setting keeps its current value.

use std::collections::BTreeMap;

use chancery_admin::{
    Failure,
    audience::{AudienceView, rules, ttl_seconds},
    caller::agent_id,
    introspection,
    time::DurationArg,
};
use chancery_client::{Client, v1};
use chancery_credential::{ClaimRule, OnwardRule};
use serde::Deserialize;

use crate::{
    files::{Complete, DesiredState},
    plan::{Change, Planned, introspection_changes},
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Entry {
    algorithm: Option<String>,
    status_list: Option<bool>,
    /// The agent that serves this audience. An empty string removes the current one.
    agent: Option<String>,
    checks: Option<Vec<String>>,
    calls: Option<String>,
    claims: Option<Vec<String>>,
    onward: Option<Vec<String>>,
    ttl: Option<String>,
}

impl Entry {
    pub fn read(self, audience: &str) -> Result<v1::AudienceChange, String> {
        let ttl = self
            .ttl
            .map(|it| ttl_seconds(it.parse::<DurationArg>()?, "ttl").map_err(|it| it.message));
        Ok(v1::AudienceChange {
            audience: audience.to_owned(),
            algorithm: self.algorithm.unwrap_or_default(),
            status_list: self.status_list,
            agent: self.agent,
            introspection: introspection::parse(self.checks.as_deref(), self.calls.as_deref())?,
            claims: self.claims.as_deref().map(rules::<ClaimRule>).transpose()?,
            onward: self
                .onward
                .as_deref()
                .map(rules::<OnwardRule>)
                .transpose()?,
            ttl_seconds: ttl.transpose()?,
        })
    }
}

/// Appends the changes to audiences to `planned`. They must come after the changes to agents,
/// because an audience can name an agent.
pub async fn extend(
    client: &Client,
    desired: &DesiredState,
    planned: &mut Vec<Planned>,
) -> Result<(), Failure> {
    if desired.audiences.is_empty() && desired.complete.audiences.is_empty() {
        return Ok(());
    }
    let listed = client.send(v1::ListAudiencesRequest::default()).await?;
    let mut found = BTreeMap::from_iter(
        listed
            .audiences
            .into_iter()
            .map(|it| (it.audience.clone(), it)),
    );
    for (audience, change) in &desired.audiences {
        let mut change = change.clone();
        if let Some(agent) = change.agent.as_mut().filter(|it| !it.is_empty()) {
            *agent = agent_id(client, agent).await?;
        }
        let known = found.remove(audience);
        let action = known.as_ref().map_or("add", |_| "change");
        let differences = differences(&change, known.unwrap_or_default());
        if !differences.is_empty() {
            planned.push(Planned::new(
                action,
                "audience",
                audience,
                differences.join("; "),
                Change::PutAudience(change),
            ));
        }
    }
    for audience in found
        .keys()
        .filter(|it| Complete::covers(&desired.complete.audiences, it))
    {
        let change = Change::RemoveAudience(audience.clone());
        planned.push(Planned::new(
            "remove",
            "audience",
            audience,
            String::new(),
            change,
        ));
    }
    Ok(())
}

fn differences(new: &v1::AudienceChange, old: v1::AudienceSettings) -> Vec<String> {
    let mut differences = introspection_changes(new.introspection, old.introspection);
    let old = AudienceView::from(old);
    let list = |rules: &[String]| format!("[{}]", rules.join("; "));
    let agent = |id: &str| if id.is_empty() { "none" } else { id }.to_owned();
    let ttl = |seconds: u32| {
        if seconds == 0 {
            "default".to_owned()
        } else {
            format!("{seconds}s")
        }
    };
    for (name, old, new) in [
        (
            "algorithm",
            old.algorithm,
            Some(new.algorithm.clone()).filter(|it| !it.is_empty()),
        ),
        (
            "status-list",
            old.status_list.to_string(),
            new.status_list.map(|it| it.to_string()),
        ),
        (
            "agent",
            agent(&old.agent.unwrap_or_default()),
            new.agent.as_deref().map(agent),
        ),
        (
            "claims",
            list(&old.claims),
            new.claims.as_ref().map(|it| list(&it.rules)),
        ),
        (
            "onward",
            list(&old.onward),
            new.onward.as_ref().map(|it| list(&it.rules)),
        ),
        (
            "ttl",
            ttl(old.ttl_seconds.unwrap_or(0)),
            new.ttl_seconds.map(ttl),
        ),
    ] {
        differences.extend(
            new.filter(|it| *it != old)
                .map(|new| format!("{name}: {old} → {new}")),
        );
    }
    differences
}
