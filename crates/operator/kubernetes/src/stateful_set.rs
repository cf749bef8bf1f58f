//! Reads the StatefulSet `chancery`: its number of replicas, its pods, and their join requests.

use std::fmt;

use chancery_admin::Failure;
use chancery_admission::NodeRequest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api_server::Api;

/// The name of a node's pod, by its ordinal. The node has the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodName(pub u32);

impl PodName {
    pub fn of(name: &str) -> Result<Self, &'static str> {
        let ordinal = name.strip_prefix("chancery-");
        let pod = ordinal.and_then(|ordinal| ordinal.parse().ok()).map(Self);
        pod.filter(|pod| pod.to_string() == name)
            .ok_or("expected the name of a node's pod, such as chancery-0")
    }

    pub fn host(self, namespace: &str) -> String {
        format!("{self}.chancery-nodes.{namespace}.svc")
    }

    pub fn api_address(self, namespace: &str) -> String {
        format!("{}:7411", self.host(namespace))
    }

    pub fn peer_address(self, namespace: &str) -> String {
        format!("{}:7412", self.host(namespace))
    }
}

impl fmt::Display for PodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "chancery-{}", self.0)
    }
}

/// The termination message of the init container `request`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The text of the node's join request.
    pub request: String,
    /// Whether the volume has the data of a node.
    pub has_data: bool,
}

/// A join request whose proof is valid, and whose name and addresses are those of its pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub text: String,
    /// The thumbprint of the peer key.
    pub key: String,
    pub has_data: bool,
}

/// How far a pod has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The pod has not reached the container `join`.
    Starting,
    /// The container `join` waits for a join bundle.
    Waiting,
    /// The node has joined. It may not be running.
    Joined,
    /// The node serves.
    Ready,
}

#[derive(Debug, Clone)]
pub struct Pod {
    pub name: PodName,
    pub phase: Phase,
    pub is_terminating: bool,
    /// The join request, or why there is none.
    pub request: Result<Request, String>,
}

impl Pod {
    /// Reads a pod object. `None` if it is not a node's pod.
    pub fn of(object: &Value, namespace: &str) -> Option<Self> {
        let name = PodName::of(object.pointer("/metadata/name")?.as_str()?).ok()?;
        let status = |list: &str, container: &str, field: &str| {
            let mut statuses = object.get("status")?.get(list)?.as_array()?.iter();
            let found = statuses.find(|it| it.get("name").is_some_and(|name| name == container));
            found?.pointer(field)
        };
        let init = |container, field| status("initContainerStatuses", container, field);
        let is_ready = status("containerStatuses", "chancery", "/ready");
        let phase = if init("join", "/state/running").is_some() {
            Phase::Waiting
        } else if is_ready.is_some_and(|ready| ready == true) {
            Phase::Ready
        } else if init("join", "/state/terminated/exitCode").is_some_and(|code| code == 0) {
            Phase::Joined
        } else {
            Phase::Starting
        };
        let message = init("request", "/state/terminated/message").and_then(Value::as_str);
        Some(Self {
            name,
            phase,
            is_terminating: object.pointer("/metadata/deletionTimestamp").is_some(),
            request: checked_request(message, name, namespace),
        })
    }

    pub const fn has_joined(&self) -> bool {
        matches!(self.phase, Phase::Joined | Phase::Ready)
    }

    /// The join request, if the pod waits for the answer to it.
    pub fn pending_request(&self) -> Option<&Request> {
        let is_waiting = self.phase == Phase::Waiting && !self.is_terminating;
        self.request.as_ref().ok().filter(|_| is_waiting)
    }
}

fn checked_request(
    message: Option<&str>,
    pod: PodName,
    namespace: &str,
) -> Result<Request, String> {
    let message = message.ok_or(
        "the pod reported no join request; apply this release's chart or manifests, and then \
         delete the pod",
    )?;
    let report: Report = serde_json::from_str(message)
        .map_err(|error| format!("the pod's report is malformed: {error}"))?;
    let request = NodeRequest::parse("the pod's join request", &report.request)
        .map_err(|error| error.to_string())?;
    if request.name().as_str() != pod.to_string()
        || request.api_address() != pod.api_address(namespace)
        || request.peer_address() != pod.peer_address(namespace)
    {
        return Err(
            "the join request has another name or address than its pod; check that the \
                    pod has its own volume"
                .to_owned(),
        );
    }
    Ok(Request {
        key: request.peer_key().thumbprint().to_string(),
        text: report.request,
        has_data: report.has_data,
    })
}

/// The number of pods that the StatefulSet should have.
pub async fn replicas(api: &Api) -> Result<u32, Failure> {
    let scale = api.get("statefulsets/chancery/scale").await?;
    let scale = scale.ok_or_else(|| {
        let namespace = &api.namespace;
        Failure::refused(format_args!(
            "the namespace `{namespace}` has no StatefulSet `chancery`"
        ))
        .next("install the chart or the manifests first, or set --namespace")
    })?;
    // Kubernetes omits the field for 0.
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_u64);
    u32::try_from(replicas.unwrap_or(0)).map_err(Failure::local)
}

/// Lists the nodes' pods, sorted by ordinal.
pub async fn pods(api: &Api) -> Result<Vec<Pod>, Failure> {
    let list = api.get("pods?labelSelector=app.kubernetes.io/name%3Dchancery");
    let list = list.await?.unwrap_or_default();
    let items = list.get("items").and_then(Value::as_array).into_iter();
    let pods = items.flatten().filter_map(|it| Pod::of(it, &api.namespace));
    let mut pods: Vec<Pod> = pods.collect();
    pods.sort_by_key(|pod| pod.name);
    Ok(pods)
}

/// Lists the pod names that have a `PersistentVolumeClaim`, including pods that no longer exist.
pub async fn claims(api: &Api) -> Result<Vec<PodName>, Failure> {
    let list = api.get("persistentvolumeclaims").await?.unwrap_or_default();
    let items = list.get("items").and_then(Value::as_array).into_iter();
    let pod = |claim: &Value| {
        let name = claim.pointer("/metadata/name")?.as_str()?;
        PodName::of(name.strip_prefix("data-")?).ok()
    };
    Ok(items.flatten().filter_map(pod).collect())
}
