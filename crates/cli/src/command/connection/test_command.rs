//! `connection test`: asks each gateway to fetch a credential for an agent, and calls the API
//! through one of them.

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    connection::{
        Registry,
        definition::uses_assertions,
        probe::{
            TestView,
            call::{self, Check},
            requests::Probe,
            temporary_agent::TemporaryAgent,
            test,
        },
    },
};
use chancery_client::Client;
use chancery_supervisor::{EnrolmentOptions, as_instance, describe};
use clap::Args;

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
    agent.remove(&operator, output.notes()).await;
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
        identity_provider: None,
        token_command: None,
        description: describe(None, Some(&"connection test".into())),
        is_isolated: false,
        is_saved: args.dir.is_some(),
        has_program: false,
        starter: None,
        shares_key: true,
        reason: args.write.reason().to_owned(),
        cluster: ClusterAccess::clone(&args.cluster),
    };
    let task = async |client: &Client| test(client, agent, &args.name, call).await;
    as_instance(&options, args.dir.as_deref(), task).await
}
