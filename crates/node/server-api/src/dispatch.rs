//! Routes a request to the service that its path names.
//!
//! The path of a gRPC call consists of a service name and a method name, so one look-up finds the
//! handler. axum's router is slower, and all threads share its reference counts, so it gets only the
//! HTTP requests that neither mint nor check a token.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use chancery_server_listener::{
    per_thread::ThreadCopies, spawn_abort_on_drop::spawn_abort_on_drop,
};
use chancery_server_replica::Replica;
use foldhash::HashMap;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response};
use tokio::runtime::Handle;
use tonic::{body::Body, server::NamedService, service::Routes};
use tower::{Service, ServiceExt as _};

type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;
/// Does nothing until its future is polled.
type Handler = Box<dyn Fn(Request<Body>) -> Answer + Send + Sync>;

/// A server that tonic has generated. Those are always ready.
pub(crate) trait GrpcServer:
    Service<Request<Body>, Future = Answer> + NamedService + Clone + Send + Sync + 'static
{
}

impl<S> GrpcServer for S where
    S: Service<Request<Body>, Future = Answer> + NamedService + Clone + Send + Sync + 'static
{
}

/// Request handlers, keyed by the path of a gRPC service, a single method or an HTTP endpoint.
#[derive(Default)]
pub(crate) struct Handlers(HashMap<String, Handler>);

impl Handlers {
    pub(crate) fn add_service<S: GrpcServer>(&mut self, server: S) -> &mut Self {
        self.add_at(&format!("/{}", S::NAME), server)
    }

    /// Registers a handler at `path`. A method's path takes precedence over its service's path.
    pub(crate) fn add_at(&mut self, path: &str, server: impl GrpcServer) -> &mut Self {
        let handler = move |request| server.clone().call(request);
        self.0.insert(path.to_owned(), Box::new(handler));
        self
    }

    /// Like [`add_at`](Self::add_at), for a busy service. Each thread makes its own server.
    pub(crate) fn add_busy<S: GrpcServer>(
        &mut self,
        path: &str,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) {
        let servers = ThreadCopies::new(make);
        let handler = move |request| servers.own().clone().call(request);
        self.0.insert(path.to_owned(), Box::new(handler));
    }

    /// Registers a busy HTTP endpoint. The listener has already checked the request's method.
    pub(crate) fn add_endpoint<T: 'static, S: Clone + Send + 'static>(
        &mut self,
        path: &str,
        serve: impl axum::handler::Handler<T, S>,
        states: &Arc<ThreadCopies<S>>,
    ) {
        let states = states.clone();
        let handler = move |request: Request<Body>| -> Answer {
            let request = request.map(axum::body::Body::new);
            let response = serve.clone().call(request, states.own().clone());
            Box::pin(response.map(|response| Ok(response.map(Body::new))))
        };
        self.0.insert(path.to_owned(), Box::new(handler));
    }

    /// Like [`add_at`](Self::add_at), for a method that is decoded and handled on another runtime.
    pub(crate) fn add_on(&mut self, runtime: Handle, path: &str, server: impl GrpcServer) {
        let handler = move |request| -> Answer {
            let (runtime, answer) = (runtime.clone(), server.clone().call(request));
            Box::pin(async move {
                let spawned = {
                    let _entered = runtime.enter();
                    spawn_abort_on_drop(answer)
                };
                spawned.await
            })
        };
        self.0.insert(path.to_owned(), Box::new(handler));
    }

    fn find(&self, path: &str) -> Option<&Handler> {
        (self.0.get(path)).or_else(|| self.0.get(path.rsplit_once('/')?.0))
    }
}

/// Routes each request of the public listener to its gRPC or HTTP handler. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher(Arc<Targets>);

struct Targets {
    replicas: ThreadCopies<Arc<Replica>>,
    handlers: Handlers,
    http: Routes,
}

impl Dispatcher {
    pub(crate) fn new(replica: Replica, handlers: Handlers, http: axum::Router) -> Self {
        let http = Routes::from(http).prepare();
        Self(Arc::new(Targets {
            replicas: ThreadCopies::new(move || Arc::new(replica.clone())),
            handlers,
            http,
        }))
    }
}

impl Service<Request<Body>> for Dispatcher {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        match self.0.handlers.find(request.uri().path()) {
            Some(handler) => self.0.replicas.own().enforce_consistency(request, handler),
            None => Box::pin(self.0.http.clone().oneshot(request)),
        }
    }
}
