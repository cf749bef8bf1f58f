//! Polls the nodes' status and load every few seconds while the console runs. It keeps the load's
//! history for the chart.

mod state;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use chancery_client::{Client, Metrics, RetryPolicy, v1};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::state::{Level, Nodes, SILENT_MS};
use crate::{cluster::Cluster, problem::Problem, text::now};

const EVERY: Duration = Duration::from_secs(5);
/// The delay before the second poll. It is short, because computing a rate needs two polls.
const SECOND_POLL: Duration = Duration::from_secs(1);
/// How long one node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How far the chart reaches back, in seconds.
pub(crate) const REACH_S: u64 = 6 * 3_600;

/// One node's response to a status poll.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) endpoint: String,
    /// The node's status, or `None` if it did not respond.
    pub(crate) status: Option<v1::StatusResponse>,
}

/// The mints and refused mints per second at one time, summed over all nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Sample {
    /// When the sample was taken, in seconds since the Unix epoch.
    pub(crate) at: u64,
    pub(crate) minted: f64,
    /// Refused mints per second. `None` for the time before the console started.
    pub(crate) refused: Option<f64>,
}

/// The operator's identity and roles.
#[derive(Debug, Clone, Default)]
pub(crate) struct Who {
    pub(crate) name: String,
    pub(crate) trust_domain: String,
    roles: Vec<v1::Role>,
    operator: v1::Operator,
}

/// The results of the latest poll.
#[derive(Debug, Clone)]
pub(crate) struct PollResult {
    pub(crate) nodes: Nodes,
    pub(crate) asked: Vec<Asked>,
    pub(crate) who: Result<Who, Problem>,
    /// The current mint and refusal rates. `None` until a node has answered two consecutive polls.
    pub(crate) load: Option<Sample>,
}

pub(crate) struct Pulse {
    cluster: Cluster,
    nodes: Vec<(String, Client)>,
    beat: watch::Sender<Option<Arc<PollResult>>>,
    samples: Mutex<VecDeque<Sample>>,
}

/// One reading of a node's cumulative counters of mints and refused mints.
#[derive(Clone, Copy)]
struct Counts {
    at: Instant,
    minted: f64,
    refused: f64,
}

impl Who {
    pub(crate) fn is(&self, role: v1::Role) -> bool {
        self.roles.contains(&role)
    }

    /// Whether this is a person's login, which has no role.
    pub(crate) fn is_person(&self) -> bool {
        self.name.starts_with("person:")
    }

    pub(crate) fn roles(&self) -> String {
        let names: Vec<_> = self.roles.iter().copied().map(role_name).collect();
        names.join(", ")
    }

    /// The owners to whose agents a role is limited. Empty if it applies to all agents.
    pub(crate) fn team(&self, role: v1::Role) -> &[String] {
        Self::team_of(&self.operator, role)
    }

    /// Like [`Self::team`], for any operator.
    pub(crate) fn team_of(operator: &v1::Operator, role: v1::Role) -> &[String] {
        let limit = operator.role_limits.iter().find(|it| it.role() == role);
        match limit {
            // Teams do not restrict the other roles.
            _ if !matches!(role, v1::Role::Registrar | v1::Role::Responder) => &[],
            Some(limit) => &limit.owners,
            // An operator who did not sign in has one limit for all roles.
            None if operator.role_limits.is_empty() => &operator.owners,
            None => &[],
        }
    }
}

pub(crate) const fn role_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Registrar => "registrar",
        v1::Role::Responder => "responder",
        v1::Role::Keeper => "admin",
        v1::Role::Auditor => "auditor",
        v1::Role::Unspecified => "unknown role",
    }
}

impl From<v1::WhoAmIResponse> for Who {
    fn from(who: v1::WhoAmIResponse) -> Self {
        let name = who.principal.strip_prefix("operator:");
        Self {
            roles: who.roles().collect(),
            name: name.unwrap_or(&who.principal).to_owned(),
            trust_domain: who.trust_domain,
            operator: who.operator.unwrap_or_default(),
        }
    }
}

impl Pulse {
    pub(crate) fn new(cluster: Cluster, nodes: Vec<(String, Client)>) -> Self {
        let patient = |(endpoint, client): (String, Client)| {
            let policy = RetryPolicy {
                deadline: TIMEOUT,
                ..RetryPolicy::default()
            };
            (endpoint, client.with_retry(policy))
        };
        Self {
            cluster,
            nodes: nodes.into_iter().map(patient).collect(),
            beat: watch::Sender::new(None),
            samples: Mutex::default(),
        }
    }

    /// The results of the latest poll. Waits only if the first poll has not finished.
    pub(crate) async fn beat(&self) -> Option<Arc<PollResult>> {
        let mut beats = self.beat.subscribe();
        let beat = beats.wait_for(Option::is_some).await.ok()?;
        beat.clone()
    }

    /// The recorded load samples, oldest first.
    pub(crate) fn samples(&self) -> Vec<Sample> {
        self.samples.lock().iter().copied().collect()
    }

    /// Polls the nodes periodically. Never returns.
    pub(crate) async fn poll_forever(&self) {
        let mut counted = BTreeMap::new();
        let second = tokio::time::Instant::now() + SECOND_POLL;
        let mut ticks = tokio::time::interval_at(second, EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let asked = join_all(
                self.nodes
                    .iter()
                    .map(|(endpoint, node)| ask(endpoint, node)),
            );
            let (asked, who) = tokio::join!(asked, self.cluster.who_am_i());
            let load = load(&asked, &mut counted);
            if let Some(sample) = load {
                let mut samples = self.samples.lock();
                samples.push_back(sample);
                while samples
                    .front()
                    .is_some_and(|oldest| oldest.at + REACH_S < sample.at)
                {
                    samples.pop_front();
                }
            }
            let asked: Vec<_> = asked.into_iter().map(|(asked, _)| asked).collect();
            self.beat.send_replace(Some(Arc::new(PollResult {
                nodes: Nodes::of(&asked),
                asked,
                who: who.map(Who::from),
                load,
            })));
            ticks.tick().await;
        }
    }
}

async fn ask(endpoint: &str, node: &Client) -> (Asked, Option<Counts>) {
    let status = node.send(v1::StatusRequest::default());
    let (status, metrics) = tokio::join!(status, node.metrics());
    let counts = metrics.ok().map(|text| {
        let metrics = Metrics::parse(&text);
        Counts {
            at: Instant::now(),
            minted: metrics.sum("chancery_mints_total"),
            refused: metrics.sum("chancery_mint_refusals_total"),
        }
    });
    let asked = Asked {
        endpoint: endpoint.to_owned(),
        status: status.ok(),
    };
    (asked, counts)
}

/// The total load since the previous poll. Nodes that did not respond or have restarted are left
/// out.
fn load(
    asked: &[(Asked, Option<Counts>)],
    counted: &mut BTreeMap<String, Counts>,
) -> Option<Sample> {
    let mut sample = None;
    for (node, counts) in asked {
        let Some(new) = counts else {
            counted.remove(&node.endpoint);
            continue;
        };
        let Some(old) = counted.insert(node.endpoint.clone(), *new) else {
            continue;
        };
        let passed = new.at.duration_since(old.at).as_secs_f64();
        if passed <= 0.0 || new.minted < old.minted || new.refused < old.refused {
            continue;
        }
        let sum = sample.get_or_insert(Sample {
            at: now(),
            minted: 0.0,
            refused: None,
        });
        sum.minted += (new.minted - old.minted) / passed;
        *sum.refused.get_or_insert(0.0) += (new.refused - old.refused) / passed;
    }
    sample
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(endpoint: &str, at: Instant, minted: f64) -> (Asked, Option<Counts>) {
        let asked = Asked {
            endpoint: endpoint.to_owned(),
            status: None,
        };
        let refused = 0.0;
        (
            asked,
            Some(Counts {
                at,
                minted,
                refused,
            }),
        )
    }

    #[test]
    fn the_load_sums_only_nodes_with_a_previous_sample() {
        let mut counted = BTreeMap::new();
        let begun = Instant::now();
        let later = begun + Duration::from_secs(10);
        let first = [node("a", begun, 100.0), node("b", begun, 900.0)];
        assert_eq!(load(&first, &mut counted), None);
        // `b` has restarted, and `c` is new.
        let next = [
            node("a", later, 300.0),
            node("b", later, 5.0),
            node("c", later, 7.0),
        ];
        let minted = load(&next, &mut counted).map(|sample| sample.minted);
        assert_eq!(minted, Some(20.0));
    }
}
