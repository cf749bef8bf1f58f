//! `chancery stop`: suspends an agent by its short name, or ends a person's own runs.

use std::time::Duration;

use chancery_admin::{
    Failure,
    agent::get_agent,
    caller::agent_id,
    pages,
    similar_names::with_hint,
    stop::{Stop, agent_id_to_stop},
};
use chancery_client::{
    Client, reasons,
    v1::{self, subject::Subject},
};
use chancery_signin::login::person::is_person;
use clap::Args;

use super::verb;
use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// The timeout for checking that the agent exists. It is short, because a busy or lagging node can
/// still suspend the agent.
const LOOK_UP: Duration = Duration::from_secs(1);

/// Arguments of `stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID [default: the agents that `chancery run`
    /// has registered for this project]. If you are logged in as a person, this ends only your own runs
    /// [default: all of them]
    agent: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Resolves an agent's SPIFFE ID, and refuses an unknown name: after a typo, the intended agent
/// would keep running.
pub(super) async fn known_agent(
    client: &Client,
    write: &Stop,
    name: &str,
) -> Result<String, Failure> {
    let id = agent_id_to_stop(client, write, name).await?;
    match tokio::time::timeout(LOOK_UP, look_up(client, &id)).await {
        Ok(Err(failure)) if failure.reason == reasons::AGENT_UNKNOWN => {
            let failure = failure.next(format_args!(
                "nothing was suspended. Check the name with `chancery agent list`. To \
                 suspend an agent that is not registered yet, run `chancery suspend agent \
                 {id} --reason TEXT`"
            ));
            Err(with_hint(client, &Subject::Agent(id), failure).await)
        }
        // If the lookup fails or times out, suspend the agent anyway.
        _ => Ok(id),
    }
}

/// Succeeds if the agent is registered, or expired so recently that it may still be running.
async fn look_up(client: &Client, id: &str) -> Result<(), Failure> {
    let Err(failure) = get_agent(client, id, String::new()).await else {
        return Ok(());
    };
    // Unlike `Get`, `Can` recognizes a recently expired agent, for any audience.
    let request = v1::CanRequest {
        agent: id.to_owned(),
        request: Some(v1::MintRequest {
            audience: "any".to_owned(),
            ..v1::MintRequest::default()
        }),
    };
    client.send(request).await.map(drop).or(Err(failure))
}

pub async fn run(args: &StopArgs, output: Output) -> Result<(), Failure> {
    if is_person(&args.cluster) {
        return end_own_runs(args, output).await;
    }
    let agents = match &args.agent {
        Some(agent) => vec![agent.clone()],
        None => chancery_project::agents_here(&args.cluster)?,
    };
    // One that was removed must not keep the others running.
    let mut outcome = Ok(());
    for agent in agents {
        outcome = outcome.and(stop(&agent, args, output).await);
    }
    outcome
}

async fn end_own_runs(args: &StopArgs, output: Output) -> Result<(), Failure> {
    let until_done = !(args.write.is_bounded() || args.cluster.is_bounded());
    let client = args.cluster.client()?;
    let mut request = v1::ListInstancesRequest::default();
    if let Some(name) = &args.agent {
        request.agent = agent_id(&client, name).await?;
    }
    let (mut ended, mut last) = (Vec::new(), None);
    for run in pages::all(&client, request).await? {
        let write = args.write.stop(until_done, output)?;
        let request = v1::EndInstanceRequest {
            number: run.number,
            ..Default::default()
        };
        match write.send(client.send(request)).await {
            Err(failure) if failure.reason == reasons::INSTANCE_UNKNOWN => continue,
            answer => last = Some((answer?.committed, write)),
        }
        ended.push(run.number.to_string());
    }
    let Some((committed, write)) = last else {
        return Err(
            Failure::needs_attention("you have no such run, so nothing was stopped")
                .next("`chancery agent instances` lists your runs"),
        );
    };
    let committed = write.committed(committed).await?;
    let runs = format!("instance {}", ended.join(", "));
    output.note(&format!("ended your runs: {runs}\n"));
    output.committed(&runs, committed)
}

async fn stop(agent: &str, args: &StopArgs, output: Output) -> Result<(), Failure> {
    let until_done = !(args.write.is_bounded() || args.cluster.is_bounded());
    let client = args.cluster.client()?;
    let id = known_agent(&client, &args.write.stop(until_done, output)?, agent).await?;
    let subject = Subject::Agent(id.clone());
    let write = args.write.stop(until_done, output)?;
    let name = format!("agent {id}");
    if verb::suspend_subject(&args.cluster, &client, &write, subject, name, output).await? {
        return Err(
            Failure::needs_attention(format_args!("agent {id} is not registered")).next(
                format_args!(
                    "check the name with `chancery agent list`. The unregistered name was \
                 suspended anyway; to undo that, run `chancery resume agent {id} --reason \
                 TEXT`"
                ),
            ),
        );
    }
    output.note(&format!(
        "\nnext: to let the agent mint again, run `chancery resume agent {id} --reason TEXT`"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use chancery_client::{Config, Identity, RetryPolicy};
    use clap::Parser;

    use super::*;
    use crate::output::Format;

    const AN_HOUR: Duration = Duration::from_secs(3_600);

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        stop: StopArgs,
    }

    #[tokio::test]
    async fn an_unanswered_agent_lookup_does_not_block_a_suspension() {
        // Clients can connect to it, and get no answer.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new(Config {
            endpoints: vec![silent.local_addr().unwrap().to_string()],
            root: Identity::generate().unwrap().certificate_pem(),
            identity: None,
            retry: RetryPolicy {
                deadline: AN_HOUR,
                ..RetryPolicy::default()
            },
        });
        let agent = "spiffe://example.org/billing";
        let line = Line::parse_from(["stop", agent]);
        let write = line.stop.write.stop(true, Output::new(Format::Json));
        let (client, write) = (client.unwrap(), write.unwrap());
        let found = tokio::time::timeout(AN_HOUR / 60, known_agent(&client, &write, agent));
        assert_eq!(found.await.unwrap().unwrap(), agent);
    }
}
