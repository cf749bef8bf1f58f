//! The layer that authorizes the caller of every request.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock, atomic::Ordering};
use std::time::Duration;

use chancery_authority::{AccessDenial, Evidence};
use chancery_machine::SystemClock;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;
use tracing::debug;

use super::{
    Connection,
    authorization::{Authorization, Revalidator},
    body::{CheckedRequestBody, CheckedResponseBody},
    callers::Shared,
    deadline,
    durations::record_duration,
    http_refusal::http_refusal,
    identity::{Caller, Identity},
    previous_attempts,
    quota_counter::QuotaSlots,
    refusal::Refusal,
    request_id::REQUEST_ID,
    route::{Route, Shape, route_of},
    rules::{certificate_proves_nothing, registry_is_stale},
    trace::trace_id,
    user_agent::UserAgent,
};
use super::{oauth_paths, oauth_refusal};
use crate::request_log::{CURRENT, RequestLog};
use crate::spans::{RequestSpan, note_caller};
use chancery_wire::{
    headers::{ATTEMPTED_CALL, unindexed},
    reasons::ReasonCode,
};

/// Lets a request of one connection through to `inner` only if its caller may make it, with a
/// [`Caller`] and the [`Connection`] in its extensions.
pub(crate) struct CallerService<S> {
    connection: Connection,
    /// Not cloned for each request, because all connections would then change one reference count.
    inner: Mutex<S>,
}

impl<S> CallerService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    /// `inner` must always be ready.
    pub(crate) fn new(connection: Connection, inner: S) -> Arc<Self> {
        let inner = Mutex::new(inner);
        Arc::new(Self { connection, inner })
    }

    pub(crate) fn call(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let request_ids = &self.connection.session.shared.request_ids;
        let id = request_ids.get_or_make(request.headers());
        let route = route(&request);
        let known = route.as_ref().ok().copied();
        let traced =
            known.and_then(|route| RequestSpan::begin(route, request.method(), request.headers()));
        let trace = trace_id(request.headers()).map(str::to_owned);
        let log = Arc::new(RequestLog {
            id,
            trace: trace.or_else(|| Some(traced.as_ref()?.trace_id().to_string())),
            method: known.map(|route| route.path),
            remote: Some(self.connection.remote),
            caller: OnceLock::new(),
        });
        let current = Some(log.clone());
        let answer = async move {
            let began = SystemClock::boot();
            let mut response = serve(&self, route, request, &log).await;
            // The requests of a stream are timed by its service.
            if let Some(route) = known.filter(|route| !route.shape.is_stream()) {
                record_duration(
                    route.path,
                    SystemClock::boot().since(began).unwrap_or_default(),
                    1,
                );
            }
            if let Some(id) = log.id.header_value() {
                response.headers_mut().insert(REQUEST_ID, unindexed(id));
            }
            response
        };
        match traced {
            None => Box::pin(CURRENT.scope(current, answer)),
            Some(traced) => Box::pin(traced.serve(CURRENT.scope(current, answer))),
        }
    }

    fn call_inner(&self, request: Request<Body>) -> S::Future {
        self.inner.lock().call(request)
    }
}

async fn serve<S>(
    service: &CallerService<S>,
    route: Result<&'static Route, Unroutable>,
    mut request: Request<Body>,
    log: &Arc<RequestLog>,
) -> Response<Body>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    let (connection, shared) = (&service.connection, &*service.connection.session.shared);
    let route = match route {
        Ok(route) => route,
        Err(Unroutable::Refused(refusal)) => return answer(Shape::Unary, refusal),
        Err(Unroutable::Plain(status)) => return plain(status),
    };
    // Shed only HTTP/2 requests: an HTTP/1.1 connection has at most one request in flight.
    if request.version() == Version::HTTP_2
        && let Err(overloaded) =
            (shared.shedding).check(route, || shared.has_few_requests(connection))
    {
        if route.shape.is_http() {
            return answer(route.shape, overloaded.refusal.clone());
        }
        record(&overloaded.refusal);
        return overloaded.grpc.clone().map(|()| Body::empty());
    }
    request = oauth_paths::rooted(route, request);
    if request.version() != Version::HTTP_2 && route.can_be_shed() {
        shared.wait_for_http1_turn(connection).await;
    }
    let limit = deadline::time_limit(request.headers());
    let admitted = admit(shared, route, connection, &mut request, limit, log).await;
    let (authorization, mut slots) = match admitted {
        Ok(admitted) => admitted,
        Err(refusal) => {
            if refusal.code == Code::PermissionDenied
                && let Some(Ok(call)) = request
                    .headers()
                    .get(ATTEMPTED_CALL)
                    .map(HeaderValue::to_str)
            {
                shared
                    .registry
                    .report_attempt(&connection.evidence(route), call);
            }
            // A refused request holds no slot, so its body must not be buffered during the delay.
            drop(request);
            let quota_key = shared.quota_key(connection);
            let refusal = Box::pin(shared.rejections.delay(&quota_key, limit, refusal)).await;
            return answer(route.shape, refusal);
        }
    };
    let for_body = authorization.clone();
    let outcome = match route.shape {
        Shape::Streaming | Shape::Policy | Shape::Connections | Shape::Batches => {
            Box::pin(stream(|it| service.call_inner(it), request, for_body)).await
        }
        Shape::Unary
        | Shape::Urgent
        | Shape::Pages
        | Shape::Http
        | Shape::HttpPages
        | Shape::Form => {
            let body = request.body_mut();
            *body = CheckedRequestBody::single(std::mem::take(body), for_body);
            match tokio::time::timeout(limit, service.call_inner(request)).await {
                Ok(Ok(response)) => Ok((response, None)),
                Ok(Err(never)) => match never {},
                Err(_) => Err(deadline::exceeded(limit)),
            }
        }
    };
    match outcome {
        Ok((mut response, revalidator)) => {
            match route.shape {
                Shape::Form => slots = authorization.form_slots.lock().take(),
                _ => match code_of(&response) {
                    Code::PermissionDenied
                        if Status::from_header_map(response.headers())
                            .is_some_and(|it| super::rejections::is_about_tenant(&it)) => {}
                    code => authorization.count(code),
                },
            }
            // Only the body of a stream still does work that could be logged.
            let log = route.shape.is_stream().then(|| log.clone());
            let body = response.body_mut();
            *body = CheckedResponseBody::wrap(std::mem::take(body), revalidator, slots, log);
            response
        }
        Err(refusal) => answer(route.shape, refusal),
    }
}

/// Authorizes the caller. A caller that this node would refuse may have been registered,
/// resumed or given a role a moment ago, through another node. Such a refusal is final, so it
/// is sent only by a registry that holds everything that was acknowledged before the request
/// came. A request that waits for that takes a slot.
pub(super) async fn authorize(
    route: &'static Route,
    connection: &Connection,
    user_agent: UserAgent,
) -> Result<Authorization, Refusal> {
    let shared = &connection.session.shared;
    let evidence = connection.evidence(route);
    let begin = || {
        let begun = Authorization::begin(route, connection, user_agent);
        begun.map_err(|refusal| match &connection.certified {
            Some(certified) if refusal.reason == AccessDenial::Unknown.code() => {
                certificate_proves_nothing(route, certified)
            }
            _ => refusal,
        })
    };
    let reason = match begin() {
        Err(refusal) if evidence != Evidence::Nothing && depends_on_registry(&refusal) => {
            refusal.reason
        }
        outcome => return outcome,
    };
    shared.rejections.check(&shared.quota_key(connection))?;
    let known = connection.session.look_up(&evidence);
    let identity = known.map_or(Identity::Anyone, |known| known.identity);
    let _slots = shared.take_slots(&identity, connection, Shape::Unary)?;
    if !shared.registry.catch_up().await {
        return Err(registry_is_stale(&evidence));
    }
    debug!(
        %reason,
        "authorizing the request again after the registry caught up"
    );
    begin()
}

/// Whether a newer registry state could change this refusal.
fn depends_on_registry(refusal: &Refusal) -> bool {
    matches!(refusal.code, Code::PermissionDenied | Code::Unauthenticated)
}

/// Authorizes the caller, takes its slots, and adds its extensions to `request`.
async fn admit(
    shared: &Shared,
    route: &'static Route,
    connection: &Connection,
    request: &mut Request<Body>,
    limit: Duration,
    log: &RequestLog,
) -> Result<(Arc<Authorization>, Option<QuotaSlots>), Refusal> {
    let answer_by = SystemClock::boot().plus(limit);
    // Read before the look-up: the caller is authorized at this revision or a later one.
    let authorised_at = shared.registry.revision();
    super::admission::check_connection_quota(connection, route)?;
    let user_agent = UserAgent::of(request.headers());
    let authorization = authorize(route, connection, user_agent)
        .await
        .map_err(|refusal| counted(shared, route, connection, refusal))?;
    let authorization = Arc::new(authorization);
    log.caller.get_or_init(|| authorization.identity().clone());
    note_caller(authorization.identity());
    if let Err(blocked) = authorization.check_rejections() {
        // The address has had too many rejections, perhaps from other clients that share it. So
        // still allow one request on each unauthenticated connection. An attacker who guesses
        // credentials then needs a new TLS handshake for each guess.
        let has_tried = connection.has_tried.as_ref();
        if has_tried.is_none_or(|it| it.swap(true, Ordering::Relaxed)) {
            return Err(blocked);
        }
    }
    let retried = previous_attempts::any_in(request.headers());
    let mut slots = match route.is_probe() {
        // A probe over HTTP/1.1 needs no slot. Its connection carries one request at a time, so the
        // connection quota already limits it.
        true if request.version() != Version::HTTP_2 => None,
        true => Some(shared.take_probe_slots(connection)?),
        false => Some(shared.take_slots(authorization.identity(), connection, route.shape)?),
    };
    if route.shape == Shape::Form {
        *authorization.form_slots.lock() = slots.take();
    }
    request.extensions_mut().insert(connection.clone());
    request.extensions_mut().insert(Caller {
        identity: authorization.identity().clone(),
        evidence: connection.evidence(route),
        certificate: connection.proved.map(|proved| proved.certificate),
        certified: connection.certified_for(route).cloned(),
        address: connection.remote.ip().to_canonical(),
        authorised_at,
        retried,
        answer_by,
        authorization: authorization.clone(),
    });
    Ok((authorization, slots))
}

/// Tells the registry if the refusal is for a copied or unregistered key, and returns the refusal
/// unchanged.
pub(super) fn reported(
    shared: &Shared,
    route: &Route,
    connection: &Connection,
    refusal: Refusal,
) -> Refusal {
    let address = connection.remote.ip().to_canonical();
    let evidence = connection.evidence(route);
    if refusal.reason == ReasonCode::KEY_COPIED {
        shared.registry.report_copy(&evidence, address);
    } else if refusal.reason == AccessDenial::Unknown.code()
        && let Evidence::RegisteredKey(key) = evidence
    {
        shared.registry.report_unknown(key, address);
    }
    refusal
}

/// Like [`reported`], and also counts the refusal against the caller's quota.
fn counted(shared: &Shared, route: &Route, connection: &Connection, refusal: Refusal) -> Refusal {
    let refusal = reported(shared, route, connection, refusal);
    // The key may have been registered while the request waited.
    let quota_key = shared.quota_key(connection);
    shared.rejections.count(&quota_key, refusal.code);
    shared.rejections.check(&quota_key).err().unwrap_or(refusal)
}

type Outcome = Result<(Response<Body>, Option<Revalidator>), Refusal>;

async fn stream<F: Future<Output = Result<Response<Body>, Infallible>>>(
    inner: impl FnOnce(Request<Body>) -> F,
    request: Request<Body>,
    authorization: Arc<Authorization>,
) -> Outcome {
    let mut revalidator = Revalidator::new(authorization.clone());
    let request = request.map(|body| CheckedRequestBody::stream(body, authorization));
    let response = tokio::select! {
        biased;
        refusal = std::future::poll_fn(|cx| revalidator.poll_refusal(cx)) => return Err(refusal),
        response = inner(request) => match response {
            Ok(response) => response,
            Err(never) => match never {},
        },
    };
    Ok((response, Some(revalidator)))
}

/// The gRPC code of a response, for counting rejections: its `grpc-status` header, or else a code
/// derived from an HTTP 4xx status. Anything else is `Ok`.
pub fn code_of(response: &Response<Body>) -> Code {
    match response.headers().get(Status::GRPC_STATUS) {
        Some(code) => Code::from_bytes(code.as_bytes()),
        None if response.status() == StatusCode::TOO_MANY_REQUESTS => Code::ResourceExhausted,
        None if response.status().is_client_error() => Code::InvalidArgument,
        None => Code::Ok,
    }
}

/// Why a request has no route.
enum Unroutable {
    /// The request is gRPC, and so is the refusal.
    Refused(Refusal),
    /// The request is not gRPC, or not of the kind that its path needs: the response is an HTTP
    /// status.
    Plain(StatusCode),
}

fn route(request: &Request<Body>) -> Result<&'static Route, Unroutable> {
    let path = request.uri().path();
    let is_grpc = is_grpc(request);
    let Some(route) = route_of(path).or_else(|| oauth_paths::route_below(path)) else {
        return Err(if is_grpc {
            Unroutable::Refused(not_in_table(path))
        } else {
            Unroutable::Plain(StatusCode::NOT_FOUND)
        });
    };
    if !route.takes(request.method()) {
        return Err(Unroutable::Plain(StatusCode::METHOD_NOT_ALLOWED));
    }
    if !route.shape.is_http() {
        if request.version() != Version::HTTP_2 {
            return Err(Unroutable::Plain(StatusCode::HTTP_VERSION_NOT_SUPPORTED));
        }
        if !is_grpc {
            return Err(Unroutable::Plain(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
    }
    Ok(route)
}

pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

pub(super) fn not_in_table(path: &str) -> Refusal {
    Refusal::new(
        Code::PermissionDenied,
        ReasonCode::METHOD_NOT_IN_TABLE,
        format!("this node has no method {path}"),
        "check the method name; if the method is new, call a node that has been upgraded",
    )
}

/// The response that carries a refusal.
fn answer(shape: Shape, refusal: Refusal) -> Response<Body> {
    record(&refusal);
    let status = Status::from(refusal);
    match shape {
        Shape::Http | Shape::HttpPages => http_refusal(&status),
        Shape::Form => oauth_refusal::refusal(&status),
        Shape::Unary
        | Shape::Urgent
        | Shape::Pages
        | Shape::Streaming
        | Shape::Policy
        | Shape::Connections
        | Shape::Batches => status.into_http(),
    }
}

fn plain(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Counts and logs a refusal of the layer.
pub(super) fn record(refusal: &Refusal) {
    metrics::counter!("chancery_requests_refused_total", "reason" => refusal.reason.as_str())
        .increment(1);
    debug!(reason = %refusal.reason, "refused");
}
