//! `connection test`: asks each gateway to fetch a credential for an agent, and calls the API
//! through one of them.

mod call;
mod requests;
mod temporary_agent;

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    caller::who_am_i,
    connection::{Registry, definition::uses_assertions, grants},
};
use chancery_client::{Client, Minted, api};
use chancery_connection::{GatewayCaller, audience};
use chancery_supervisor::{EnrolmentOptions, as_instance, describe};
use clap::Args;
use futures::future::join_all;
use serde::Serialize;

use self::{call::Check, requests::Probe, temporary_agent::TemporaryAgent};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::ReasonArgs,
};

/// Arguments of `connection test`.
#[derive(Debug, Args)]
pub struct TestArgs {
    /// Name of the connection
    name: String,
    /// Model to call at a model API [default: a small one of those that the API lists]
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// Send `GET PATH` instead of the usual call. Choose a path that needs the key
    #[arg(long, value_name = "PATH", conflicts_with = "model")]
    path: Option<String>,
    /// Test with this agent and its grants, and only fetch credentials [default: register a
    /// temporary agent, and call the API]
    #[arg(long, value_name = "AGENT")]
    agent: Option<String>,
    /// With --agent, call the API too, as --model and --path do
    #[arg(long)]
    call: bool,
    /// Enrolment secret file, created by `chancery agent secret` [default: create a secret
    /// automatically, which requires the registrar role]
    #[arg(long, value_name = "FILE", env = "CHANCERY_ENROLMENT")]
    secret: Option<PathBuf>,
    /// Directory of an instance that `chancery agent run --dir` has saved [default: enrol a
    /// temporary instance]
    #[arg(long, value_name = "DIR", requires = "agent")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    write: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct TestView {
    gateway: String,
    address: String,
    ok: bool,
    issued: Option<String>,
    expires_in_seconds: Option<u64>,
    error: Option<String>,
}

const COLUMNS: [Column; 6] = [
    ("gateway", "/gateway"),
    ("address", "/address"),
    ("ok", "/ok"),
    ("issued", "/issued"),
    ("valid (s)", "/expires_in_seconds"),
    ("error", "/error"),
];

const CHECK_COLUMNS: [Column; 3] = [
    ("check", "/check"),
    ("result", "/result"),
    ("detail", "/detail"),
];

pub async fn run(args: &TestArgs, output: Output) -> Result<(), Failure> {
    let calls = args.agent.is_none() || args.call || args.model.is_some() || args.path.is_some();
    let (views, checks) = match (&args.agent, calls) {
        (Some(agent), false) => test_as(agent, None, args).await?,
        _ => test_with_call(args, output).await?,
    };
    let failed = match calls {
        true => {
            output.list(&checks, &CHECK_COLUMNS)?;
            checks.iter().find_map(Check::failure)
        }
        false => {
            output.list(&views, &COLUMNS)?;
            let (view, error) = match views.iter().find_map(|it| Some((it, it.error.as_ref()?))) {
                Some(failed) => failed,
                None => return Ok(()),
            };
            let message = format!("the test failed at gateway {}: {error}", view.gateway);
            Some(Failure::needs_attention(message).next(call::check_settings(&args.name)))
        }
    };
    failed.map_or(Ok(()), Err)
}

async fn test_with_call(
    args: &TestArgs,
    output: Output,
) -> Result<(Vec<TestView>, Vec<Check>), Failure> {
    let operator = args.cluster.client()?;
    let registry = Registry::read(&operator, String::new()).await?;
    let spec = registry.spec(&args.name)?;
    let probe = Probe::of(spec, args.model.as_deref(), args.path.as_deref())?;
    let call = Some((&operator, &probe));
    if let Some(agent) = &args.agent {
        return test_as(agent, call, args).await;
    }
    if uses_assertions(spec) {
        return Err(Failure::usage(
            "this connection's provider decides for each agent whether to trust it",
        )
        .next("add --agent AGENT --call"));
    }
    let agent = TemporaryAgent::register(&operator, &probe.grant(), args.write.reason()).await?;
    let result = tokio::select! {
        result = test_as(&agent.id, call, args) => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::local("the test was interrupted")),
    };
    agent.remove(&operator, output).await;
    result
}

/// `call` has the client that reads the call log, and the request.
async fn test_as(
    agent: &str,
    call: Option<(&Client, &Probe<'_>)>,
    args: &TestArgs,
) -> Result<(Vec<TestView>, Vec<Check>), Failure> {
    let options = EnrolmentOptions {
        agent: Some(agent.to_owned()),
        secret: args.secret.clone().filter(|_| args.agent.is_some()),
        platform: None,
        description: describe(None, Some(&"connection test".into())),
        is_isolated: false,
        is_saved: args.dir.is_some(),
        starter: None,
        shares_key: true,
        reason: args.write.reason().to_owned(),
        cluster: ClusterAccess::clone(&args.cluster),
    };
    let task = async |client: &Client| test(client, agent, &args.name, call).await;
    as_instance(&options, args.dir.as_deref(), task).await
}

/// Asks each gateway, at each of its addresses, to fetch the connection's credential for the agent.
/// Then makes the call through the first that succeeded.
async fn test(
    client: &Client,
    agent: &str,
    name: &str,
    call: Option<(&Client, &Probe<'_>)>,
) -> Result<(Vec<TestView>, Vec<Check>), Failure> {
    let registry = Registry::read(client, String::new()).await?;
    // An agent is shown only the connections that its grants name.
    if registry.find(name).is_none() {
        let spec = api::ConnectionSpec {
            name: name.to_owned(),
            ..api::ConnectionSpec::default()
        };
        return Err(Failure::refused(format_args!(
            "there is no connection `{name}` for which `{agent}` has a grant"
        ))
        .next(format_args!(
            "check the name with `chancery connection list`, or run: chancery allow {agent} '{}'",
            grants::example(&spec)
        )));
    }
    if registry.gateways.is_empty() {
        return Err(Failure::needs_attention("no gateway is registered")
            .next("see `chancery gateway --help`"));
    }
    let identity = client.identity();
    let identity = identity.ok_or_else(|| Failure::local("the instance has no key"))?;
    let minted = client.mint_for(&audience(name), &[]).await?;
    let mut callers = Vec::new();
    for gateway in &registry.gateways {
        callers.extend(gateway.addresses.iter().map(|address| GatewayCaller {
            gateway,
            address,
            identity,
            token: &minted.token,
        }));
    }
    let views = join_all(callers.iter().map(|it| fetch_credential(*it, name))).await;
    let mut checks = Vec::from_iter(views.iter().map(|it| Check::of_gateway(it, name)));
    let working = callers.iter().zip(&views).find(|it| it.1.ok);
    if let Some(((operator, probe), (caller, _))) = call.zip(working) {
        let mut tokens = tokens_of_grants(client, name).await?;
        if tokens.is_empty() {
            tokens.push(client.mint_for(&audience(name), &[]).await?);
        }
        checks.extend(call::run(probe, *caller, &tokens, operator).await);
    }
    Ok((views, checks))
}

/// A token has the rules of one grant, so the call may need any of these.
async fn tokens_of_grants(client: &Client, name: &str) -> Result<Vec<Minted>, Failure> {
    let (audience, mut tokens) = (audience(name), Vec::new());
    for grant in who_am_i(client).await?.grants {
        if grant.audience == audience && !grant.tool_calls.is_empty() {
            let request = api::MintRequest {
                limited_audience: grant.audience,
                tool_calls: grant.tool_calls,
                ..api::MintRequest::default()
            };
            // A grant may not be valid at present.
            tokens.extend(client.mint(request.to_released()).await);
        }
    }
    Ok(tokens)
}

async fn fetch_credential(caller: GatewayCaller<'_>, name: &str) -> TestView {
    let tested = caller.test(name).await;
    let passed = tested.as_ref().ok();
    TestView {
        gateway: caller.gateway.name.clone(),
        address: caller.address.to_owned(),
        ok: passed.is_some(),
        issued: passed.map(|it| it.issued.clone()),
        expires_in_seconds: passed.and_then(|it| it.expires_in_seconds),
        error: tested.err().map(|it| it.to_string()),
    }
}
