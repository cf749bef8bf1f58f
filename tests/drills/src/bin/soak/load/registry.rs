//! Registers and removes agents, and suspends, resumes and restricts them: the registry changes all
//! the time and keeps its size.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use chancery_client::{meta, v1};
use chancery_tests::agent::{Agent, OWNER, mint_request, register};
use v1::{Subject, subject::Subject as Of};

use super::{Load, MintedToken, checks::verification, each};
use crate::rig::{Caller, caller, is_known, put_grant_set};

const COME_EVERY: Duration = Duration::from_millis(200);
const SUSPEND_EVERY: Duration = Duration::from_millis(500);
const CHANGE_SET_EVERY: Duration = Duration::from_secs(2);
/// The number of temporary agents at a time.
const GUESTS: usize = 50;
/// The number of names that the temporary agents reuse. With unique names, a node's memory would
/// grow for 14 hours and look like a leak: anomaly detection remembers up to 250,000 agents,
/// including removed ones.
const GUEST_NAMES: usize = 500;

/// Keeps registering temporary agents that mint once. Removes the oldest when there are over fifty.
pub async fn come_and_go(load: &Load<'_>) {
    let mut pace = each(COME_EVERY);
    let mut guests = VecDeque::new();
    for number in 0.. {
        pace.tick().await;
        if load.is_over() {
            return;
        }
        let agent = Agent::unregistered(&format!("guest/{}", number % GUEST_NAMES), OWNER);
        let registering = register(&load.operator, agent.spec());
        let Some(registered) = load.ask("register", registering).await else {
            continue;
        };
        let seen = registered.committed.unwrap().consistency_token;
        is_known_everywhere(load, &agent.id, &seen).await;
        guests.push_back(agent.id.clone());
        let guest = caller(load.cluster, agent, number);
        load.ask("mint of a newcomer", guest.client.mint(mint_request()))
            .await;
        if guests.len() > GUESTS {
            let id = guests.pop_front().unwrap();
            load.ask("remove", remove(load, id)).await;
        }
    }
}

/// Waits until every node knows an agent. A node's state may be as old as F, and it refuses unknown
/// agents without a retry.
async fn is_known_everywhere(load: &Load<'_>, id: &str, seen: &str) {
    for operator in &load.operators {
        load.ask("get an agent", is_known(operator, id, seen)).await;
    }
}

async fn remove(load: &Load<'_>, id: String) -> Result<v1::RemoveResponse, chancery_client::Error> {
    let request = v1::RemoveRequest {
        meta: meta("gone")?,
        id,
    };
    load.operator.remove_agent(request).await
}

/// Keeps suspending and resuming agents, and checks that their tokens are refused and that they can
/// mint again.
pub async fn suspend_and_resume(load: &Load<'_>) {
    let mut pace = each(SUSPEND_EVERY);
    for turn in 0.. {
        pace.tick().await;
        if load.is_over() {
            return;
        }
        let fickle = load.fickle[turn % load.fickle.len()].clone();
        suspend(load, turn % load.shops.len(), &fickle).await;
    }
}

async fn suspend(load: &Load<'_>, position: usize, fickle: &Arc<Caller>) -> Option<()> {
    let minting = fickle.client.mint(mint_request());
    let minted = load.ask("mint of a fickle agent", minting).await?;
    let subject = Some(Subject {
        subject: Some(Of::Agent(fickle.agent.id.clone())),
    });
    let suspending = v1::SuspendRequest {
        meta: meta("odd").unwrap(),
        subject: subject.clone(),
    };
    let suspending = async { load.operator.suspend(suspending).await };
    let suspended = load.ask("suspend", suspending).await?;

    let mut token = MintedToken::of(minted, fickle);
    token.min_revision = suspended.committed?.consistency_token;
    let shop = &load.shops[position];
    let verifying = async { shop.verify_token(verification(token)).await };
    if let Some(answer) = load.ask("verify", verifying).await {
        let refused = answer.verdict() == v1::verify_response::Verdict::Refused;
        load.must("verify: refused once suspended", refused, "it was valid");
    }

    let resuming = v1::ResumeRequest {
        meta: meta("tried").unwrap(),
        subject,
        guarded: false,
    };
    let resuming = async { load.operator.resume(resuming).await };
    let resumed = load.ask("resume", resuming).await?;
    let seen = resumed.committed?.consistency_token;
    is_known_everywhere(load, &fickle.agent.id, &seen).await;
    load.ask("mint once resumed", fickle.client.mint(mint_request()))
        .await
        .map(drop)
}

/// Extends and restricts the grant set in turn. Restricting it revokes the tokens minted under it.
pub async fn change_grant_sets(load: &Load<'_>) {
    let mut pace = each(CHANGE_SET_EVERY);
    for turn in 0.. {
        pace.tick().await;
        if load.is_over() {
            return;
        }
        let scopes: &[&str] = match turn % 2 {
            0 => &["ledger:read"],
            _ => &["ledger:*", "ledger:read"],
        };
        let putting = put_grant_set(&load.operator, scopes);
        load.ask("change a grant set", putting).await;
    }
}
