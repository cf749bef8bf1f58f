//! Processes that enrol as instances of an agent: two at a time, with one secret, which only one of
//! them can use.

use std::{net::Ipv4Addr, time::Duration};

use chancery_authority::{Actor, Answer, Command, EnrolmentSpec, Evidence};
use chancery_consensus::Proposal;
use chancery_credential::{InstanceNumber, KeyThumbprint, Revision, SecretHash};

use crate::{board::Phase, client::Client, cluster::agent_spec};

/// The index of the agent whose instances are enrolled. Other clients suspend and resume it.
const AGENT: usize = 0;
const LASTS_MS: u64 = 600_000;
const RENEWAL: Duration = Duration::from_secs(2);

/// Enrols, renews, runs and ends instances until the fault phase is over.
pub async fn work(mut client: Client) {
    while client.board.phase() == Phase::Trial {
        client.rest(100..2_000).await;
        let mut bytes = [0; 32];
        client.random.fill(&mut bytes);
        let secret = SecretHash::from_bytes(bytes);
        let spec = EnrolmentSpec {
            run: None,
            secret,
            agent: agent_spec(AGENT).id,
            valid_ms: LASTS_MS,
            lifetime_ms: LASTS_MS,
        };
        let made = client.order(Command::AddEnrolment(spec), None, 5).await;
        if !matches!(made, Some(Ok(_))) {
            continue;
        }
        let (mut one, mut other) = (client.another(), client.another());
        let (one, other) = tokio::join!(enrol(&mut one, secret), enrol(&mut other, secret));
        if let (Some((one, _)), Some((other, _))) = (one, other) {
            let what = format!("a secret enrolled instances {one} and {other}");
            client.oracle.lock().violated(what);
        }
        if let Some((number, key)) = one.or(other) {
            renew(&mut client, number).await;
            run(&mut client, number, key).await;
            drop(client.order(Command::EndInstance(number), None, 3).await);
        }
    }
}

/// Enrols a process with a new key, if the secret is not used yet.
async fn enrol(client: &mut Client, secret: SecretHash) -> Option<(InstanceNumber, KeyThumbprint)> {
    let mut key = [0; 32];
    client.random.fill(&mut key);
    let key = KeyThumbprint::from_bytes(key);
    let command = Command::Enrol {
        key,
        description: "".into(),
    };
    let proposal = Proposal {
        actor: Actor::Agent(agent_spec(AGENT).id),
        evidence: Evidence::EnrolmentSecret(secret),
        ..client.proposal(command)
    };
    match client.send(proposal, 6).await?.verdict {
        Ok(Answer::Instance(number)) => Some((number, key)),
        _ => None,
    }
}

/// Checks copied-key detection: three consecutive runs of an instance must not trigger it, and a
/// fourth run with an outdated run number must.
async fn run(client: &mut Client, instance: InstanceNumber, key: KeyThumbprint) {
    for number in 1..4 {
        match begin_run(client, instance, key, [number - 1, number]).await {
            Some(Answer::KeyCopied(_)) => {
                let what = format!("instance {instance} is said to have a copy");
                client.oracle.lock().violated(what);
                return;
            }
            Some(_) => {}
            None => return,
        }
    }
    let found = begin_run(client, instance, key, [1, 9]).await;
    if found == Some(Answer::Nothing) {
        let what = format!("the copy of instance {instance} was not found");
        client.oracle.lock().violated(what);
    }
}

/// Sends the command that starts a run of the instance. If the outcome is unknown, the program
/// restarts and retries with its saved run number and request id.
async fn begin_run(
    client: &mut Client,
    instance: InstanceNumber,
    key: KeyThumbprint,
    [previous, number]: [u64; 2],
) -> Option<Answer> {
    let command = Command::BeginRun {
        instance,
        previous,
        number,
        from: Ipv4Addr::LOCALHOST.into(),
        exclusive: None,
    };
    let proposal = Proposal {
        actor: Actor::Agent(agent_spec(AGENT).id),
        evidence: Evidence::RegisteredKey(key),
        ..client.proposal(command)
    };
    for _ in 0..3 {
        if let Some(outcome) = client.send(proposal.clone(), 3).await {
            return outcome.verdict.ok();
        }
    }
    None
}

/// Has a node renew the instance.
async fn renew(client: &mut Client, number: InstanceNumber) {
    let Some(node) = client.some_node() else {
        return;
    };
    let proposal = client.proposal(Command::RenewInstances(vec![number]));
    let asked = client.board.ask(node, move |consensus| async move {
        let proposal = Proposal {
            actor: Actor::Node(consensus.node()),
            evidence: Evidence::Nothing,
            authorised_at: Revision(1),
            ..proposal
        };
        drop(consensus.propose(proposal, RENEWAL).await);
    });
    drop(tokio::time::timeout(RENEWAL + RENEWAL, asked).await);
}
