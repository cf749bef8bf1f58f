//! Finishes a cluster's start, and tells the user what to do next.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{
    ClusterAccess, Failure, caller::who_am_i, membership::members, shell::shell_word,
    time::DurationArg, write::WriteRequest,
};
use chancery_client::v1;
use chancery_provision::workload_root::certify_nodes;

use crate::{
    detach::{self, Startup},
    gateway::DevGateway,
    personal,
    ports::{Ports, loopback},
};

/// What to try in a cluster that has no agents.
const FIRST_STEPS: [&str; 3] = [
    "chancery allow helper 'http://localhost:8000/mcp tools:call'",
    "chancery agent run helper -- sh -c 'cat $CHANCERY_TOKEN_FILE'",
    "chancery stop helper",
];

/// Once the cluster answers its operator, enables certificates for agents, starts the gateway and
/// prints the next commands. This command runs `count` of the cluster's nodes.
pub async fn guide(
    directory: PathBuf,
    gateway: DevGateway,
    startup: Startup,
    ports: Ports,
    count: u16,
) {
    startup.finish(try_guide(&directory, &gateway, &startup, ports, count).await);
}

async fn try_guide(
    directory: &Path,
    gateway: &DevGateway,
    startup: &Startup,
    ports: Ports,
    count: u16,
) -> Result<(), Failure> {
    let profile = directory.join("profile");
    let timeout = DurationArg(Duration::from_secs(60));
    let cluster = ClusterAccess::for_profile(&profile, timeout);
    let client = cluster.client()?;
    who_am_i(&client).await?;
    if startup.is_background() {
        // A script may call any node next. The profile no longer lists the nodes that were removed.
        let members = cluster.endpoints()?;
        for number in 1..=count {
            let endpoint = loopback(ports.of_node(number)?.api).to_string();
            if members.contains(&endpoint) {
                who_am_i(&cluster.client_for(&endpoint)?).await?;
            }
        }
    }
    // Errors are ignored: a cluster that cannot issue certificates is still usable.
    if let Ok(write) = WriteRequest::step("chancery dev") {
        let _ = certify_nodes(&client, &directory.join("ca"), false, &write).await;
    }
    let gateway = gateway.start(&client, startup).await?;
    let what = match members(&client).await {
        _ if count > 1 => format!("{count} nodes on loopback"),
        Ok(all) if all > 1 => format!("one of {all} nodes, this one on loopback"),
        _ => "one node on loopback".to_owned(),
    };
    let mut steps = Vec::new();
    if !personal::is_personal(&profile) {
        steps.push(format!("export CHANCERY_PROFILE={}", shell_word(&profile)));
    }
    let agents = client.send(v1::ListRequest::default()).await;
    if agents.is_ok_and(|it| it.agents.is_empty()) {
        steps.extend(FIRST_STEPS.map(str::to_owned));
    }
    steps.extend(gateway.map(|address| {
        format!(
            "# The gateway on {address} holds API keys. To run a coding agent: chancery run claude\n  \
             # Under plain `agent run`, a program can read those keys: use `agent run --isolate`."
        )
    }));
    let steps = steps.join("\n  ");
    let (next, how_to_stop) = if startup.is_background() {
        let how_to_stop = format!(
            "It runs in the background as process {}, and logs to {}.\n\
             To stop it: chancery dev --stop {}",
            std::process::id(),
            shell_word(&directory.join(detach::LOG_FILE)),
            shell_word(directory)
        );
        ("Next", how_to_stop)
    } else {
        ("In another terminal", "Ctrl-C ends it.".to_owned())
    };
    startup.note(&format!(
        "
chancery runs {what}. {next}:

  {steps}

{how_to_stop}"
    ));
    Ok(())
}
