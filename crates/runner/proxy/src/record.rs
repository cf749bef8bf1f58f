//! Gets the proxy's own refusals into the call log.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::reasons;
use chancery_connection::{
    Authority, HttpCall, REFUSED_HEADER, Refusal, Replay, Target,
    operations::{Inspection, Operation, Request},
};
use http::{HeaderMap, HeaderValue, Method, header};
use http_body_util::Empty;

use crate::{
    SharedTraffic,
    catalog::{Connection, Grant, Table},
    choice::ProgramCall,
    forward::{Destination, now},
    gateways::Outgoing,
};

/// How long recording may delay the refusal. It happens first, because the program may exit as soon
/// as it is refused.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a stand-in for a request with a foreign credential or an invalid path, which the gateway
/// refuses for the same reason. The stand-in has only the method and the path, and a cookie: no
/// gateway forwards a request with one.
pub(crate) async fn record(
    table: &Table,
    method: &Method,
    to: &Destination<'_>,
    refusal: &Refusal,
) {
    let path = to.target.split('?').next().unwrap_or_default();
    if refusal.reason != reasons::FOREIGN_CREDENTIAL && Target::parse(path).is_ok() {
        return;
    }
    let send = async {
        let (connection, grant) = table.serving(to.upstream).find_map(|connection| {
            let grant = connection.grants.iter().find(|it| it.is_valid_at(now()))?;
            Some((&connection.spec.name, grant))
        })?;
        let path = path.strip_prefix('/')?;
        let token = grant.tokens.token().await.ok()?;
        send_stand_in(
            table,
            method,
            to.upstream,
            connection,
            path,
            &token.token,
            None,
        )
        .await
    };
    let _ = tokio::time::timeout(TIMEOUT, send).await;
}

/// Sends a stand-in for a model request that was refused because of `operation`.
pub(crate) async fn record_refused(
    table: &Table,
    traffic: &SharedTraffic,
    method: &Method,
    http: HttpCall<'_>,
    connection: &Connection,
    operation: &Operation,
) {
    let argument = operation.arguments.iter().find_map(|(name, value)| {
        let text = format!("{} {name} {}", operation.name, value.as_str()?);
        text.is_ascii().then(|| HeaderValue::try_from(text).ok())?
    });
    let send = async {
        let named = argument.or_else(|| HeaderValue::from_str(&operation.name).ok())?;
        let grant = connection.grants.iter().find(|it| it.is_valid_at(now()))?;
        let token = grant.tokens.token().await.ok()?;
        let path = http.target.path().strip_prefix('/')?;
        send_stand_in(
            table,
            method,
            http.upstream,
            &connection.spec.name,
            path,
            &token.token,
            Some(named),
        )
        .await
    };
    if let Ok(Some(())) = tokio::time::timeout(TIMEOUT, send).await {
        let mut traffic = traffic.lock();
        traffic.sent += 1;
        traffic.answered += 1;
    }
}

/// Reports the request of an agent that gets no more tokens to a node. Nodes do not know a removed
/// agent, so for that one a gateway gets a stand-in with its last token.
pub(crate) async fn record_stopped(
    table: &Table,
    method: &Method,
    headers: &HeaderMap,
    call: &ProgramCall<'_>,
    connection: &Connection,
    grant: &Grant,
    refusal: &Refusal,
) {
    let token = grant.last_token.lock().clone();
    if refusal.reason != reasons::UNKNOWN_KEY {
        let tool = operation(headers, call, connection).unwrap_or_default();
        let report = table
            .caller
            .report_attempt(&grant.grant.audience, call.http.method, &tool);
        let _ = tokio::time::timeout(TIMEOUT, report).await;
    } else if !token.is_empty() {
        let send = send_stand_in(
            table,
            method,
            call.http.upstream,
            &connection.spec.name,
            "",
            &token,
            None,
        );
        let _ = tokio::time::timeout(TIMEOUT, send).await;
    }
}

/// The MCP tool or the first operation, if it is known without reading more of the body.
pub(crate) fn operation(
    headers: &HeaderMap,
    call: &ProgramCall<'_>,
    connection: &Connection,
) -> Option<String> {
    let first = |it: &Inspection| {
        it.operations
            .iter()
            .flatten()
            .next()
            .map(|it| it.name.clone())
    };
    match (call.tool, call.inspections.at(connection)) {
        (Some(tool), _) => Some(tool.name().to_owned()),
        (None, Some(inspection)) => first(inspection),
        (None, None) => first(&connection.api.inspect(&Request::new(
            call.http,
            headers,
            &[],
            false,
        ))),
    }
}

async fn send_stand_in(
    table: &Table,
    method: &Method,
    upstream: &Authority,
    connection: &str,
    path: &str,
    token: &str,
    refused: Option<HeaderValue>,
) -> Option<()> {
    let mut headers = HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_static("removed"))]);
    headers.extend(refused.map(|it| (REFUSED_HEADER, it)));
    let outgoing = Outgoing {
        method,
        upstream,
        route: format!("/{connection}/{upstream}/{path}").try_into().ok()?,
        headers: &headers,
        token,
        further_tokens: &[],
        body: &Replay::new(Empty::<Bytes>::new()),
        is_upgrade: false,
    };
    table.gateways.send(&outgoing).await.ok().map(drop)
}
