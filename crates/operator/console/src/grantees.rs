//! Finds the agents that have a grant for each connection. No index leads from an audience to its
//! agents, so a background task reads all agents and their grant sets.

use std::collections::{BTreeMap, BTreeSet};

use chancery_admin::grant;
use chancery_client::v1;
use chancery_connection::AUDIENCE_PREFIX;

use crate::{cluster::Cluster, problem::Problem, scan::Partial};

/// The number of agents that are named for one connection. All are counted.
const NAMED: usize = 3;
const PAGE_SIZE: u32 = 1_000;

/// The agents that have a grant for each connection, by connection name.
pub(crate) type Grantees = BTreeMap<String, Granted>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Granted {
    pub(crate) count: usize,
    /// The SPIFFE IDs of the first few agents with a grant for the connection.
    pub(crate) named: Vec<String>,
}

pub(crate) async fn scan(
    cluster: Cluster,
    partial: Partial<Grantees>,
) -> Result<Grantees, Problem> {
    let (mut grantees, mut sets) = (Grantees::new(), BTreeMap::new());
    let mut request = v1::ListRequest {
        page_size: PAGE_SIZE,
        ..v1::ListRequest::default()
    };
    loop {
        let page = cluster.agents(request.clone()).await?;
        for spec in page.agents.into_iter().filter_map(|agent| agent.spec) {
            for name in &spec.grant_sets {
                if !sets.contains_key(name) {
                    let set = cluster.grant_set(name).await?;
                    sets.insert(name.clone(), connections(&set.grants));
                    partial.publish(|| grantees.clone())?;
                }
            }
            add(&mut grantees, &spec, &sets);
        }
        if page.next_page_token.is_empty() {
            return Ok(grantees);
        }
        request.page_token = page.next_page_token;
        partial.publish(|| grantees.clone())?;
    }
}

/// The names of the connections for which these grants have at least one rule.
fn connections(grants: &[v1::Grant]) -> BTreeSet<String> {
    let with_rules = grants.iter().filter(|grant| !grant.tool_calls.is_empty());
    let names = with_rules.filter_map(|it| grant::audience(it).strip_prefix(AUDIENCE_PREFIX));
    names.map(str::to_owned).collect()
}

fn add(grantees: &mut Grantees, agent: &v1::AgentSpec, sets: &BTreeMap<String, BTreeSet<String>>) {
    let mut names = connections(&agent.grants);
    let shared = agent.grant_sets.iter().filter_map(|name| sets.get(name));
    names.extend(shared.flatten().cloned());
    for name in names {
        let granted = grantees.entry(name).or_default();
        granted.count += 1;
        if granted.named.len() < NAMED {
            granted.named.push(agent.id.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_counted_once_and_only_if_its_grant_has_a_rule() {
        let grant = |audience: &str, rules| v1::Grant {
            limited_audience: audience.to_owned(),
            tool_calls: vec![v1::ToolCalls::default(); rules],
            ..v1::Grant::default()
        };
        let shared = [grant("connection:api", 1), grant("https://a.example", 1)];
        let sets = BTreeMap::from([("shared".to_owned(), connections(&shared))]);
        let mut grantees = Grantees::new();
        for number in 0..5 {
            let agent = v1::AgentSpec {
                id: number.to_string(),
                grants: vec![grant("connection:api", 2), grant("connection:other", 0)],
                grant_sets: vec!["shared".to_owned()],
                ..v1::AgentSpec::default()
            };
            add(&mut grantees, &agent, &sets);
        }
        let granted = Granted {
            count: 5,
            named: ["0", "1", "2"].map(str::to_owned).into(),
        };
        assert_eq!(grantees, Grantees::from([("api".to_owned(), granted)]));
    }
}
