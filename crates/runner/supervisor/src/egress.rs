//! Serves an isolated program's network, closes it when the agent is stopped, and reports what was
//! blocked.

use std::{
    net::{TcpListener, UdpSocket},
    sync::Arc,
    time::Duration,
};

use chancery_admin::{Failure, caller::who_am_i};
use chancery_client::Client;
use chancery_proxy::{AgentStatus, BlockedHosts, Gate, Network, NetworkPlan};
use chancery_workload::Agent;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use crate::{
    identity::UNKNOWN_KEY,
    suspension::{MintProbe, is_final},
};

/// Leaves time to fail over from one silent node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

type CurrentAgent = watch::Receiver<Option<Arc<Agent>>>;

/// The network of an isolated program. Dropping it closes the listeners.
pub(crate) struct Egress {
    /// What to set up in the namespaces.
    pub(crate) plan: NetworkPlan,
    network: Network,
    agent: CurrentAgent,
    tasks: JoinSet<()>,
}

impl Egress {
    pub(crate) fn new(network: Network, plan: NetworkPlan, agent: CurrentAgent) -> Self {
        Self {
            plan,
            network,
            agent,
            tasks: JoinSet::new(),
        }
    }

    /// Serves the sockets that were opened in the namespace.
    pub(crate) fn serve(
        &mut self,
        listeners: Vec<TcpListener>,
        dns: UdpSocket,
    ) -> Result<(), Failure> {
        self.tasks = self.network.serve(listeners, dns).map_err(|error| {
            Failure::local(format_args!("cannot serve the program's network: {error}"))
        })?;
        self.tasks
            .spawn(follow_status(self.network.gate(), self.agent.clone()));
        Ok(())
    }

    /// The network's section of the run's summary, if anything was blocked.
    pub(crate) fn summary(&self) -> Option<String> {
        blocked_section(&self.network.blocked())
    }
}

async fn follow_status(gate: Arc<Gate>, agent: CurrentAgent) {
    let (mut probe, mut previous) = (MintProbe::default(), None);
    loop {
        let asked = gate.next_check(previous).await;
        previous = Some(asked);
        let current = agent.borrow().clone();
        if let Some(current) = current
            && let Ok(Some(status)) =
                timeout(CHECK_TIMEOUT, status(&current.client, &mut probe)).await
        {
            gate.update(status, asked);
        }
    }
}

/// `None` if the cluster gives no definite answer.
async fn status(client: &Client, probe: &mut MintProbe) -> Option<AgentStatus> {
    let checked = match who_am_i(client).await {
        Ok(who) => probe.check(client, &who).await,
        Err(error) => Err(error.into()),
    };
    match checked {
        Ok(()) => Some(AgentStatus::Active),
        Err(failure) => is_final(&failure, failure.reason == UNKNOWN_KEY)
            .then_some(AgentStatus::Stopped(failure.message)),
    }
}

fn blocked_section(blocked: &BlockedHosts) -> Option<String> {
    let width = blocked.hosts.keys().map(String::len).max()?;
    let mut lines = vec!["Blocked hosts, and the options that allow them:".to_owned()];
    lines.extend(
        blocked
            .hosts
            .iter()
            .map(|(host, option)| format!("  {host:width$}  {option}")),
    );
    lines.extend(blocked.is_truncated.then(|| "  and more".to_owned()));
    lines.push("Add :PORT to a host for a port other than 80 and 443".to_owned());
    Some(lines.join("\n"))
}
