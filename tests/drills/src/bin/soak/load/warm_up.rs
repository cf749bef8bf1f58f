//! Fills a node's bounded caches and buffers, so that any later memory growth indicates a leak.

use chancery_client::{Client, Error, meta, v1};
use chancery_tests::agent::Agent;
use futures::future::join_all;
use v1::{Subject, subject::Subject as Of};

use crate::{
    nodes::{ObservedNode, metric},
    report,
    rig::Rig,
};

/// The metric of the recent-changes buffer, which is the last to fill.
const FULL_LAST: &str = "chancery_memory_bytes{part=\"recent_changes\"}";
/// The number of agents that the warm-up suspends and resumes concurrently.
const LANES: usize = 32;
const TURNS: usize = 64;
/// The maximum number of measurements. The list of 64 Ki changes is full after sixteen.
const MAX_MEASUREMENTS: usize = 40;

/// Suspends and resumes agents to fill the nodes' recent-changes buffers. Returns whether all
/// buffers stopped growing.
pub async fn run(rig: &Rig) -> bool {
    let nodes: Vec<ObservedNode> = rig.cluster.nodes.iter().map(ObservedNode::of).collect();
    let measure = || -> Vec<f64> {
        let values = nodes.iter().map(|node| metric(&node.metrics(), FULL_LAST));
        values.collect()
    };
    let operator = rig.cluster.operator();
    let mut previous = measure();
    for _ in 0..MAX_MEASUREMENTS {
        let agents = rig.steady.iter().take(LANES);
        let lanes = agents.map(|caller| suspend_and_resume(&operator, &caller.agent));
        if let Some(error) = join_all(lanes).await.into_iter().find_map(Result::err) {
            report(&format!("the warm-up failed: {error}"));
            return false;
        }
        let now = measure();
        let grown = previous
            .iter()
            .zip(&now)
            .any(|(previous, now)| now > previous);
        if !grown {
            return true;
        }
        previous = now;
    }
    report("the warm-up did not fill the nodes");
    false
}

async fn suspend_and_resume(operator: &Client, agent: &Agent) -> Result<(), Error> {
    let subject = Some(Subject {
        subject: Some(Of::Agent(agent.id.clone())),
    });
    for _ in 0..TURNS {
        let suspending = v1::SuspendRequest {
            meta: meta("warm-up")?,
            subject: subject.clone(),
        };
        operator.suspend(suspending).await?;
        let resuming = v1::ResumeRequest {
            meta: meta("warm-up")?,
            subject: subject.clone(),
            guarded: false,
        };
        operator.resume(resuming).await?;
    }
    Ok(())
}
