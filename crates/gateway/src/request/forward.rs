//! Takes an admitted request through every check, sends it, and prepares the response.

use std::sync::{Arc, OnceLock};

use chancery_client::Accepted;
use chancery_connection::{Refusal, Route, WEBSOCKET};
use chancery_credential::SpiffeId;
use http::{Response, header, request::Parts};
use http_body::Body;
use hyper::upgrade::OnUpgrade;
use tokio::time::{Instant, timeout_at};

use super::{
    admit,
    authorize::{self, Buffering},
    metered,
    provided::Provided,
    record::Record,
    relay::relay,
};
use crate::{
    agents::{Agent, Reservation},
    body::{Received, RequestBody, ResponseBody, Stream},
    connections::{Connection, Secret, Upstream},
    gateway::Shared,
    hygiene,
    listener::Peer,
    mcp::Session,
    refusals::{self, HOST, INVALID_TARGET, NO_SECRET, NOT_METERED, STREAM_TOO_OLD},
    upstream::{self, Destination, Head},
    websocket,
};

pub(super) async fn forward(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Arc<Connection>,
    token: &Accepted,
    record: &mut Record<'_>,
    mut head: Parts,
    body: Received,
) -> Result<Response<ResponseBody>, Refusal> {
    authorize::token(token, connection)?;
    authorize::header_size(&head.headers, shared.limits.header_bytes)?;
    hygiene::check_method(&head.method)?;
    let uri = std::mem::take(&mut head.uri);
    let route = Route::parse(uri.path_and_query().map_or("", |it| it.as_str()));
    let route = route.map_err(|why| INVALID_TARGET.because(why.to_string()))?;
    let agent = shared.agents.get(token.acting_agent());
    let stream = open_stream(shared, peer, connection, &agent)?;
    let upstream = find_upstream(&stream, &route)?;
    hygiene::check_request(
        &head.headers,
        route.target.query(),
        &connection.credential_names,
    )?;
    let is_websocket = websocket::is_handshake(&head, !body.is_end_stream())?;
    if is_websocket {
        WEBSOCKET.clone_into(&mut record.method);
    }
    let upgrade = head
        .extensions
        .remove::<OnUpgrade>()
        .filter(|_| is_websocket);
    let accepts_trailers = hygiene::members(&head.headers, &header::TE).any(|it| it == b"trailers");
    let provided = Provided::of(&stream.secret, &route, &head)?;
    let authorization = head.headers.remove(header::AUTHORIZATION);
    // From here on, the headers that are checked are those that are sent.
    hygiene::clean_request(&mut head.headers);

    let budgets = shared.connections.budgets.covering(route.connection, token);
    let is_metered = budgets.counts_tokens();
    if is_metered && is_websocket {
        return Err(
            NOT_METERED.because("a token budget cannot count what a WebSocket uses: use HTTP")
        );
    }

    let (mut session, mut reservation) = (None, Reservation::default());
    let buffering = Buffering {
        limit: shared.limits.buffered_body_bytes,
        agent: &agent,
        reservation: &mut reservation,
    };
    let body = if connection.spec.mcp_path.is_empty() {
        authorize::http(token, &route, record)?;
        match provided.as_ref().filter(|it| it.provider.signs()) {
            Some(it) => Box::pin(it.aws_body(&route, &mut head, body, &stream, buffering)).await?,
            None if is_metered => Box::pin(metered::body(&head, body, &stream, buffering)).await?,
            None => RequestBody::of(body, &stream).await?,
        }
    } else {
        authorize::mcp_endpoint(connection, &route, &head, is_websocket)?;
        let body = authorize::mcp_message(token, &mut head, body, buffering, record).await?;
        let chain = [&token.sub]
            .into_iter()
            .chain(&token.act)
            .map(SpiffeId::as_str);
        let (keys, owner) = (
            shared.connections.session_keys(),
            [route.connection].into_iter().chain(chain),
        );
        session = Some(Session::open(keys, owner, &mut head.headers)?);
        RequestBody::Buffered(body)
    };

    let tokens = is_metered.then(|| metered::tokens(&head, route.target, &body));
    let mut charge = budgets.reserve(tokens.unwrap_or(Ok(0))?).await?;

    let mut target = route.target.as_str().to_owned();
    if is_websocket {
        websocket::announce(&mut head.headers);
    }
    if let Some(credential) = &upstream.credential {
        credential.attach(&mut head.headers, &mut target);
    } else if let Some(provided) = &provided {
        let issued = Box::pin(provided.credential(shared, connection, token)).await?;
        let issued = provided.attach(issued, upstream, &mut head, &mut target, &body)?;
        stream.issued.get_or_init(|| issued);
    }
    let head = Head {
        method: head.method,
        target: target
            .try_into()
            .map_err(|_| INVALID_TARGET.because("the URL is too long"))?,
        headers: head.headers,
        is_websocket,
        accepts_trailers,
    };
    let destination = Destination {
        dialer: &shared.dialer,
        verifier: &shared.verifier,
        authorizer: &shared.authorizer,
        bearer: (authorization.as_ref().and_then(admit::bearer)).unwrap_or_default(),
        token,
        pool: &agent.pool,
        upstream,
    };
    let sent_at = Instant::now();
    let sending = upstream::send(&destination, head, body, || {
        record.accept();
        charge.sent();
    });
    let sent = timeout_at(stream.deadline, sending).await.map_err(|_| {
        STREAM_TOO_OLD.because(format!(
            "{} did not respond within the maximum stream age, and may have executed the request",
            route.upstream
        ))
    })?;
    let (response, lease) =
        sent.map_err(|refusal| refusals::scrubbed(refusal, stream.scrubber()))?;
    if let Some((provided, issued)) = provided.as_ref().zip(stream.issued.get()) {
        provided.provider.observe(token, issued, &response);
    }
    connection.meters.upstream_seconds.record(sent_at.elapsed());
    let mut response = relay(shared, response, lease, stream.clone(), upgrade, charge)?;
    if let Some(session) = session {
        session.bind(stream.secret.key_id(), response.headers_mut());
    }
    connection.meters.forwarded.increment(1);
    Ok(response)
}

pub(super) fn secret_of(connection: &Connection) -> Result<&Arc<Secret>, Refusal> {
    connection.secret.as_ref().ok_or_else(|| {
        NO_SECRET.because("this gateway cannot open the connection's secret: its log says why")
    })
}

fn open_stream(
    shared: &Shared,
    peer: &Arc<Peer>,
    connection: &Arc<Connection>,
    agent: &Agent,
) -> Result<Arc<Stream>, Refusal> {
    let secret = secret_of(connection)?.clone();
    Ok(Arc::new(Stream {
        _permit: agent.open_stream()?,
        _busy: peer.busy(),
        connection: connection.clone(),
        secret,
        issued: OnceLock::new(),
        deadline: Instant::now() + shared.limits.stream_age,
    }))
}

fn find_upstream<'a>(stream: &'a Stream, route: &Route<'_>) -> Result<&'a Upstream, Refusal> {
    let mut upstreams = stream.secret.upstreams.iter();
    upstreams
        .find(|it| *it.authority == route.upstream)
        .ok_or_else(|| {
            let (host, name) = (&route.upstream, route.connection);
            HOST.because(format!(
                "{host} is not a host of this connection: see `chancery connection show {name}`"
            ))
        })
}
