//! Finds agents by part of their name. Each request scans the registry for a short time, and the
//! next request continues where that one stopped.

use std::time::{Duration, Instant};

use chancery_client::v1;

use crate::{cluster::Cluster, problem::Problem};

/// How many agents a page shows.
pub(crate) const SHOWN: usize = 50;
/// The number of agents that one API call fetches.
const CALL: u32 = 1_000;
/// The time limit for one page of a search.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// One page of search results, ordered by agent ID.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) agents: Vec<v1::AgentActivity>,
    /// After which agent the next page begins; empty on the last.
    pub(crate) next: String,
    /// Whether the search reached its time limit before the page was full.
    pub(crate) is_cut: bool,
}

/// Finds a page of agents after the ID `after` whose IDs contain `text`, ignoring case. An empty
/// `owner` means all owners.
pub(crate) async fn agents(
    cluster: &Cluster,
    owner: &str,
    text: &str,
    after: &str,
) -> Result<Found, Problem> {
    let begun = Instant::now();
    let text = text.to_lowercase();
    let mut found = Found {
        next: after.to_owned(),
        ..Found::default()
    };
    loop {
        let left = SHOWN - found.agents.len();
        let page = cluster
            .activity(v1::ListActivityRequest {
                owner: owner.to_owned(),
                // Without a text filter every agent matches, so fetch only as many as the page
                // needs.
                page_size: if text.is_empty() { left as u32 } else { CALL },
                page_token: found.next,
                ..v1::ListActivityRequest::default()
            })
            .await?;
        found.next = page.next_page_token;
        let matching = page.agents.into_iter();
        let mut matching =
            matching.filter(|activity| activity.agent.to_lowercase().contains(&text));
        found.agents.extend(matching.by_ref().take(left));
        if let (Some(last), Some(_)) = (found.agents.last(), matching.next()) {
            found.next.clone_from(&last.agent);
        }
        if found.next.is_empty() || found.agents.len() == SHOWN {
            return Ok(found);
        }
        if begun.elapsed() > TIMEOUT {
            found.is_cut = true;
            return Ok(found);
        }
    }
}
