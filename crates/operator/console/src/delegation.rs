//! An agent's delegation tree: whose tokens it exchanged, and whose tokens those agents exchanged.

use std::collections::BTreeSet;

use askama::{Template, filters::HtmlSafe};
use chancery_client::v1;
use futures::future::join_all;

use crate::text::{AgentLink, When};

/// The maximum length of a token's delegation chain.
const DEEPEST: usize = 8;
/// The maximum number of agents that are looked up for one tree.
const MAX_LOOKUPS: usize = 64;

/// A node of the delegation tree: a party that an agent acts for, with the parties that it acts for
/// in turn.
#[derive(Debug, Template, PartialEq, Eq)]
#[template(path = "delegator.html")]
pub(crate) struct Delegator {
    pub(crate) id: String,
    /// The link to the delegator's page, or `None` if its name is not a SPIFFE ID.
    pub(crate) agent: Option<AgentLink>,
    pub(crate) minted: u64,
    pub(crate) last: Option<When>,
    /// Whether this delegator already appears in the tree, and so is not expanded again.
    pub(crate) is_repeated: bool,
    pub(crate) acts_for: Vec<Delegator>,
}

// Its template escapes what it shows.
impl HtmlSafe for Delegator {}

/// Builds a childless tree node for each delegator in an agent's activity.
fn named(uses: &[v1::AgentUse], now: u64) -> Vec<Delegator> {
    let uses = uses.iter().filter(|used| used.kind == "delegator");
    let delegator = |used: &v1::AgentUse| Delegator {
        id: used.name.clone(),
        agent: (used.name.starts_with("spiffe://")).then(|| AgentLink(used.name.clone())),
        minted: used.minted,
        last: used.last_at.map(|at| When::at(at, now)),
        is_repeated: false,
        acts_for: Vec::new(),
    };
    uses.map(delegator).collect()
}

/// Builds the delegation tree from `agent`'s activity. `uses_of` fetches another agent's activity;
/// each level is fetched concurrently.
pub(crate) async fn tree<F, Fut>(
    agent: &str,
    uses: &[v1::AgentUse],
    now: u64,
    uses_of: F,
) -> Vec<Delegator>
where
    F: Fn(String) -> Fut,
    Fut: Future<Output = Vec<v1::AgentUse>>,
{
    let mut tree = named(uses, now);
    let mut shown = BTreeSet::from([agent.to_owned()]);
    for depth in 0..DEEPEST {
        let mut level = Vec::new();
        at_depth(&mut tree, depth, &mut level);
        for delegator in &mut level {
            delegator.is_repeated = !shown.insert(delegator.id.clone());
        }
        // People are leaves, because they act for nobody else.
        level.retain(|delegator| !delegator.is_repeated && delegator.agent.is_some());
        if level.is_empty() || shown.len() > MAX_LOOKUPS {
            break;
        }
        let answers = join_all(level.iter().map(|delegator| uses_of(delegator.id.clone()))).await;
        for (delegator, uses) in level.into_iter().zip(answers) {
            delegator.acts_for = named(&uses, now);
        }
    }
    tree
}

fn at_depth<'t>(tree: &'t mut [Delegator], depth: usize, found: &mut Vec<&'t mut Delegator>) {
    for delegator in tree {
        match depth {
            0 => found.push(delegator),
            _ => at_depth(&mut delegator.acts_for, depth - 1, found),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    fn acts_for(names: &[&str]) -> Vec<v1::AgentUse> {
        let used = |name: &&str| v1::AgentUse {
            kind: "delegator".to_owned(),
            name: (*name).to_owned(),
            minted: 3,
            ..v1::AgentUse::default()
        };
        names.iter().map(used).collect()
    }

    /// `tool` acts for `researcher`, which acts for `planner` and for `tool` itself.
    #[tokio::test]
    async fn a_delegation_cycle_stops_at_the_repeated_agent() {
        let uses_of = |id: String| {
            ready(acts_for(match id.as_str() {
                "spiffe://a/researcher" => &["spiffe://a/planner", "spiffe://a/tool"],
                "spiffe://a/planner" => &["<i>ann</i>"],
                _ => &[],
            }))
        };
        let uses = acts_for(&["spiffe://a/researcher"]);
        let tree = tree("spiffe://a/tool", &uses, 9, uses_of).await;
        let [researcher] = &tree[..] else {
            panic!("{tree:?}")
        };
        let [planner, tool] = &researcher.acts_for[..] else {
            panic!("{researcher:?}")
        };
        assert!(tool.is_repeated && tool.acts_for.is_empty());
        let page = planner.render().unwrap();
        assert!(page.contains("&#60;i&#62;ann&#60;/i&#62;"), "{page}");
    }
}
