//! `chancery kubernetes admit`: carries out the actions that the `plan` module chooses.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes, Silent,
    membership::{deadline::Deadline, removal::remove},
    stop::Stop,
    time::DurationArg,
    write::WriteRequest,
};
use chancery_admission::SubjectName;
use chancery_client::{
    Client, reasons,
    v1::{self, remove_node_request::Departure},
};
use chancery_files::managed::{read, replace_public, write_new_public};
use tokio::time::sleep;

use crate::{
    POLL, Problems,
    api_server::{Api, private_directory},
    bundles::{self, Bundles},
    certificate_names,
    nodes::{Nodes, View},
    plan::{Action, Member, State, next_actions},
    stateful_set::{self, Phase, Pod, PodName, Request},
};

/// How long one call to a node may take.
pub const CALL_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));
/// The pause between polls while no pod needs anything.
const IDLE_POLL: Duration = Duration::from_secs(2);
/// The poll interval while a change awaits approval. It is long, because each retry adds an audit
/// log entry.
const APPROVAL_POLL: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(86_400);
const RETRY_RENEWAL_AFTER: Duration = Duration::from_secs(300);

/// Which pods the controller acts for, and for how long.
pub struct AdmitOptions<'a> {
    pub namespace: &'a str,
    /// Additional names for the nodes' server certificates.
    pub names: &'a [String],
    /// The only pod to act for; by default, all pods.
    pub pod: Option<PodName>,
    /// Whether to run forever and retry every failure.
    pub watch: bool,
    /// Without `watch`, how long to wait until the voters match the pods.
    pub timeout: Duration,
}

/// A node to add: its join request file, its certificate's names, and the path for its join bundle.
pub struct NewNode {
    pub request: PathBuf,
    pub names: Vec<SubjectName>,
    pub bundle: PathBuf,
}

/// The operations that the controller leaves to its caller, who holds the CAs' private keys.
pub trait NodeAdmin {
    /// Adds a learner, writes its join bundle and returns its number. Calls `on_commit` as soon as the
    /// node is added, because writing the bundle can still fail.
    fn add_node(
        &self,
        client: &Client,
        node: &NewNode,
        on_commit: impl FnOnce(Option<v1::Committed>),
    ) -> impl Future<Output = Result<u64, Failure>>;

    /// Renews the nodes' issuing CAs if they are due.
    fn renew_cas(&self, client: &Client) -> impl Future<Output = Result<(), Failure>>;

    /// Renews the server certificates of the nodes at `endpoints` if they are due.
    fn renew_certificates(&self, endpoints: &[String])
    -> impl Future<Output = Result<(), Failure>>;

    /// Reports a membership change that the controller made for `pod`.
    fn report_change(&self, pod: PodName, event: &str) -> Result<(), Failure>;
}

/// Why the controller stopped before the voters matched the pods.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// The timeout passed while pods were still waiting, for these reasons.
    #[error("{}", .0.join("; "))]
    TimedOut(Vec<String>),
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl From<AdmitError> for Failure {
    fn from(error: AdmitError) -> Self {
        match error {
            AdmitError::TimedOut(_) => Self::refused(error)
                .next("run the same command again to resume, or use a longer --wait"),
            AdmitError::Failed(failure) => failure,
        }
    }
}

struct Controller<'a, A> {
    options: &'a AdmitOptions<'a>,
    api: &'a Api,
    admin: &'a A,
    nodes: Nodes<'a>,
    renew_at: Instant,
}

/// The result of one poll.
enum Progress {
    Changed,
    /// The reasons why pods are not in their intended state, and the pause before the next poll.
    Waiting(Vec<String>, Duration),
    /// A failure that is not retried.
    Failed(Failure),
}

/// Adds, promotes and removes nodes until the voters match the pods, and renews certificates.
pub async fn run(
    options: &AdmitOptions<'_>,
    cluster: &ClusterAccess,
    admin: &impl NodeAdmin,
    notes: Notes,
) -> Result<(), AdmitError> {
    // Mistakes in the options are reported once, before the loop would repeat them.
    cluster.client()?;
    certificate_names(options.names, PodName(0), options.namespace)?;
    let api = Api::connect(options.namespace).await?;
    let mut controller = Controller {
        options,
        api: &api,
        admin,
        nodes: Nodes::new(&api, cluster),
        renew_at: Instant::now(),
    };
    let (started, mut problems) = (Instant::now(), Problems::new(notes));
    loop {
        let (reasons, pause) = match controller.poll().await {
            Ok(Progress::Changed) => continue,
            Ok(Progress::Waiting(reasons, pause)) => (reasons, pause),
            Ok(Progress::Failed(failure)) => return Err(failure.into()),
            Err(failure) if !options.watch && failure.kind != Kind::Outage => {
                return Err(failure.into());
            }
            Err(failure) => (vec![failure.to_line()], POLL),
        };
        if !options.watch && reasons.is_empty() {
            notes.note("no pod is waiting");
            return Ok(());
        }
        if !options.watch && started.elapsed() > options.timeout {
            return Err(AdmitError::TimedOut(reasons));
        }
        problems.set(reasons);
        sleep(pause).await;
    }
}

impl<A: NodeAdmin> Controller<'_, A> {
    /// Runs one reconciliation step: makes at most one change, or else renews certificates if due.
    async fn poll(&mut self) -> Result<Progress, Failure> {
        let (replicas, pods, bundles) = tokio::try_join!(
            stateful_set::replicas(self.api),
            stateful_set::pods(self.api),
            Bundles::read(self.api),
        )?;
        if let Some(pod) = self.options.pod.filter(|pod| pod.0 >= replicas)
            && !self.options.watch
        {
            return Err(Failure::usage(format_args!(
                "{pod} is not one of the StatefulSet's {replicas} replicas"
            ))
            .next(
                "scale the StatefulSet up first; to remove nodes after scaling down, name no pod",
            ));
        }
        let view = match self.nodes.view(pods.iter()).await {
            Ok(view) => view,
            Err(failure) => return Ok(Progress::Waiting(vec![failure.to_line()], POLL)),
        };
        let state = State {
            replicas,
            pods,
            members: view.members.clone(),
            bundles,
        };
        let (mut reasons, mut pause) = (Vec::new(), POLL);
        for (pod, action) in next_actions(&state, self.options.pod) {
            if let Action::Wait(why) = action {
                reasons.push(format!("{pod}: {why}"));
                continue;
            }
            let Err(failure) = self.act(pod, &action, &view, &state.pods).await else {
                return Ok(Progress::Changed);
            };
            if !self.options.watch && matches!(failure.kind, Kind::Local | Kind::Usage) {
                return Err(failure);
            }
            reasons.push(format!("{pod}: {}", failure.to_line()));
            if failure.reason == reasons::SECOND_PERSON_NEEDED {
                pause = APPROVAL_POLL;
            }
            if failure.kind == Kind::Unknown {
                // The change may have been made. After this pause, every node with a lease knows.
                sleep(3 * POLL).await;
                break;
            }
        }
        // A pod that is stuck must not let the other nodes' certificates expire.
        let is_overdue = self.renew_at + RETRY_RENEWAL_AFTER <= Instant::now();
        if is_overdue || (reasons.is_empty() && self.renew_at <= Instant::now()) {
            self.renew_at = Instant::now() + RETRY_RENEWAL_AFTER;
            let renewed = self.admin.renew_cas(&view.client).await;
            match renewed.and(self.renew_certificates(&state.pods).await) {
                Ok(()) => self.renew_at = Instant::now() + RENEW_EVERY,
                Err(failure) if self.options.watch => {
                    reasons.push(format!("renewal: {}", failure.to_line()));
                }
                // A node can be a voter before Kubernetes lets kubectl forward a port to its pod.
                Err(failure) if state.pods.iter().any(|pod| pod.phase == Phase::Joined) => {
                    self.renew_at = Instant::now();
                    reasons.push(format!("renewal: {}", failure.to_line()));
                }
                Err(failure) => return Ok(Progress::Failed(failure)),
            }
        }
        let pause = if reasons.is_empty() { IDLE_POLL } else { pause };
        Ok(Progress::Waiting(reasons, pause))
    }

    async fn act(
        &mut self,
        pod: PodName,
        action: &Action,
        view: &View,
        pods: &[Pod],
    ) -> Result<(), Failure> {
        if let Action::Remove(member) | Action::RemoveLost(member) | Action::ReleaseVolume(member) =
            action
        {
            self.confirm(member, view.source, pods).await?;
        }
        let client = &view.client;
        let event = match action {
            Action::Wait(_) => return Ok(()),
            Action::Withdraw => return bundles::withdraw(self.api, pod).await,
            Action::ReleaseVolume(member) => {
                return bundles::release_volume(self.api, pod, &member.key).await;
            }
            Action::Remove(member) => {
                let reason = "the StatefulSet was scaled down";
                self.remove(client, member, Departure::Graceful, reason)
                    .await?;
                format!("removed node {}", member.number)
            }
            Action::RemoveLost(member) => {
                let reason = "its pod or its volume is gone";
                self.remove(client, member, Departure::Lost, reason).await?;
                format!("removed node {}, because {reason}", member.number)
            }
            Action::Add(request) => format!("added node {}", self.add(client, pod, request).await?),
            Action::Promote(number) => {
                let write = WriteRequest::step("its pod has joined")?;
                let request = v1::PromoteRequest {
                    number: *number,
                    ..Default::default()
                };
                self.committed(write.send(client.send(request)).await?.committed);
                format!("node {number} is a voter")
            }
        };
        // Renew now, so that the workload root certifies a new node's CA or revokes a removed
        // node's.
        self.renew_at = self.renew_at.min(Instant::now());
        self.admin.report_change(pod, &event)
    }

    /// Fails unless a second node reports the same `member`, so that one false report cannot remove
    /// a node or release its volume. Skipped if no other pod has joined.
    async fn confirm(
        &mut self,
        member: &Member,
        source: PodName,
        pods: &[Pod],
    ) -> Result<(), Failure> {
        let others = || pods.iter().filter(|pod| pod.name != source);
        if !others().any(Pod::has_joined) {
            return Ok(());
        }
        let second = self.nodes.view(others()).await?;
        if second.members.contains(member) {
            return Ok(());
        }
        Err(Failure::refused(format_args!(
            "{source} and {} do not agree about node {} yet",
            second.source, member.number
        )))
    }

    async fn add(
        &mut self,
        client: &Client,
        pod: PodName,
        request: &Request,
    ) -> Result<u64, Failure> {
        let directory = private_directory()?;
        let request_file = directory.path().join("request.json");
        write_new_public(&request_file, request.text.as_bytes())?;
        let node = NewNode {
            request: request_file,
            names: certificate_names(self.options.names, pod, &self.api.namespace)?,
            bundle: directory.path().join("admission.json"),
        };
        let admin = self.admin;
        let number = admin
            .add_node(client, &node, |committed| self.committed(committed))
            .await?;
        let bundle = read(&node.bundle)?;
        if !self.api.is_in_pod() {
            // `chancery node renew` needs the bundle once the certificate has expired.
            replace_public(Path::new(&bundles::bundle_entry(pod)), bundle.as_bytes())?;
        }
        bundles::offer(self.api, pod, &request.key, &bundle).await?;
        Ok(number)
    }

    async fn remove(
        &mut self,
        client: &Client,
        member: &Member,
        how: Departure,
        reason: &str,
    ) -> Result<(), Failure> {
        let begin = || Ok(Stop::new(WriteRequest::step(reason)?, false, &Silent));
        let mut deadline = Deadline::ending(Some(DurationArg(3 * CALL_TIMEOUT.0)), &Silent);
        let removed = remove(client, begin, (member.number, how), &mut deadline).await?;
        self.nodes.consistency_token = removed.consistency_token;
        Ok(())
    }

    fn committed(&mut self, committed: Option<v1::Committed>) {
        if let Some(committed) = committed {
            self.nodes.consistency_token = committed.consistency_token;
        }
    }

    async fn renew_certificates(&mut self, pods: &[Pod]) -> Result<(), Failure> {
        let mut endpoints = Vec::new();
        for pod in pods
            .iter()
            .filter(|pod| pod.has_joined() && !pod.is_terminating)
        {
            endpoints.push(self.nodes.reach(pod.name).await?.0);
        }
        self.admin.renew_certificates(&endpoints).await
    }
}
