//! Stage 1: the checks that depend on neither the protocol nor the token's rules.

use std::sync::{Arc, OnceLock};

use chancery_connection::{
    Protocol, Received, Refusal, Route, WEBSOCKET, provider::AWS_SCOPE_HEADER,
};
use http::{HeaderMap, Uri, header, request::Parts};
use http_body::Body;
use hyper::upgrade::OnUpgrade;
use tokio::time::Instant;

use super::state::{AwsHeaders, Context, State};
use crate::{
    agents::Reservation,
    body::{RequestBody, Stream},
    connections::{Secret, Upstream},
    hygiene,
    metering::Endpoint,
    refusals::{HEADERS_TOO_LARGE, HOST, INVALID_TARGET},
    request::{authenticate, record::Summary},
    response::AcceptedCodings,
    websocket,
};

/// A well-formed request to one of the connection's hosts, within the agent's limits. The headers
/// that are not forwarded have been removed, and the body is unread.
pub(super) struct Admitted<'a>(Box<State<'a>>);

impl<'a> Admitted<'a> {
    pub(super) fn new(
        context: Context<'a>,
        uri: &'a Uri,
        mut head: Parts,
        body: Received,
        summary: &mut Summary,
    ) -> Result<Self, Refusal> {
        let (token, connection) = (context.token, context.connection);
        authenticate::check_minted_for(token, connection)?;
        check_header_size(&head.headers, context.limits.header_bytes)?;
        hygiene::check_method(&head.method)?;
        let route = Route::parse(uri.path_and_query().map_or("", |target| target.as_str()));
        let route = route.map_err(|why| INVALID_TARGET.because(why.to_string()))?;
        let agent = context.agents.get(token.acting_agent());
        let secret = connection.usable_secret()?;
        let stream = Arc::new(Stream {
            _permit: agent.open_stream()?,
            _busy: context.peer.busy(),
            connection: connection.clone(),
            secret: secret.clone(),
            issued: OnceLock::new(),
            deadline: Instant::now() + context.limits.stream_age,
        });
        let upstream = find_upstream(secret, &route)?;
        summary.host = route.upstream.to_string();
        if connection.recording.paths {
            route.target.path().clone_into(&mut summary.path);
        }
        let query = route.target.query();
        hygiene::check_request(&head.headers, query, &connection.credential_names)?;
        let is_websocket = websocket::is_handshake(&head, !body.is_end_stream())?;
        if is_websocket {
            WEBSOCKET.clone_into(&mut summary.method);
        }
        let provider = secret.provider.as_ref();
        if let Some(provider) = provider {
            provider.check_path(route.target.path())?;
        }
        let budgets = context
            .connections
            .budgets
            .covering(route.connection, token)
            .at_host(route.upstream.host());
        let endpoint = match connection.protocol {
            Protocol::Http => Endpoint::of(
                &head.method,
                route.upstream.host(),
                route.target.path(),
                is_websocket,
            ),
            Protocol::Mcp { .. } => Endpoint::Free,
        };

        let upgrade = head.extensions.remove::<OnUpgrade>();
        let headers = &mut head.headers;
        let accepts_trailers = hygiene::members(headers, &header::TE).any(|te| te == b"trailers");
        let accepted_codings = AcceptedCodings::of(headers);
        let is_signed = provider.is_some_and(|provider| provider.signs());
        let aws = is_signed.then(|| AwsHeaders {
            scope: headers.get(AWS_SCOPE_HEADER).cloned(),
        });
        headers.remove(header::AUTHORIZATION);
        // The later stages check exactly the headers that are sent.
        hygiene::clean_request(headers);
        Ok(Self(Box::new(State {
            context,
            route,
            upstream,
            provider,
            budgets,
            endpoint,
            is_unbounded: false,
            original_body: None,
            head,
            body: RequestBody::Streamed(body, stream.clone()),
            memory: Reservation::default(),
            agent,
            stream,
            is_websocket,
            checks_messages: false,
            is_anonymous: false,
            upgrade: upgrade.filter(|_| is_websocket),
            accepts_trailers,
            accepted_codings,
            aws,
            session: None,
        })))
    }

    pub(super) fn into_state(self) -> Box<State<'a>> {
        self.0
    }
}

fn check_header_size(headers: &HeaderMap, limit: usize) -> Result<(), Refusal> {
    let size: usize = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();
    match size <= limit {
        true => Ok(()),
        false => Err(HEADERS_TOO_LARGE.because(format!(
            "the headers have {size} bytes, and the limit is {limit}: send less, or raise `--max-header-bytes`"
        ))),
    }
}

fn find_upstream<'a>(secret: &'a Secret, route: &Route<'_>) -> Result<&'a Upstream, Refusal> {
    let mut upstreams = secret.upstreams.iter();
    upstreams
        .find(|upstream| *upstream.authority == route.upstream)
        .ok_or_else(|| {
            let (host, name) = (&route.upstream, route.connection);
            HOST.because(format!(
                "{host} is not a host of this connection: see `chancery connection show {name}`"
            ))
        })
}
