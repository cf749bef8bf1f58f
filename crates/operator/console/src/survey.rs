//! Finds the agents of an owner that need attention. An owner may have 100,000 agents, so a
//! background task scans them page by page and keeps only the matches.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_client::v1;

use crate::{
    agent_state,
    cluster::Cluster,
    problem::Problem,
    scan::{Partial, Scanned},
    text::{AgentLink, counted, grouped, now, span},
};

const DAY_S: u64 = 86_400;
/// An agent that has minted no token for this many seconds is flagged as unused.
const IDLE_S: u64 = 60 * DAY_S;
/// The most agents that are listed as needing attention. All of them are counted.
const LISTED: usize = 100;
const CALL: u32 = 1_000;

/// An agent, and why it needs attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FlaggedAgent {
    pub(crate) agent: AgentLink,
    pub(crate) why: Vec<String>,
}

/// The result of scanning an owner's agents: how many there are, and which need attention.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    pub(crate) agents: usize,
    pub(crate) needing: usize,
    /// The flagged agents with the highest urgency.
    pub(crate) listed: BTreeMap<(Urgency, String), FlaggedAgent>,
}

pub(crate) async fn scan(
    cluster: Cluster,
    owner: String,
    partial: Partial<Survey>,
) -> Result<Survey, Problem> {
    let mut survey = Survey::default();
    let findings = cluster.findings(false).await?;
    let found: BTreeSet<_> = findings.into_iter().map(|finding| finding.agent).collect();
    let mut after = String::new();
    loop {
        let request = v1::ListRequest {
            owner: owner.clone(),
            page_size: CALL,
            page_token: after.clone(),
            ..v1::ListRequest::default()
        };
        let page = cluster.agents(request).await?;
        let idle = idle(&cluster, &owner, after, &page.next_page_token).await?;
        for agent in page.agents {
            let spec = agent.spec.as_ref();
            let id = spec.map(|spec| spec.id.clone()).unwrap_or_default();
            let needs = needs(&agent, found.contains(&id), idle.get(&id), now());
            survey.agents += 1;
            let Some((urgency, _)) = needs.first() else {
                continue;
            };
            survey.needing += 1;
            let needing = FlaggedAgent {
                agent: AgentLink(id.clone()),
                why: needs.iter().map(|(_, why)| why.clone()).collect(),
            };
            survey.listed.insert((*urgency, id), needing);
            if survey.listed.len() > LISTED {
                survey.listed.pop_last();
            }
        }
        if page.next_page_token.is_empty() {
            return Ok(survey);
        }
        after = page.next_page_token;
        partial.publish(|| survey.clone())?;
    }
}

/// Maps the owner's agents that have been idle for a day to the time of their last token, if any.
/// Covers at least the IDs from `after` to `until`.
async fn idle(
    cluster: &Cluster,
    owner: &str,
    after: String,
    until: &str,
) -> Result<BTreeMap<String, Option<u64>>, Problem> {
    let mut idle = BTreeMap::new();
    let mut request = v1::ListActivityRequest {
        owner: owner.to_owned(),
        // A new agent may not have begun yet.
        unused_for: Duration::from_secs(DAY_S).try_into().ok(),
        page_size: CALL,
        page_token: after,
        ..v1::ListActivityRequest::default()
    };
    loop {
        let page = cluster.activity(request.clone()).await?;
        let agents = page.agents.into_iter();
        idle.extend(agents.map(|agent| (agent.agent, agent.last_at)));
        let next = page.next_page_token;
        if next.is_empty() || !until.is_empty() && *next >= *until {
            return Ok(idle);
        }
        request.page_token = next;
    }
}

/// Why an agent needs attention, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Finding,
    Suspended,
    Ends,
    Unused,
}

/// Why an agent needs attention, most urgent first. `last` is the time of its last token, if that
/// was long ago.
fn needs(
    agent: &v1::Agent,
    is_found: bool,
    last: Option<&Option<u64>>,
    now: u64,
) -> Vec<(Urgency, String)> {
    let ends = agent.spec.as_ref().map_or(0, |spec| spec.expires_at);
    let unused = match last {
        Some(None) => Some("never used".to_owned()),
        Some(Some(last)) if now.saturating_sub(*last) >= IDLE_S => {
            Some(format!("minted no token for {}", span(now - last)))
        }
        _ => None,
    };
    let needs = [
        is_found.then(|| (Urgency::Finding, "has an open finding".to_owned())),
        agent_state::is_suspended(agent).then(|| (Urgency::Suspended, "is suspended".to_owned())),
        agent_state::expiry(ends, now).map(|badge| (Urgency::Ends, badge.1)),
        unused.map(|why| (Urgency::Unused, why)),
    ];
    needs.into_iter().flatten().collect()
}

impl Scanned<Survey> {
    /// Summarizes the survey in a sentence, such as `3 of 214 agents need attention`.
    pub(crate) fn sentence(&self) -> String {
        let agents = counted(self.value.agents, "agent", "agents");
        match (self.value.needing, self.is_complete) {
            (_, true) if self.value.agents == 0 => "There are no agents".to_owned(),
            (_, false) if self.value.agents == 0 => "The agents are being checked".to_owned(),
            (0, true) => format!("None of {agents} needs attention"),
            (1, true) => format!("1 of {agents} needs attention"),
            (needing, true) => format!("{} of {agents} need attention", grouped(needing as u64)),
            (needing, false) => format!(
                "{} of the first {agents} need attention, and the rest are still being checked",
                grouped(needing as u64)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_flagged_only_for_conditions_that_need_an_operator() {
        let now = 1_000 * DAY_S;
        let agent = |suspended, expires_at| v1::Agent {
            spec: Some(v1::AgentSpec {
                expires_at,
                ..v1::AgentSpec::default()
            }),
            suspended,
            ..v1::Agent::default()
        };
        let why = |agent: &v1::Agent, is_found, last: Option<Option<u64>>| {
            let needs = needs(agent, is_found, last.as_ref(), now);
            let why: Vec<_> = needs.into_iter().map(|(_, why)| why).collect();
            why.join(", ")
        };
        let well = agent(false, 0);
        assert_eq!(why(&well, false, None), "");
        // It had no token for a day, which is not long.
        assert_eq!(why(&well, false, Some(Some(now - 2 * DAY_S))), "");
        assert_eq!(why(&well, false, Some(None)), "never used");
        let long_ago = Some(Some(now - 90 * DAY_S));
        assert_eq!(
            why(&well, true, long_ago),
            "has an open finding, minted no token for 90 days"
        );
        let ending = agent(true, now + 3 * DAY_S);
        assert_eq!(why(&ending, false, None), "is suspended, expires in 3 days");
        assert_eq!(why(&agent(false, now + 30 * DAY_S), false, None), "");
    }

    #[test]
    fn the_summary_sentence_reflects_the_scans_progress() {
        let survey = |agents, needing, is_complete| Scanned {
            value: Survey {
                agents,
                needing,
                ..Survey::default()
            },
            is_complete,
            ..Scanned::default()
        };
        for (survey, sentence) in [
            (survey(214, 3, true), "3 of 214 agents need attention"),
            (survey(214, 1, true), "1 of 214 agents needs attention"),
            (survey(1, 0, true), "None of 1 agent needs attention"),
            (survey(0, 0, true), "There are no agents"),
        ] {
            assert_eq!(survey.sentence(), sentence);
        }
        assert!(
            survey(9_000, 3, false)
                .sentence()
                .starts_with("3 of the first 9,000 agents")
        );
    }
}
