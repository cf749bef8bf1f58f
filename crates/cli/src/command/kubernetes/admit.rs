//! `kubernetes admit`: its options, and the `node` commands that the controller calls.

use chancery_admin::{ClusterAccess, Failure, time::DurationArg, write::WriteRequest};
use chancery_admission::WORKLOAD_ROOT_KEY_FILE;
use chancery_client::{Client, v1};
use chancery_kubernetes::{
    admit::{self, AdmitOptions, CALL_TIMEOUT, NewNode, NodeAdmin},
    stateful_set::PodName,
};
use chancery_provision::{
    add::admit,
    bundle::Draft,
    workload_root::{certify_nodes, is_due},
};
use clap::Args;
use serde_json::json;

use super::{NamesArgs, NamespaceArgs, OperatorArgs, arguments, option};
use crate::{command::node::renew, output::Output};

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
    #[command(flatten)]
    operator: OperatorArgs,
}

pub async fn run(args: &AdmitArgs, output: Output) -> Result<(), Failure> {
    let cluster = &ClusterAccess::for_profile(&args.operator.profile, CALL_TIMEOUT);
    let options = AdmitOptions {
        namespace: &args.namespace.namespace,
        names: &args.names.names,
        pod: args.pod,
        watch: args.watch,
        timeout: args.wait.0,
    };
    let commands = NodeCommands {
        args,
        cluster,
        output,
    };
    Ok(admit::run(&options, cluster, &commands, output.notes()).await?)
}

/// Implements the controller's operations with the code of `node add` and `node renew`.
struct NodeCommands<'a> {
    args: &'a AdmitArgs,
    cluster: &'a ClusterAccess,
    output: Output,
}

impl NodeAdmin for NodeCommands<'_> {
    async fn add_node(
        &self,
        client: &Client,
        node: &NewNode,
        on_commit: impl FnOnce(Option<v1::Committed>),
    ) -> Result<u64, Failure> {
        let (ca, bundle) = (&self.args.operator.ca, Some(node.bundle.clone()));
        let (cluster, notes) = ((self.cluster, client), self.output.notes());
        let draft = Draft::new(&node.request, &node.names, ca, bundle, cluster, notes).await?;
        let write = WriteRequest::step("its pod is waiting")?;
        let added = admit(client, &write, &draft.request, false).await?;
        let number = added.number;
        on_commit(added.committed.clone());
        draft.write(client, added, false).await?;
        Ok(number)
    }

    async fn renew_cas(&self, client: &Client) -> Result<(), Failure> {
        if self.args.operator.ca.join(WORKLOAD_ROOT_KEY_FILE).exists()
            && is_due(client, &self.args.operator.ca).await?
        {
            let write = WriteRequest::step("scheduled renewal")?;
            certify_nodes(client, &self.args.operator.ca, false, &write).await?;
        }
        Ok(())
    }

    async fn renew_certificates(&self, endpoints: &[String]) -> Result<(), Failure> {
        let mut options = vec![
            "--all".into(),
            option("ca", &self.args.operator.ca),
            option("profile", &self.args.operator.profile),
        ];
        options.extend(
            endpoints
                .iter()
                .map(|endpoint| option("endpoint", endpoint)),
        );
        renew::run(&arguments(options)?, self.output).await
    }

    fn report_change(&self, pod: PodName, event: &str) -> Result<(), Failure> {
        let event = json!({ "pod": pod.to_string(), "event": event });
        self.output
            .event(&event, &[("pod", "/pod"), ("event", "/event")])
    }
}
