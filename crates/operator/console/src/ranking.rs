//! Sorts all agents by a column. The API lists agents only by id, so a scan reads every agent and
//! keeps the first ones in the requested order.

use std::collections::BTreeSet;

use chancery_client::v1;

use crate::{agent_state, cluster::Cluster, problem::Problem, scan::Partial, table::Badge, text};

/// The number of agents that a ranking keeps.
pub(crate) const RANKED: usize = 1_000;
const PAGE_SIZE: u32 = 1_000;

/// What agents can be sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    Name,
    State,
    LastToken,
    Tokens,
    Calls,
    BusiestHour,
}

/// Which agents to sort, and how.
#[derive(Debug)]
pub(crate) struct Query {
    /// The owner whose agents are ranked; empty for all owners.
    pub(crate) owner: String,
    /// A lower-case substring that an agent's ID must contain.
    pub(crate) text: String,
    pub(crate) column: Column,
    pub(crate) is_descending: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Ranking {
    first: BTreeSet<(u64, String)>,
    /// The number of agents that have been compared.
    pub(crate) compared: usize,
}

impl Ranking {
    pub(crate) fn ids(&self) -> Vec<String> {
        self.first.iter().map(|(_, id)| id.clone()).collect()
    }

    /// Ranks an agent by `value` if it matches the query, keeping only the top entries. Agents must
    /// be added in ID order.
    fn add(&mut self, query: &Query, id: String, value: u64) {
        if !query.text.is_empty() && !id.to_lowercase().contains(&query.text) {
            return;
        }
        self.compared += 1;
        let value = match query.column {
            Column::Name => self.compared as u64,
            _ => value,
        };
        let key = if query.is_descending { !value } else { value };
        let is_full = self.first.len() == RANKED;
        if is_full && self.first.last().is_some_and(|(last, _)| *last <= key) {
            return;
        }
        self.first.insert((key, id));
        if is_full {
            self.first.pop_last();
        }
    }
}

pub(crate) async fn scan(
    cluster: Cluster,
    query: Query,
    partial: Partial<Ranking>,
) -> Result<Ranking, Problem> {
    let findings = cluster.findings(false).await?;
    let mut ranking = Ranking::default();
    let mut page_token = String::new();
    loop {
        page_token = if query.column == Column::State {
            let request = v1::ListRequest {
                owner: query.owner.clone(),
                page_size: PAGE_SIZE,
                page_token,
                ..v1::ListRequest::default()
            };
            let (page, now) = (cluster.agents(request).await?, text::now());
            for agent in &page.agents {
                let severity = Badge::severity(&agent_state::badges(agent, &findings, now));
                ranking.add(&query, agent_state::id(agent).to_owned(), severity);
            }
            page.next_page_token
        } else {
            let request = v1::ListActivityRequest {
                owner: query.owner.clone(),
                page_size: PAGE_SIZE,
                page_token,
                ..v1::ListActivityRequest::default()
            };
            let page = cluster.activity(request).await?;
            for agent in page.agents {
                let value = match query.column {
                    Column::Name | Column::State => 0,
                    Column::LastToken => agent.last_at.unwrap_or(0),
                    Column::Tokens => agent.minted_hour,
                    Column::Calls => agent.calls.map_or(0, |calls| calls.hour),
                    Column::BusiestHour => agent.busiest_hour,
                };
                ranking.add(&query, agent.agent, value);
            }
            page.next_page_token
        };
        if page_token.is_empty() {
            return Ok(ranking);
        }
        partial.publish(|| ranking.clone())?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranked(column: Column, is_descending: bool, text: &str) -> Ranking {
        let query = Query {
            owner: String::new(),
            text: text.to_owned(),
            column,
            is_descending,
        };
        let mut ranking = Ranking::default();
        for number in 0..3_000 {
            ranking.add(&query, format!("a{number:04}"), u64::from(number == 2_500));
        }
        ranking
    }

    #[test]
    fn the_top_ranked_agents_are_kept_regardless_of_listing_order() {
        let busiest = ranked(Column::Calls, true, "");
        assert_eq!(busiest.ids()[..3], ["a2500", "a0000", "a0001"]);
        assert_eq!((busiest.ids().len(), busiest.compared), (RANKED, 3_000));
        assert_eq!(ranked(Column::Name, true, "").ids()[0], "a2999");
        assert_eq!(ranked(Column::Calls, false, "a250").ids()[9], "a2500");
    }
}
