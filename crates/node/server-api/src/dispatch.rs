//! Routes a request to the service that its path names.
//!
//! The path of a gRPC call consists of a service name and a method name, so one look-up finds the
//! handler. axum's router boxes each request and response, so it is used only for plain HTTP.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use chancery_server_listener::spawn_abort_on_drop::spawn_abort_on_drop;
use chancery_server_replica::Replica;
use foldhash::HashMap;
use futures::future::BoxFuture;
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

/// Request handlers, keyed by the path of a gRPC service or of a single method.
#[derive(Default)]
pub(crate) struct GrpcServices(HashMap<String, Handler>);

impl GrpcServices {
    pub(crate) fn add_service<S: GrpcServer>(&mut self, server: S) -> &mut Self {
        self.add_at(&format!("/{}", S::NAME), server)
    }

    /// Registers a handler at `path`. A method's path takes precedence over its service's path.
    pub(crate) fn add_at(&mut self, path: &str, server: impl GrpcServer) -> &mut Self {
        let handler = move |request| server.clone().call(request);
        self.0.insert(path.to_owned(), Box::new(handler));
        self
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
    replica: Replica,
    grpc: GrpcServices,
    http: Routes,
}

impl Dispatcher {
    pub(crate) fn new(replica: Replica, grpc: GrpcServices, http: axum::Router) -> Self {
        let http = Routes::from(http).prepare();
        Self(Arc::new(Targets {
            replica,
            grpc,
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
        match self.0.grpc.find(request.uri().path()) {
            Some(handler) => self.0.replica.enforce_consistency(request, handler),
            None => Box::pin(self.0.http.clone().oneshot(request)),
        }
    }
}
