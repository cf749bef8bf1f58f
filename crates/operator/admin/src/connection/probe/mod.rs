//! Tests a connection: asks each gateway to fetch a credential for an agent, and calls the API through
//! one of them.

pub mod call;
pub mod requests;
pub mod temporary_agent;

use chancery_client::{Client, Minted, reasons, v1};
use chancery_connection::{CallError, GatewayCaller, audience};
use futures::future::join_all;
use serde::Serialize;

use self::{call::Check, requests::Probe};
use super::{Registry, grants};
use crate::{Failure, caller::who_am_i};

#[derive(Serialize)]
pub struct TestView {
    pub gateway: String,
    address: String,
    ok: bool,
    issued: Option<String>,
    expires_in_seconds: Option<u64>,
    pub error: Option<String>,
    #[serde(skip)]
    is_provider_down: bool,
}

/// Asks each gateway, at each of its addresses, to fetch the connection's credential for the agent.
/// Then makes the call through the first that succeeded.
pub async fn test(
    client: &Client,
    agent: &str,
    name: &str,
    call: Option<(&Client, &Probe<'_>)>,
) -> Result<(Vec<TestView>, Vec<Check>), Failure> {
    let registry = Registry::read(client, String::new()).await?;
    // An agent is shown only the connections that its grants name.
    if registry.find(name).is_none() {
        let spec = v1::ConnectionSpec {
            name: name.to_owned(),
            ..v1::ConnectionSpec::default()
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
            let request = v1::MintRequest {
                limited_audience: grant.audience,
                tool_calls: grant.tool_calls,
                ..v1::MintRequest::default()
            };
            // A grant may not be valid at present.
            tokens.extend(client.mint(request).await);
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
        is_provider_down: matches!(&tested, Err(CallError::Refused { reason, .. }) if reason == reasons::PROVIDER_UNAVAILABLE),
        error: tested.err().map(|it| it.to_string()),
    }
}
