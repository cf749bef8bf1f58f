//! Resolves host names, with at most one lookup at a time for each server.
//!
//! A lookup blocks a thread and cannot be cancelled. Without this bound, an agent that abandons its
//! requests could fill the thread pool.

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;

type Server = (String, u16);
type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>;

#[derive(Default)]
pub(super) struct Resolver(Arc<Mutex<HashMap<Server, Lookup>>>);

impl Resolver {
    /// Starts a lookup, or joins the one that is running.
    pub(super) fn resolve(&self, host: &str, port: u16) -> Lookup {
        self.resolve_with(&(host.to_owned(), port), |server| {
            Ok(server.to_socket_addrs()?.collect())
        })
    }

    fn resolve_with(
        &self,
        server: &Server,
        look_up: impl FnOnce(&Server) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Lookup {
        let start = || {
            let (running, server) = (self.0.clone(), server.clone());
            let task = tokio::task::spawn_blocking(move || {
                let addresses = look_up(&server);
                running.lock().remove(&server);
                addresses
            });
            let outcome = async move { task.await? };
            outcome
                .map(|it: io::Result<_>| it.map_err(|error| error.to_string()))
                .boxed()
                .shared()
        };
        self.0
            .lock()
            .entry(server.clone())
            .or_insert_with(start)
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_lookup_is_shared_and_a_finished_one_is_not_kept() {
        let (resolver, server) = (Resolver::default(), ("api.test".to_owned(), 443));
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        drop(resolver.resolve_with(&server, move |_| {
            let _ = finished.recv();
            Err(io::Error::other("first"))
        }));
        let second = resolver.resolve_with(&server, |_| Err(io::Error::other("second")));
        drop(finish);
        assert_eq!(second.await.unwrap_err(), "first");
        assert!(
            resolver
                .resolve_with(&server, |_| Ok(Vec::new()))
                .await
                .is_ok()
        );
    }
}
