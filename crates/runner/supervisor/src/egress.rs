//! Serves an isolated program's network, closes it when the agent is stopped, and reports what was
//! blocked.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_admin::{Failure, Notes, caller::who_am_i};
use chancery_client::{Client, reasons, v1};
use chancery_proxy::{AgentStatus, BlockedHosts, Network, NetworkPlan};
use chancery_sandbox::Started;
use chancery_workload::Agent;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use crate::{
    PublishedPort, Questions,
    alerts::Alerts,
    control::Listener,
    network_changes::{Ports, check_unused},
    person::time_left,
    published_port::Bound,
    run_record::RunDirectory,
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
    published: Vec<Bound>,
    tasks: JoinSet<()>,
}

impl Egress {
    pub(crate) fn new(network: Network, plan: NetworkPlan, agent: CurrentAgent) -> Self {
        Self {
            plan,
            network,
            agent,
            published: Vec::new(),
            tasks: JoinSet::new(),
        }
    }

    fn outgoing_ports(&self) -> BTreeSet<u16> {
        self.plan.ports.iter().copied().collect()
    }

    /// Opens ports on this machine. Call it before the program starts.
    pub(crate) fn publish(&mut self, ports: &[PublishedPort]) -> Result<(), Failure> {
        for &port in ports {
            if self.published.iter().all(|it| it.port != port) {
                let bound = check_unused(port, &self.outgoing_ports()).and_then(|()| port.bind());
                self.published.push(bound.map_err(Failure::usage)?);
            }
        }
        Ok(())
    }

    /// Serves the sockets that were opened in the namespace, and the user's changes.
    pub(crate) fn serve(
        &mut self,
        started: Started,
        record: &RunDirectory,
        questions: Arc<Questions>,
        alerts: Alerts,
        notes: Notes,
    ) -> Result<(), Failure> {
        let failed =
            |error| Failure::local(format_args!("cannot serve the program's network: {error}"));
        questions.check_before_use(&self.network);
        self.network.on_blocked(Box::new(move |host, option| {
            if !is_link_local(host) {
                let why = questions.why_blocked(option.trim_start_matches("--allow-host "));
                alerts.blocked_host(host, option, why.as_deref());
            }
        }));
        self.tasks = self
            .network
            .serve(started.listeners, started.dns)
            .map_err(failed)?;
        self.tasks
            .spawn(follow_status(self.network.clone(), self.agent.clone()));
        let mut ports = Ports::new(self.network.clone(), started.sockets, self.outgoing_ports());
        for bound in self.published.drain(..) {
            notes.note(&bound.port.describe());
            ports.publish(bound);
        }
        self.tasks
            .spawn(ports.serve(Listener::bind(record).map_err(failed)?));
        Ok(())
    }

    /// The network's sections of the run's summary.
    pub(crate) fn summary(&self) -> impl Iterator<Item = String> + use<> {
        blocked_section(&self.network.blocked()).into_iter()
    }
}

async fn follow_status(network: Network, agent: CurrentAgent) {
    let (mut probe, mut previous) = (MintProbe::default(), None);
    loop {
        let asked = network.next_check(previous).await;
        previous = Some(asked);
        let current = agent.borrow().clone();
        if let Some(current) = current
            && let Ok(Some((status, grants))) =
                timeout(CHECK_TIMEOUT, status(&current.client, &mut probe)).await
        {
            network.confirm(status, grants, asked);
        }
    }
}

/// The agent's status and grants. `None` if the cluster gives no definite answer.
async fn status(client: &Client, probe: &mut MintProbe) -> Option<(AgentStatus, Vec<v1::Grant>)> {
    let checked = match who_am_i(client).await {
        Ok(who)
            if who
                .person
                .as_ref()
                .is_some_and(|it| time_left(it).is_zero()) =>
        {
            let why =
                "the identity provider has not confirmed the run's person within the grace period";
            return Some((AgentStatus::Stopped(why.to_owned()), Vec::new()));
        }
        Ok(who) => probe.check(client, &who).await.map(|()| who.grants),
        Err(error) => Err(error.into()),
    };
    match checked {
        Ok(grants) => Some((AgentStatus::Active, grants)),
        Err(failure) => is_final(&failure, failure.reason == reasons::UNKNOWN_KEY)
            .then_some((AgentStatus::Stopped(failure.message), Vec::new())),
    }
}

/// Cloud SDKs look there for the machine's own credentials, so users should not allow it in passing.
fn is_link_local(host: &str) -> bool {
    host.starts_with("169.254.")
}

fn blocked_section(blocked: &BlockedHosts) -> Option<String> {
    let width = blocked.hosts.keys().map(String::len).max()?;
    let mut lines = vec!["Blocked hosts, and the options that allow them:".to_owned()];
    lines.extend(
        blocked
            .hosts
            .iter()
            .map(|(host, option)| match is_link_local(host) {
                true => format!(
                    "  {host:width$}  {option}  (this may expose the machine's cloud credentials)"
                ),
                false => format!("  {host:width$}  {option}"),
            }),
    );
    lines.extend(blocked.is_truncated.then(|| "  and more".to_owned()));
    lines.push("Add :PORT to a host for a port other than 80 and 443".to_owned());
    Some(lines.join("\n"))
}
