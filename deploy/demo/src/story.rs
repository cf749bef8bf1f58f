//! The README's example, with a scripted agent and model: a grant, a budget, an isolated run, its
//! calls and a stop.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    process::Stdio,
    time::{Duration, Instant},
};

use chancery_testing::Process;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::{
    Outcome,
    chancery::Chancery,
    model::{API_KEY, Model},
    say,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// The calls of `coder.sh` that its grant allows, and their cost in dollars.
const ALLOWED_CALLS: usize = 2;
const COST: &str = "0.02";

pub async fn run(chancery: &Chancery) -> Outcome<()> {
    say::title("A gateway holds a model provider's key. The provider is a stand-in on loopback");
    let model = Model::start().await?;
    let _gateway = start_gateway(chancery).await?;
    let key = chancery.directory().join("openai.key");
    fs::write(&key, API_KEY)?;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600))?;
    let add = format!(
        "connection add openai --preset openai-compatible --url {} --secret-file openai.key \
         --sealing-key gateway/sealing-key.pub",
        model.url
    );
    chancery.run(&words(&add)).await?;
    fs::remove_file(key)?;

    say::title("A coding agent gets one model, and five dollars a day");
    chancery
        .run(&[
            "allow",
            "coder",
            "connection:openai tool=generate(model=gpt-5)",
        ])
        .await?;
    chancery
        .run(&words("price set openai gpt-5 1.25 10"))
        .await?;
    chancery.run(&words("budget set coder 5 usd/day")).await?;

    run_and_stop(chancery).await?;
    match model.calls() {
        ALLOWED_CALLS => Ok(()),
        calls => Err(format!("{calls} calls reached the provider, not {ALLOWED_CALLS}").into()),
    }
}

async fn run_and_stop(chancery: &Chancery) -> Outcome<()> {
    say::title("The agent runs. It is a shell script here");
    fs::write(
        chancery.directory().join("coder.sh"),
        include_str!("coder.sh"),
    )?;
    let command = words(match can_isolate(chancery).await? {
        true => "agent run coder --isolate -- sh coder.sh --try-to-escape",
        false => "agent run coder -- sh coder.sh",
    });
    say::command(&command);
    let mut agent = chancery
        .command(&command)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(agent.stdout.take().ok_or("the agent has no output")?).lines();
    loop {
        match lines.next_line().await?.as_deref() {
            Some("waits") => break,
            Some(line) => say::result(format!("coder {line}")),
            None => return Err("the agent exited early".into()),
        }
    }

    say::title("What it did, and what that cost");
    wait_for(chancery, "calls coder --each", "refused").await?;
    for (command, expected) in [("calls coder", "openai"), ("budget list", COST)] {
        say::command(&words(command));
        wait_for(chancery, command, expected)
            .await?
            .lines()
            .for_each(say::result);
    }

    say::title("It is stopped while it runs");
    chancery.run(&["stop", "coder"]).await?;
    drop(agent.stdin.take());
    while let Some(line) = lines.next_line().await? {
        say::result(format!("coder {line}"));
    }
    match agent.wait().await?.success() {
        true => Ok(()),
        false => Err("the stopped agent's call was not refused".into()),
    }
}

async fn start_gateway(chancery: &Chancery) -> Outcome<Process> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    chancery.run(&words("gateway init gateway")).await?;
    let add =
        format!("gateway add gateway-1 --public-key gateway/identity.pub --address {address}");
    chancery.run(&words(&add)).await?;
    let run = format!("gateway run gateway --listen {address} --allow-network 127.0.0.1/32");
    say::command(&words(&run));
    let log = chancery.directory().join("gateway/log");
    let gateway = Process::start_logged(chancery.command(&words(&run)).as_std_mut(), &log)?;
    wait_for(chancery, "gateway list", "  ready").await?;
    Ok(gateway)
}

/// Says so if this machine refuses isolation. Any other failure ends the demo.
async fn can_isolate(chancery: &Chancery) -> Outcome<bool> {
    let output = chancery
        .command(&words("agent run coder --isolate -- true"))
        .output()
        .await?;
    let error = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        return Ok(true);
    }
    if !error.contains("ISOLATION_UNAVAILABLE") {
        return Err(format!("`chancery agent run --isolate` failed: {error}").into());
    }
    say::result("This machine refuses isolation, so the demo continues without --isolate.");
    say::result("The agent could read your keys and reach any host. Chancery reported:");
    error
        .lines()
        .for_each(|line| say::result(format!("  {line}")));
    Ok(false)
}

/// Repeats a command until its output contains `expected`, and returns that output.
async fn wait_for(chancery: &Chancery, command: &str, expected: &str) -> Outcome<String> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = String::from_utf8(chancery.command(&words(command)).output().await?.stdout)?;
        if output.contains(expected) {
            return Ok(output);
        }
        if Instant::now() > deadline {
            return Err(
                format!("`chancery {command}` does not show `{expected}`: {output}").into(),
            );
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}
