//! The controller behind `chancery kubernetes`, for the StatefulSet of `deploy/helm/chancery`.
//!
//! ```text
//!  pod, init container `request` ── termination message ──► pod status ──► `init` or `admit`
//!  pod, init container `join`    ◄──────── ConfigMap `chancery-join` ◄──────────┘
//! ```
//!
//! The nodes' service account can write no Kubernetes object. The kubelet copies each join request
//! into the status of the pod that made it, so a pod can request admission only for itself.

#![forbid(unsafe_code)]

pub mod admit;
mod api_server;
pub mod bundles;
pub mod init;
mod kubectl;
mod nodes;
mod plan;
pub mod pod;
pub mod secrets;
pub mod stateful_set;
#[cfg(test)]
mod tests;

use std::time::Duration;

use chancery_admin::{Failure, Notes};
use chancery_admission::SubjectName;

use crate::stateful_set::PodName;

pub use self::api_server::Api;

/// The pause between two requests for the same Kubernetes object.
const POLL: Duration = Duration::from_secs(1);

/// Reports the problems that a polling loop finds, each only when it first appears.
struct Problems {
    notes: Notes,
    current: Vec<String>,
}

impl Problems {
    const fn new(notes: Notes) -> Self {
        Self {
            notes,
            current: Vec::new(),
        }
    }

    fn set(&mut self, problems: Vec<String>) {
        for problem in problems.iter().filter(|it| !self.current.contains(it)) {
            self.notes.note_always(problem);
        }
        self.current = problems;
    }
}

/// Returns the names for a node's server certificate: the pod's DNS name and the [`service_names`].
fn certificate_names(
    extra: &[String],
    pod: PodName,
    namespace: &str,
) -> Result<Vec<SubjectName>, Failure> {
    Ok([
        vec![pod.host(namespace).parse()?],
        service_names(extra, namespace)?,
    ]
    .concat())
}

/// Returns the host names through which clients can reach any node: the Kubernetes Service's name,
/// `localhost` for port forwarding, and the names in `extra`.
pub fn service_names(extra: &[String], namespace: &str) -> Result<Vec<SubjectName>, Failure> {
    let own = [format!("chancery.{namespace}.svc"), "localhost".to_owned()];
    let names = own.iter().chain(extra);
    let names = names.flat_map(|names| names.split_whitespace());
    names.map(|name| Ok(name.parse()?)).collect()
}
