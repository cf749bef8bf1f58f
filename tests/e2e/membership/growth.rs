//! Under load, a cluster grows from one node to three and five, its first three nodes are replaced,
//! and it shrinks to three again: no request fails, sampled tokens verify on every node, and no
//! acknowledged write is lost.
//!
//! Each serving node gets 100 mints per second. `CHANCERY_MEMBERSHIP_RATE=500` sets another rate.

use std::{
    cell::RefCell,
    process::{Child, Command, Stdio},
    sync::atomic::Ordering,
};

use chancery_client::v1;
use chancery_tests::{chancery::binary, cluster::Cluster, load::Load, until::until};

use super::transcript::Transcript;

/// The cluster, its load, and the transcript.
struct Scenario {
    cluster: Cluster,
    load: Load,
    narrator: Transcript,
    /// The positions of the nodes that serve.
    serving: Vec<usize>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_cluster_grows_shrinks_and_is_replaced_node_by_node_under_load() {
    let mut scenario = Scenario::begin().await;
    scenario.narrator.title("From one node to three");
    for _ in 0..2 {
        scenario.grow().await;
    }
    scenario.narrator.title("From three to five");
    for _ in 0..2 {
        scenario.grow().await;
    }
    scenario.narrator.title("Each original is replaced");
    scenario.replace(1, false).await;
    scenario
        .narrator
        .say("  the second time the command is interrupted twice, and repeated");
    scenario.replace(2, true).await;
    scenario.replace(3, false).await;
    scenario.narrator.title("Back to three");
    for number in [4, 5] {
        scenario.shrink(number).await;
    }
    scenario.end().await;
}

impl Scenario {
    async fn begin() -> Self {
        let cluster = Cluster::of(1).await;
        let load = Load::begin(&cluster).await;
        let mut narrator = Transcript::default();
        narrator.say("# A new cluster of one node");
        narrator.members(&cluster, &[0]).await;
        narrator.refused(&cluster, &["node", "remove", "1"]);
        Self {
            cluster,
            load,
            narrator,
            serving: vec![0],
        }
    }

    /// Adds a node as a voter, and starts sending load to it.
    async fn grow(&mut self) {
        let position = self.cluster.admit();
        let number = (position + 1).to_string();
        self.narrator.say(&format!(
            "> chancery node add --request n{number}/request.json"
        ));
        self.narrator.members(&self.cluster, &self.serving).await;
        self.cluster.spawn(position);
        // The command itself waits until the node has caught up.
        self.narrator
            .succeed(&self.cluster, &["node", "promote", &number]);
        self.cluster.serving(position).await;
        self.serving.push(position);
        self.load.serve(&self.cluster, &self.serving);
        self.narrator.members(&self.cluster, &self.serving).await;
    }

    /// Replaces the node `old` by a new voter.
    async fn replace(&mut self, old: usize, interrupted: bool) {
        let position = self.cluster.request();
        let number = position + 1;
        self.narrator.say(&format!(
            "> chancery node replace {old} --request n{number}/request.json"
        ));
        self.load.leave(old - 1);
        let mut command = self.start_replacement(old, position);
        let admission = self.cluster.path().join(format!("n{number}.admission"));
        until("the admission was written", || async {
            let text = std::fs::read_to_string(&admission).ok()?;
            serde_json::from_str::<serde_json::Value>(&text).ok()
        })
        .await;
        if interrupted {
            interrupt(&mut command);
            command = self.start_replacement(old, position);
        }
        self.cluster.nodes[position].join(admission.to_str().unwrap());
        self.cluster.spawn(position);
        if interrupted {
            until("the new node voted", || self.votes(number)).await;
            interrupt(&mut command);
            command = self.start_replacement(old, position);
        }
        let ended = tokio::task::spawn_blocking(move || command.wait_with_output());
        let ended = ended.await.unwrap().unwrap();
        assert!(
            ended.status.success(),
            "{}",
            String::from_utf8_lossy(&ended.stderr)
        );
        self.cluster.serving(position).await;
        self.serving.push(position);
        self.await_removal(old).await;
    }

    /// Starts `node replace`.
    fn start_replacement(&self, old: usize, position: usize) -> Child {
        let node = &self.cluster.nodes[position];
        Command::new(binary())
            .args(["node", "replace", &old.to_string()])
            .args(["--request", node.request_file().to_str().unwrap()])
            .args(["--san", &node.address.to_string(), "--ca", "ca"])
            .args(["--admission", &format!("{}.admission", node.name)])
            .args(["--profile", "profile", "--reason", "a new machine"])
            .current_dir(self.cluster.path())
            .env_remove("CHANCERY_PROFILE")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Whether the node is a voter.
    async fn votes(&self, number: usize) -> Option<()> {
        let status = self.cluster.status(self.serving[1]).await.ok()?;
        let node = status
            .nodes
            .into_iter()
            .find(|node| node.number == number as u64)?;
        (node.standing() == v1::node::Standing::Voter).then_some(())
    }

    /// Removes a node gracefully.
    async fn shrink(&mut self, number: usize) {
        let which = number.to_string();
        self.load.leave(number - 1);
        self.narrator
            .succeed(&self.cluster, &["node", "remove", &which]);
        self.await_removal(number).await;
    }

    /// Waits until the process of a removed node has ended, and sends no more load to it.
    async fn await_removal(&mut self, number: usize) {
        let position = number - 1;
        self.serving.retain(|serving| *serving != position);
        self.load.serve(&self.cluster, &self.serving);
        self.narrator.members(&self.cluster, &self.serving).await;
        let node = RefCell::new(&mut self.cluster.nodes[position]);
        let code = until("the removed node had ended", || async {
            node.borrow_mut().ended()
        })
        .await;
        self.narrator.say(&format!(
            "  the process of node {number} ended by itself, with {code}"
        ));
    }

    /// Ends the load, and checks that nothing failed or was lost.
    async fn end(mut self) {
        let tally = self.load.end().await;
        let failed = tally.failed.lock().unwrap().clone();
        let minted = tally.minted.load(Ordering::Relaxed);
        let verified = tally.verified.load(Ordering::Relaxed);
        let (written, last_token) = tally.written.lock().unwrap().clone();
        println!(
            "{} mints offered ({} more were due), {minted} minted, {} first tries failed, \
             {verified} times verified, {} registered, {} failed of all",
            tally.offered.load(Ordering::Relaxed),
            tally.not_offered.load(Ordering::Relaxed),
            tally.failed_first_tries.load(Ordering::Relaxed),
            written.len(),
            failed.len(),
        );
        let some = &failed[..failed.len().min(10)];
        assert!(failed.is_empty(), "{} failed: {some:#?}", failed.len());
        assert!(minted > 1_000, "{minted} mints");
        assert!(verified > 100, "{verified} verifications");
        assert!(written.len() > 50, "{} registrations", written.len());
        for position in &self.serving {
            let client = self.cluster.operator_at(*position);
            for id in &written {
                let request = v1::GetRequest {
                    id: id.clone(),
                    min_revision: last_token.clone(),
                };
                let found = client.get_agent(request).await;
                assert!(found.is_ok(), "{id} on node {}: {found:?}", position + 1);
            }
        }
        self.narrator.title("Under load all along");
        self.narrator.say("  0 mints failed through the SDK");
        self.narrator
            .say("  every token that was tried verified on every serving node");
        self.narrator
            .say("  every acknowledged registration is on every serving node");
        self.narrator.end();
    }
}

/// Kills a command that is running.
fn interrupt(command: &mut Child) {
    let _ = command.kill();
    command.wait().unwrap();
}
