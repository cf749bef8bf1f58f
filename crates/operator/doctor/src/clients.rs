//! Finds the clients that depend on a single node.

use chancery_admin::{
    Notes,
    membership::dependents::{Dependents, REMEDY},
};
use chancery_client::{Client, v1};
use futures::future::join_all;

use crate::{examination::NodeReport, finding::Finding};

pub(crate) async fn check(client: &Client, nodes: &[NodeReport], notes: Notes) -> Vec<Finding> {
    let answered = nodes.iter().filter_map(|node| {
        let status: &v1::StatusResponse = node.status.as_ref()?;
        Some((status.node, node.name()))
    });
    let answered: std::collections::BTreeMap<_, _> = answered.collect();
    let lists = join_all(answered.keys().map(|node| Dependents::of(client, *node))).await;
    let mut findings = Vec::new();
    for ((node, name), dependents) in answered.into_iter().zip(lists) {
        // Other checks report unreachable nodes.
        let Ok(dependents) = dependents else { continue };
        if let Some(stranded) = dependents.stranded() {
            let what = format!("losing or removing this node would strand {stranded}");
            findings.push(Finding::warning(Some(name), what, REMEDY));
        }
        if let Some(note) = dependents.note(node) {
            notes.note(&note);
        }
    }
    findings
}
