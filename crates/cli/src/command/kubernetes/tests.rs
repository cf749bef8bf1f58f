//! Tests of the join request that a node's pod reports.

use std::path::Path;

use chancery_kubernetes::{
    bundles::removed_entry,
    stateful_set::{Phase, Pod, PodName, Request},
};
use serde_json::{Value, json};

use super::{arguments, option};
use crate::output::{Format, Output};

/// Runs the init container `request` of chancery-1, and returns its termination message.
fn report(directory: &Path) -> String {
    let message = directory.join("message");
    let args = arguments([
        option("pod", "chancery-1"),
        option("namespace", "identity"),
        option("dir", directory.join("volume")),
        option("bundles", directory),
        option("out", &message),
    ]);
    super::pod::request(&args.unwrap(), Output::new(Format::Json)).unwrap();
    std::fs::read_to_string(message).unwrap()
}

fn reported_by(name: &str, namespace: &str, message: &str) -> Result<Request, String> {
    let object: Value = json!({
        "metadata": { "name": name },
        "status": { "initContainerStatuses": [
            { "name": "request", "state": { "terminated": { "message": message } } },
            { "name": "join", "state": { "running": {} } },
        ] },
    });
    let pod = Pod::of(&object, namespace).unwrap();
    assert_eq!(pod.phase, Phase::Waiting);
    pod.request
}

#[test]
fn a_join_request_is_valid_only_for_the_pod_that_created_it() {
    let directory = tempfile::tempdir().unwrap();
    let message = report(directory.path());
    // Kubernetes truncates a termination message at 4096 bytes.
    assert!(message.len() < 2048, "{}", message.len());
    assert!(
        !reported_by("chancery-1", "identity", &message)
            .unwrap()
            .has_data
    );
    assert!(reported_by("chancery-2", "identity", &message).is_err());
    assert!(reported_by("chancery-1", "other", &message).is_err());
    let renamed = message.replace("chancery-1", "chancery-2");
    assert!(reported_by("chancery-2", "identity", &renamed).is_err());
    assert!(PodName::of("chancery-01").is_err() && PodName::of("chancery-admit").is_err());
}

#[test]
fn a_pod_keeps_its_keys_until_its_own_node_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let request = || reported_by("chancery-1", "identity", &report(path)).unwrap();
    let first = request();
    std::fs::create_dir(path.join("volume/data")).unwrap();
    let removed = path.join(removed_entry(PodName(1)));
    std::fs::write(&removed, "another key").unwrap();
    let second = request();
    assert!(second.key == first.key && second.has_data);

    std::fs::write(&removed, &first.key).unwrap();
    let third = request();
    assert!(third.key != first.key && !third.has_data);
    assert!(
        path.join(format!("volume/removed-{}/data", first.key))
            .exists()
    );
}
