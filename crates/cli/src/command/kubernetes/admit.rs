//! `chancery kubernetes admit`: carries out the actions that [`super::plan`] chooses.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chancery_admission::{WORKLOAD_ROOT_KEY_FILE, read, replace_public, write_new_public};
use chancery_client::{
    Client,
    v1::{self, remove_node_request::Departure},
};
use clap::Args;
use serde_json::json;
use tokio::time::sleep;

use super::{
    NamesArgs, NamespaceArgs, POLL, Problems,
    api::{Api, private_directory},
    arguments,
    bundles::{self, Bundles},
    nodes::{NEEDS_APPROVAL, Nodes, View},
    one_line, option,
    plan::{Action, Member, State, next_actions},
    stateful_set::{self, Phase, Pod, PodName, Request},
};
use crate::{
    cluster::ClusterArgs,
    command::{
        node::{add, admission::AdmissionArgs, renew},
        workload_root::{certify_nodes, is_due},
    },
    failure::{Failure, Kind},
    order::WriteRequest,
    output::Output,
    span::DurationArg,
};

/// How long one call to a node may take.
pub const CALL_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));
/// The pause between polls while no pod needs anything.
const IDLE_POLL: Duration = Duration::from_secs(2);
/// Each repeated request adds an entry to the audit log.
const APPROVAL_POLL: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(86_400);
const RETRY_RENEWAL_AFTER: Duration = Duration::from_secs(300);

/// Arguments of `kubernetes admit`.
#[derive(Debug, Args)]
pub struct AdmitArgs {
    /// Act only for this pod, such as chancery-1 [default: all pods]
    #[arg(value_name = "POD", value_parser = PodName::of)]
    pod: Option<PodName>,
    /// Keep running, and renew certificates once a day
    #[arg(long, conflicts_with = "wait")]
    watch: bool,
    /// How long to wait until the voters match the pods
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    wait: DurationArg,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    names: NamesArgs,
    /// Directory with the root CA's private key
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    /// Profile directory of an operator with the admin and auditor roles
    #[arg(
        long,
        env = "CHANCERY_PROFILE",
        value_name = "DIR",
        default_value = "chancery-profile"
    )]
    profile: PathBuf,
}

struct Controller<'a> {
    args: &'a AdmitArgs,
    api: &'a Api,
    cluster: &'a ClusterArgs,
    nodes: Nodes<'a>,
    output: Output,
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

pub async fn run(args: &AdmitArgs, output: Output) -> Result<(), Failure> {
    let cluster = ClusterArgs::for_profile(&args.profile, CALL_TIMEOUT);
    // Mistakes in the options are reported once, before the loop would repeat them.
    cluster.client()?;
    args.names.of(PodName(0), &args.namespace.namespace)?;
    let api = Api::connect(&args.namespace.namespace).await?;
    let mut controller = Controller {
        args,
        api: &api,
        cluster: &cluster,
        nodes: Nodes::new(&api, &cluster),
        output,
        renew_at: Instant::now(),
    };
    let (started, mut problems) = (Instant::now(), Problems::new(output));
    loop {
        let (reasons, pause) = match controller.poll().await {
            Ok(Progress::Changed) => continue,
            Ok(Progress::Waiting(reasons, pause)) => (reasons, pause),
            Ok(Progress::Failed(failure)) => return Err(failure),
            Err(failure) if !args.watch && failure.kind != Kind::Outage => return Err(failure),
            Err(failure) => (vec![one_line(&failure)], POLL),
        };
        if !args.watch && reasons.is_empty() {
            output.note("no pod is waiting");
            return Ok(());
        }
        if !args.watch && started.elapsed() > args.wait.0 {
            return Err(Failure::refused(reasons.join("; "))
                .next("run the same command again to resume, or use a longer --wait"));
        }
        problems.set(reasons);
        sleep(pause).await;
    }
}

impl Controller<'_> {
    /// Makes at most one change.
    async fn poll(&mut self) -> Result<Progress, Failure> {
        let (replicas, pods, bundles) = tokio::try_join!(
            stateful_set::replicas(self.api),
            stateful_set::pods(self.api),
            Bundles::read(self.api),
        )?;
        if let Some(pod) = self.args.pod.filter(|pod| pod.0 >= replicas)
            && !self.args.watch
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
            Err(failure) => return Ok(Progress::Waiting(vec![one_line(&failure)], POLL)),
        };
        let state = State {
            replicas,
            pods,
            members: view.members.clone(),
            bundles,
        };
        let (mut reasons, mut pause) = (Vec::new(), POLL);
        for (pod, action) in next_actions(&state, self.args.pod) {
            if let Action::Wait(why) = action {
                reasons.push(format!("{pod}: {why}"));
                continue;
            }
            let Err(failure) = self.act(pod, &action, &view, &state.pods).await else {
                return Ok(Progress::Changed);
            };
            if !self.args.watch && matches!(failure.kind, Kind::Local | Kind::Usage) {
                return Err(failure);
            }
            reasons.push(format!("{pod}: {}", one_line(&failure)));
            if failure.reason == NEEDS_APPROVAL {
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
            let renewed = self.renew_cas(&view.client).await;
            match renewed.and(self.renew_certificates(&state.pods).await) {
                Ok(()) => self.renew_at = Instant::now() + RENEW_EVERY,
                Err(failure) if self.args.watch => {
                    reasons.push(format!("renewal: {}", one_line(&failure)));
                }
                // A node can be a voter before Kubernetes lets kubectl forward a port to its pod.
                Err(failure) if state.pods.iter().any(|pod| pod.phase == Phase::Joined) => {
                    self.renew_at = Instant::now();
                    reasons.push(format!("renewal: {}", one_line(&failure)));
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
                let order = WriteRequest::step("its pod has joined")?;
                let request = v1::PromoteRequest {
                    meta: order.meta(),
                    number: *number,
                };
                self.committed(order.send(client.promote_node(request)).await?.committed);
                format!("node {number} is a voter")
            }
        };
        // The workload root certifies new nodes' CAs, and revokes those of removed nodes.
        self.renew_at = self.renew_at.min(Instant::now());
        let event = json!({ "pod": pod.to_string(), "event": event });
        self.output
            .event(&event, &[("pod", "/pod"), ("event", "/event")])
    }

    /// Checks a member with a second node, so that one node's false report cannot get another
    /// node removed, or its volume reused.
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
        let mut options = vec![
            option("request", request_file),
            option("ca", &self.args.ca),
            option("admission", directory.path().join("admission.json")),
        ];
        let names = self.args.names.of(pod, &self.api.namespace)?;
        options.extend(names.iter().map(|name| option("san", name.to_string())));
        let draft = arguments::<AdmissionArgs>(options)?.draft(self.cluster)?;
        let order = WriteRequest::step("its pod is waiting")?;
        let added = add::admit(client, &order, &draft.request, false).await?;
        let number = added.number;
        self.committed(added.committed.clone());
        draft.write(client, added, false).await?;
        let bundle = read(&draft.path)?;
        if !self.api.is_in_pod() {
            // `chancery node renew` needs the bundle once the certificate has expired.
            replace_public(Path::new(&bundles::bundle_entry(pod)), bundle.as_bytes())?;
        }
        bundles::offer(self.api, pod, &request.key, &bundle).await?;
        Ok(number)
    }

    /// Repeats the request until the node's last read lease has expired.
    async fn remove(
        &mut self,
        client: &Client,
        member: &Member,
        how: Departure,
        reason: &str,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        while started.elapsed() < 3 * CALL_TIMEOUT.0 {
            let order = WriteRequest::step(reason)?;
            let request = v1::RemoveNodeRequest {
                meta: order.meta(),
                number: member.number,
                how: how.into(),
            };
            let answer = order.send(client.remove_node(request)).await?;
            self.committed(answer.committed);
            if answer.done {
                return Ok(());
            }
            sleep(POLL / 4).await;
        }
        Err(Failure {
            kind: Kind::Unknown,
            ..Failure::refused(format_args!(
                "the removal of node {} is not complete",
                member.number
            ))
        })
    }

    fn committed(&mut self, committed: Option<v1::Committed>) {
        if let Some(committed) = committed {
            self.nodes.consistency_token = committed.consistency_token;
        }
    }

    async fn renew_cas(&self, client: &Client) -> Result<(), Failure> {
        if self.args.ca.join(WORKLOAD_ROOT_KEY_FILE).exists()
            && is_due(client, &self.args.ca).await?
        {
            let order = WriteRequest::step("scheduled renewal")?;
            certify_nodes(client, &self.args.ca, false, &order).await?;
        }
        Ok(())
    }

    async fn renew_certificates(&mut self, pods: &[Pod]) -> Result<(), Failure> {
        let mut options = vec![
            "--all".into(),
            option("ca", &self.args.ca),
            option("profile", &self.args.profile),
        ];
        for pod in pods
            .iter()
            .filter(|pod| pod.has_joined() && !pod.is_terminating)
        {
            options.push(option("endpoint", self.nodes.reach(pod.name).await?.0));
        }
        renew::run(&arguments(options)?, self.output).await
    }
}
