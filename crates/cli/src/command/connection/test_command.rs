//! `connection test`: asks each gateway to fetch a credential for an agent.

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    connection::{Registry, grants},
};
use chancery_client::{Client, api};
use chancery_connection::{ConnectionTest, audience};
use chancery_supervisor::{EnrolmentOptions, as_instance, describe};
use clap::Args;
use futures::future::join_all;
use serde::Serialize;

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
    /// Agent to test with. It needs a grant for the connection
    #[arg(long, value_name = "AGENT")]
    agent: String,
    /// Enrolment secret file, created by `chancery agent secret` [default: create a secret
    /// automatically, which requires the registrar role]
    #[arg(long, value_name = "FILE", env = "CHANCERY_ENROLMENT")]
    secret: Option<PathBuf>,
    /// Directory of an instance that `chancery agent run --dir` has saved [default: enrol a
    /// temporary instance]
    #[arg(long, value_name = "DIR")]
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

pub async fn run(args: &TestArgs, output: Output) -> Result<(), Failure> {
    let options = EnrolmentOptions {
        agent: Some(args.agent.clone()),
        secret: args.secret.clone(),
        platform: None,
        description: describe(None, Some(&"connection test".into())),
        is_isolated: false,
        shares_key: true,
        reason: args.write.reason().to_owned(),
        cluster: ClusterAccess::clone(&args.cluster),
    };
    let task = async |agent: &Client| test(agent, args).await;
    let views = as_instance(&options, args.dir.as_deref(), task).await?;
    output.list(&views, &COLUMNS)?;
    let Some((view, error)) = views.iter().find_map(|it| Some((it, it.error.as_ref()?))) else {
        return Ok(());
    };
    Err(Failure::needs_attention(format_args!(
        "the test failed at gateway {}: {error}",
        view.gateway
    ))
    .next(format_args!(
        "compare the provider's configuration with `chancery connection show {}`, and run \
         `chancery doctor`",
        args.name
    )))
}

/// Asks each gateway, at each of its addresses, to fetch the connection's credential for the agent.
async fn test(agent: &Client, args: &TestArgs) -> Result<Vec<TestView>, Failure> {
    let name = &args.name;
    let registry = Registry::read(agent, String::new()).await?;
    // An agent is shown only the connections that its grants name.
    if registry.find(name).is_none() {
        let spec = api::ConnectionSpec {
            name: name.clone(),
            ..api::ConnectionSpec::default()
        };
        return Err(Failure::refused(format_args!(
            "there is no connection `{name}` for which `{}` has a grant",
            args.agent
        ))
        .next(format_args!(
            "check the name with `chancery connection list`, or run: chancery allow {} '{}'",
            args.agent,
            grants::example(&spec)
        )));
    }
    if registry.gateways.is_empty() {
        return Err(Failure::needs_attention("no gateway is registered")
            .next("see `chancery gateway --help`"));
    }
    let identity = agent.identity();
    let identity = identity.ok_or_else(|| Failure::local("the instance has no key"))?;
    let minted = agent.mint_for(&audience(name), &[]).await?;
    let (token, mut tests) = (&minted.token, Vec::new());
    for gateway in &registry.gateways {
        tests.extend(gateway.addresses.iter().map(|address| async move {
            let tested = ConnectionTest::fetch(gateway, address, identity, name, token).await;
            let passed = tested.as_ref().ok();
            TestView {
                gateway: gateway.name.clone(),
                address: address.clone(),
                ok: passed.is_some(),
                issued: passed.map(|it| it.issued.clone()),
                expires_in_seconds: passed.and_then(|it| it.expires_in_seconds),
                error: tested.err(),
            }
        }));
    }
    Ok(join_all(tests).await)
}
