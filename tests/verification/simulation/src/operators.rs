//! What the operators do, from the creation of the cluster to the end.

use std::time::Duration;

use chancery_authority::{CLUSTER_VERSION, Command, RequestId};
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;

use crate::{
    board::Phase,
    budgets,
    client::Client,
    cluster::{self, AGENTS, STOPPED},
    instances, membership,
    plan::Plan,
    pools::{self, Churn},
    responder,
};

/// Creates a cluster, works on it while faults happen, and checks that it works again afterwards.
pub async fn work(mut client: Client, plan: Plan) {
    create(&mut client, &plan).await;
    if let Some(churn) = plan.churn {
        return work_with_pool(client, churn, plan.voters).await;
    }
    if plan.begins_upgraded {
        upgrade(&mut client).await;
        budgets::start(&mut client).await;
    }
    client.board.enter(Phase::Trial);
    for _ in 0..plan.clients {
        tokio::spawn(client.another().work(STOPPED));
    }
    tokio::spawn(client.another().revoke_while_nodes_return(STOPPED));
    tokio::spawn(responder::work(client.another()));
    tokio::spawn(instances::work(client.another()));
    if plan.has_membership && !plan.replaces_all {
        tokio::spawn(membership::work(client.another()));
    }
    if plan.quarantines_leader {
        tokio::spawn(quarantine_leader(client.another()));
    }
    if plan.is_upgraded && !plan.begins_upgraded {
        tokio::spawn(upgrade_later(client.another()));
    }
    if plan.replaces_all {
        membership::replace_all(&mut client, plan.voters as u64).await;
    }
    while client.board.phase() == Phase::Trial {
        client.rest(50..51).await;
    }
    progress(&mut client, plan.voters as u64).await;
    client.board.enter(Phase::Over);
}

/// Like [`work`], but also grows and shrinks a replica pool. Sends commands at a lower rate,
/// because every node applies each one, which is slow to simulate with many nodes.
async fn work_with_pool(mut client: Client, churn: Churn, voters: usize) {
    upgrade(&mut client).await;
    pools::create(&mut client).await;
    client.board.enter(Phase::Trial);
    let slow = Client {
        pace: 4,
        ..client.another()
    };
    tokio::spawn(slow.work(STOPPED));
    tokio::spawn(responder::work(client.another()));
    pools::scale(&mut client, churn, voters).await;
    client.board.finish_trial();
    pools::await_forgotten(&mut client, voters).await;
    progress(&mut client, voters as u64).await;
    client.board.enter(Phase::Over);
}

/// Bootstraps a cluster, registers its agents, and adds its voters.
pub async fn create(client: &mut Client, plan: &Plan) {
    let bootstrap = cluster::bootstrap(plan);
    loop {
        let (bootstrap, random) = (bootstrap.clone(), client.random.u128(..));
        let request = RequestId {
            time_ms: SystemClock::wall_ms(),
            random: random.to_be_bytes(),
        };
        let within = Duration::from_secs(5);
        let bootstrapped = client.board.ask(1, move |consensus| async move {
            consensus
                .bootstrap(bootstrap, request, within)
                .await
                .is_ok()
        });
        if bootstrapped.await == Some(true) {
            break;
        }
        client.rest(20..50).await;
    }
    let name = "payments".parse().expect("a name");
    let description = String::new();
    client
        .order(
            Command::AddOwner {
                name,
                description,
                is_tenant: false,
            },
            None,
            50,
        )
        .await;
    let (one, fleet) = (cluster::agent_spec(0), 1..AGENTS);
    client.order(Command::RegisterAgent(one), None, 50).await;
    let fleet = fleet.map(cluster::agent_spec).collect();
    client.order(Command::RegisterAgents(fleet), None, 50).await;
    membership::make(client, plan.voters).await;
}

/// Raises the cluster version at some moment, and then starts the gateways.
async fn upgrade_later(mut client: Client) {
    client.rest(0..10_000).await;
    upgrade(&mut client).await;
    budgets::start(&mut client).await;
}

/// After a random delay, quarantines the current leader. That node stays a voter, so it can be
/// elected again.
async fn quarantine_leader(mut client: Client) {
    client.rest(0..20_000).await;
    let leader = client.oracle.lock().leader();
    if let Some(leader) = leader {
        let command = Command::RevokeNode(NodeNumber(leader));
        client.retry_until_applied(command).await;
    }
}

pub async fn upgrade(client: &mut Client) {
    client
        .retry_until_applied(Command::RaiseVersion(CLUSTER_VERSION))
        .await;
}

/// Waits until writes succeed, and then until every node and verifier that can be fresh is.
async fn progress(client: &mut Client, voters: u64) {
    let mut done = 0;
    while done < 3 {
        done += u32::from(client.add_owner(20).await);
    }
    let newest = client.oracle.lock().truth.newest();
    loop {
        let up = client.board.up();
        let well = up.iter().all(|node| {
            let Some(consensus) = client.board.consensus(*node) else {
                return false;
            };
            let number = consensus.node();
            let leaves = consensus.read_state(|state| {
                let record = state.node(number);
                record.is_none_or(|record| record.retiring || record.removed_at.is_some())
            });
            let view = consensus.view();
            let enrolled = client.board.is_enrolled(*node);
            let removed = client.board.removed().contains(node);
            removed
                || leaves
                || !enrolled
                || (view.freshness().is_some() && view.revision().0 >= newest)
        });
        let all_there = client.board.all_are_up();
        let removed = client.board.removed();
        // Verifiers know only the nodes with which the cluster was created.
        let verifiers_are_lost = (1..=voters).all(|node| removed.contains(&node));
        let verifiers_are_fresh = {
            let oracle = client.oracle.lock();
            oracle.fresh_verifiers.values().all(|is_fresh| *is_fresh)
        };
        if well && all_there && (verifiers_are_fresh || verifiers_are_lost) {
            return;
        }
        client.rest(50..100).await;
    }
}
