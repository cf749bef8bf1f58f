//! Installs new server certificates on the cluster's nodes, and prints the result for each node.

use chancery_admin::Failure;
use chancery_admission::{AdmissionError, NodeCertificate};
use chancery_provision::members::{Member, Members, answered};
use serde::Serialize;

use crate::output::{Column, Output};

#[derive(Serialize)]
struct NodeView {
    endpoint: String,
    name: String,
    /// `renewed`, `valid`, or an error message.
    state: String,
}

const COLUMNS: [Column; 3] = [
    ("endpoint", "/endpoint"),
    ("name", "/name"),
    ("certificate", "/state"),
];

/// Calls `sign` for each node, and installs the certificate chain that it returns. `None` leaves
/// the node's certificate unchanged. If a node fails, the remaining nodes are still tried.
pub async fn replace_each(
    members: Members,
    sign: impl Fn(NodeCertificate<'_>) -> Result<Option<String>, AdmissionError>,
    output: Output,
) -> Result<(), Failure> {
    let (total, answering) = (members.len(), answered(&members).count());
    let (mut views, mut silent, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (endpoint, member) in members {
        let (name, outcome) = match member {
            Ok(member) => (member.name.to_string(), replace(&member, &sign).await),
            Err(failure) => {
                silent.push(endpoint.clone());
                (String::new(), Err(failure))
            }
        };
        let state = match &outcome {
            Ok(state) => (*state).to_owned(),
            Err(failure) => failure.message.clone(),
        };
        failures.extend(outcome.err());
        views.push(NodeView {
            endpoint,
            name,
            state,
        });
    }
    output.list(&views, &COLUMNS)?;
    let are_all_silent = failures.len() == silent.len();
    match failures.into_iter().next() {
        None => Ok(()),
        Some(first) if answering > 0 && are_all_silent => Err(Failure {
            message: format!(
                "{} of {total} nodes did not answer, and keep their certificates: {}",
                silent.len(),
                silent.join(", ")
            ),
            ..first
        }
        .next("start or remove those nodes, and run this command again")),
        Some(first) => Err(first),
    }
}

async fn replace(
    member: &Member,
    sign: impl Fn(NodeCertificate<'_>) -> Result<Option<String>, AdmissionError>,
) -> Result<&'static str, Failure> {
    let Some(chain) = sign(member.certificate())? else {
        return Ok("valid");
    };
    member.install(chain).await?;
    Ok("renewed")
}
