//! Suspends idle agents, if the settings enable that. A warning is raised when a third of the idle
//! period remains.

use std::sync::Arc;

use chancery_activity::{Activity, AgentActivity};
use chancery_authority::{AgentRecord, FindingSpec, IDLE, State};
use chancery_consensus::Consensus;
use chancery_credential::{SpiffeId, Subject};

use crate::{AgentsActivity, findings::propose};

const POLL_INTERVAL_S: u64 = 3_600;
const DAY_S: u64 = 86_400;
/// The number of agents that are read each time the replicated state is locked.
const PAGE: usize = 1_000;
/// Warnings about this many idle agents are combined into one finding.
const MANY: usize = 20;

/// Looks for agents that nobody uses, while this node leads.
#[derive(Default)]
pub(crate) struct IdleAgents {
    /// The time of the last scan in Unix seconds, and the idle setting at that time.
    looked: (u64, u64),
}

impl IdleAgents {
    /// On the leader, suspends idle agents and warns about those that will soon be suspended. Scans
    /// hourly, and when the setting changes. `now` is in Unix seconds.
    pub(crate) async fn hold(&mut self, consensus: &Consensus, known: &AgentsActivity, now: u64) {
        let status = consensus.status();
        let days = consensus.read_state(|state| state.settings().map_or(0, |it| it.hold_idle_days));
        let (looked_at, previous_days) = self.looked;
        let is_due = days != previous_days || now.saturating_sub(looked_at) >= POLL_INTERVAL_S;
        if days == 0 || status.leader != Some(status.node) || !is_due {
            return;
        }
        self.looked = (now, days);
        let idle_s = days.saturating_mul(DAY_S);
        let mut idle = idle(consensus, known, now, idle_s / 3 * 2);
        consensus.read_state(|state| idle.retain(|idle| !state.is_template(&idle.agent)));
        let (over, soon): (Vec<_>, Vec<_>) =
            idle.into_iter().partition(|idle| idle.idle_s >= idle_s);
        let most = consensus.read_state(|state| state.idle_suspensions_left(state.wall_clock_ms()));
        let is_news = |spec: &FindingSpec| {
            consensus.read_state(|state| state.duplicate_of(spec, state.wall_clock_ms()).is_none())
        };
        for spec in over.iter().map(Idle::held).filter(is_news).take(most) {
            propose(consensus, spec).await;
        }
        let warnings = match soon.len() {
            0..MANY => soon.iter().map(|idle| idle.warned(days)).collect(),
            many => vec![of_many(many, days)],
        };
        for spec in warnings.into_iter().filter(is_news) {
            propose(consensus, spec).await;
        }
    }
}

/// An idle agent, and how long it has had no token and no accepted call.
struct Idle {
    agent: SpiffeId,
    idle_s: u64,
}

impl Idle {
    fn finding(&self, what: String, hold: bool) -> FindingSpec {
        FindingSpec {
            agent: Some(self.agent.clone()),
            signal: IDLE.into(),
            is_alert: hold,
            what: what.into(),
            strength: 1,
            slow: None,
            hold,
        }
    }

    fn held(&self) -> FindingSpec {
        let idle = self.idle_s / DAY_S;
        self.finding(
            format!(
                "has minted no token for {idle} days, and is suspended until an operator resumes \
                 it"
            ),
            true,
        )
    }

    fn warned(&self, days: u64) -> FindingSpec {
        let idle = self.idle_s / DAY_S;
        self.finding(
            format!(
                "has minted no token for {idle} days, and will be suspended after {days} idle \
                 days unless this finding is closed as safe"
            ),
            false,
        )
    }
}

fn of_many(agents: usize, days: u64) -> FindingSpec {
    let what = format!(
        "{agents} agents are idle, and will be suspended, a few per day, after {days} days \
         without a token or a call: `chancery activity` lists them"
    );
    FindingSpec {
        agent: None,
        signal: IDLE.into(),
        is_alert: false,
        what: what.into(),
        strength: agents as u64,
        slow: None,
        hold: false,
    }
}

/// The agents that are not suspended, and have had no token and no accepted call for `least_s`.
fn idle(consensus: &Consensus, known: &AgentsActivity, now: u64, least_s: u64) -> Vec<Idle> {
    let by = now.saturating_sub(least_s);
    let since = known.read(Activity::since);
    let (mut idle, mut after) = (Vec::new(), None);
    loop {
        let page = |state: &State| -> Vec<(Arc<AgentRecord>, bool)> {
            let agents = state.agents_after(after.as_ref()).take(PAGE);
            let is_held = |agent: &AgentRecord| {
                let subject = Subject::Agent(agent.id.clone());
                state.suspended_since(&subject).is_some()
            };
            agents.map(|it| (Arc::clone(it), is_held(it))).collect()
        };
        let page = consensus.read_state(page);
        let Some((last, _)) = page.last() else {
            return idle;
        };
        after = Some(last.id.clone());
        known.read(|table| {
            for (agent, is_held) in page {
                let last = table
                    .agent(&agent.id)
                    .map_or(0, AgentActivity::last_active)
                    .max(since);
                // A recently changed registration shows that the agent is still wanted.
                if !is_held && last <= by && table.was_registered_by(agent.changed_at.0, by) {
                    idle.push(Idle {
                        agent: agent.id.clone(),
                        idle_s: now.saturating_sub(last),
                    });
                }
            }
        });
    }
}
