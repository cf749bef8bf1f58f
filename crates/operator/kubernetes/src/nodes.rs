//! Reaches the nodes in their pods, and reads the cluster's members from them.

use std::collections::BTreeMap;

use chancery_admin::{ClusterAccess, Failure};
use chancery_client::{
    Client, reasons,
    v1::{self, node::Standing},
};

use crate::{
    api_server::Api,
    kubectl::Tunnel,
    plan::{Member, Role},
    stateful_set::{Phase, Pod, PodName},
};

/// The routes to the nodes: their DNS names in a pod, and forwarded ports elsewhere.
pub struct Nodes<'a> {
    api: &'a Api,
    cluster: &'a ClusterAccess,
    /// The cached route to each pod, so that polls reuse their connections.
    routes: BTreeMap<PodName, Route>,
    /// The consistency token of this process's latest change, which later reads must reflect.
    pub consistency_token: String,
}

struct Route {
    endpoint: String,
    client: Client,
    tunnel: Option<Tunnel>,
}

/// The members, as one node reports them.
pub struct View {
    pub source: PodName,
    pub client: Client,
    pub members: Vec<Member>,
}

impl<'a> Nodes<'a> {
    pub const fn new(api: &'a Api, cluster: &'a ClusterAccess) -> Self {
        Self {
            api,
            cluster,
            routes: BTreeMap::new(),
            consistency_token: String::new(),
        }
    }

    /// The address of a pod's node, and a client for it.
    pub async fn reach(&mut self, pod: PodName) -> Result<(String, Client), Failure> {
        if let Some(route) = self.routes.get_mut(&pod)
            && route.tunnel.as_mut().is_none_or(Tunnel::is_open)
        {
            return Ok((route.endpoint.clone(), route.client.clone()));
        }
        let namespace = self.api.namespace.as_str();
        let (endpoint, tunnel) = if self.api.is_in_pod() {
            (pod.api_address(namespace), None)
        } else {
            let pod = pod.to_string();
            let command = ["port-forward", "--namespace", namespace, &pod, ":7411"];
            let tunnel = Tunnel::open(&command).await?;
            // kubectl prints a line such as `Forwarding from 127.0.0.1:40123 -> 7411`.
            let address = tunnel.announcement.split(" ->").next();
            let port = address.and_then(|it| it.rsplit(':').next()?.parse::<u16>().ok());
            let port = port.ok_or_else(|| Failure::local("kubectl named no forwarded port"))?;
            (format!("localhost:{port}"), Some(tunnel))
        };
        let client = self.cluster.client_for(&endpoint)?;
        let route = Route {
            endpoint: endpoint.clone(),
            client: client.clone(),
            tunnel,
        };
        self.routes.insert(pod, route);
        Ok((endpoint, client))
    }

    /// Reads the members from the first of these pods that answers, preferring those that serve.
    pub async fn view(&mut self, pods: impl Iterator<Item = &Pod>) -> Result<View, Failure> {
        let mut pods: Vec<_> = pods.filter(|pod| pod.has_joined()).collect();
        pods.sort_by_key(|pod| (pod.is_terminating, pod.phase != Phase::Ready));
        let mut failure = Failure::refused("no pod runs a node yet").next(
            "if this is a new installation, create the cluster with `chancery kubernetes init`",
        );
        for pod in pods {
            match self.view_of(pod.name).await {
                Ok(view) => return Ok(view),
                Err(error) => failure = error,
            }
            self.routes.remove(&pod.name);
        }
        Err(failure)
    }

    async fn view_of(&mut self, source: PodName) -> Result<View, Failure> {
        let (_, client) = self.reach(source).await?;
        let min_revision = self.consistency_token.clone();
        let status = client
            .send(v1::StatusRequest {
                min_revision,
                ..Default::default()
            })
            .await?;
        if !status.fresh {
            return Err(Failure::refused(format_args!(
                "{source} has no read lease, so its list of nodes may be out of date"
            )));
        }
        let mut members = Vec::new();
        for node in status.nodes {
            // Nodes outside the StatefulSet are left alone.
            let pod = PodName::of(&node.name).ok();
            let namespace = &self.api.namespace;
            if let Some(pod) = pod.filter(|pod| pod.peer_address(namespace) == node.peer_address) {
                members.push(Member {
                    pod,
                    number: node.number,
                    role: role(&client, &node, &status.consistency_token).await?,
                    key: node.peer_key_thumbprint,
                });
            }
        }
        Ok(View {
            source,
            client,
            members,
        })
    }
}

async fn role(client: &Client, node: &v1::Node, as_of: &str) -> Result<Role, Failure> {
    Ok(match node.standing() {
        Standing::Removed if node.barred => Role::Revoked,
        Standing::Removed => Role::Removed,
        _ if node.retiring => Role::Retiring,
        Standing::Voter => Role::Voter,
        _ if node.check_only || node.barred => Role::Learner,
        _ if is_new(client, node, as_of).await? => Role::New,
        _ => Role::Learner,
    })
}

/// Whether the audit log has the node's admission, and no promotion or demotion since.
async fn is_new(client: &Client, node: &v1::Node, as_of: &str) -> Result<bool, Failure> {
    let mut request = v1::ListHistoryRequest {
        min_revision: as_of.to_owned(),
        about: format!("node:{}", node.name),
        ..v1::ListHistoryRequest::default()
    };
    loop {
        let page = client.send(request.clone()).await?;
        for entry in &page.entries {
            // With two-person approval, this entry is the only one that names the command.
            let was_pending = entry.rejection == reasons::SECOND_PERSON_NEEDED;
            match entry.command.as_str() {
                "ADMIT_NODE" if entry.done || was_pending => return Ok(true),
                "SEAT_NODE" if entry.done => return Ok(false),
                _ => {}
            }
        }
        if page.next_page_token.is_empty() {
            return Ok(false);
        }
        request.page_token = page.next_page_token;
    }
}
