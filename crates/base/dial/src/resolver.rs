//! Looks up names in the background, and keeps their last good addresses.

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

/// How long to wait for a DNS lookup when the caller cannot continue without it. It is long because
/// each unresponsive name server costs five seconds per search domain.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to look up nodes' names in the background, so that a failover does not wait for DNS.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a lookup may take before the last good addresses are used instead.
const GRACE: Duration = Duration::from_millis(100);
/// The maximum number of concurrent lookups. A lookup blocks a thread and cannot be cancelled, so
/// without a limit abandoned lookups could use up all threads.
const MAX_RUNNING: usize = 512;

static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(|address| Ok(address.to_socket_addrs()?.collect())));

/// The current addresses of a name, or its last good ones if the lookup is slow or fails.
///
/// # Errors
/// The name has never been resolved, and its lookup fails or takes longer than `wait`.
pub async fn resolve(address: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
    SYSTEM.resolve(address, wait).await
}

/// Looks up the current addresses of a name without caching them. This is safe for names from
/// untrusted callers, because they cannot fill the cache.
///
/// # Errors
/// The lookup fails, or takes longer than [`LOOKUP_TIMEOUT`].
pub async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(literal) => Ok(vec![literal]),
        Err(_) => SYSTEM.start(address).result(address, LOOKUP_TIMEOUT).await,
    }
}

/// Starts to look up a name for a later [`resolve`], unless that was done in the last few seconds.
pub fn prefetch(address: &str) {
    let is_recent = |known: &Known| known.asked.elapsed() < REFRESH_INTERVAL / 2;
    if !SYSTEM.known.lock().get(address).is_some_and(is_recent) {
        SYSTEM.keep(address);
    }
}

/// Looks up a name for a later [`resolve`], and returns how long that took, even if it failed.
pub async fn refresh(address: &str) -> Duration {
    let Some(lookup) = SYSTEM.keep(address) else {
        return Duration::ZERO;
    };
    let began = lookup.began;
    let _ = lookup.result(address, LOOKUP_TIMEOUT).await;
    began.elapsed()
}

type Query = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Resolver {
    query: Box<Query>,
    /// The lookups in progress, at most one for each `host:port`.
    running: Mutex<HashMap<String, Lookup>>,
    known: Mutex<HashMap<String, Known>>,
}

/// The cache entry for a name.
struct Known {
    /// The addresses from the last successful lookup. Empty if none has succeeded.
    addresses: Vec<SocketAddr>,
    asked: Instant,
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    outcome: watch::Receiver<Option<Result<Vec<SocketAddr>, String>>>,
}

impl Resolver {
    fn new(
        query: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            query: Box::new(query),
            running: Mutex::default(),
            known: Mutex::default(),
        })
    }

    async fn resolve(
        self: &Arc<Self>,
        address: &str,
        wait: Duration,
    ) -> io::Result<Vec<SocketAddr>> {
        let Some(lookup) = self.keep(address) else {
            return Ok(Vec::from_iter(address.parse().ok()));
        };
        let known = self
            .known
            .lock()
            .get(address)
            .map(|it| it.addresses.clone());
        let Some(known) = known.filter(|addresses| !addresses.is_empty()) else {
            return lookup.result(address, wait).await;
        };
        let grace = GRACE.saturating_sub(lookup.began.elapsed());
        Ok(lookup.result(address, grace).await.unwrap_or(known))
    }

    /// Starts a lookup whose result will be cached. Returns `None` if `address` is an IP address,
    /// which needs no lookup.
    fn keep(self: &Arc<Self>, address: &str) -> Option<Lookup> {
        if address.parse::<SocketAddr>().is_ok() {
            return None;
        }
        let (addresses, asked) = (Vec::new(), Instant::now());
        (self.known.lock().entry(address.to_owned()))
            .and_modify(|known| known.asked = asked)
            .or_insert(Known { addresses, asked });
        Some(self.start(address))
    }

    /// Starts a lookup, or joins the one that is running.
    fn start(self: &Arc<Self>, address: &str) -> Lookup {
        let mut running = self.running.lock();
        if let Some(lookup) = running.get(address) {
            return lookup.clone();
        }
        let (sender, outcome) = watch::channel(None);
        let began = Instant::now();
        let lookup = Lookup { began, outcome };
        let (resolver, key) = (self.clone(), address.to_owned());
        let run = move || sender.send(Some(resolver.run(&key)));
        // Use a plain thread. Tokio waits for its own blocking threads at shutdown, which would
        // delay a command's exit.
        let thread = std::thread::Builder::new().name("lookup".to_owned());
        if running.len() < MAX_RUNNING && thread.spawn(run).is_ok() {
            running.insert(address.to_owned(), lookup.clone());
        }
        lookup
    }

    fn run(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        let found = (self.query)(address).map(interleave_families);
        if let (Ok(found), Some(known)) = (&found, self.known.lock().get_mut(address)) {
            known.addresses.clone_from(found);
        }
        self.running.lock().remove(address);
        found.map_err(|error| error.to_string())
    }
}

impl Lookup {
    async fn result(mut self, address: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
        let why = match timeout(wait, self.outcome.wait_for(Option::is_some)).await {
            Ok(outcome) => match outcome.ok().and_then(|it| it.clone()) {
                Some(Ok(found)) => return Ok(found),
                Some(Err(why)) => why,
                None => "too many lookups are running".to_owned(),
            },
            Err(_) => "the name server has not answered yet".to_owned(),
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Err(io::Error::other(format!("cannot resolve `{host}`: {why}")))
    }
}

/// Orders the addresses so that IPv6 and IPv4 alternate. If one family is broken, only one attempt
/// is wasted before the other is tried (RFC 8305 §4).
fn interleave_families(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let (mut ipv4, mut ipv6) = (0, 0);
    addresses.sort_by_cached_key(|address| {
        let count: &mut usize = if address.is_ipv4() {
            &mut ipv4
        } else {
            &mut ipv6
        };
        *count += 1;
        *count
    });
    addresses
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const NAME: &str = "n1.test:7411";
    const OLD: &str = "192.0.2.1:7411";
    const NEW: &str = "192.0.2.2:7411";

    /// A resolver whose lookups each block until the test sends their result through the returned
    /// channel. A text that is not an address makes the lookup fail.
    fn resolver() -> (Arc<Resolver>, mpsc::Sender<&'static str>) {
        let (sender, answers) = mpsc::channel::<&str>();
        let answers = Mutex::new(answers);
        let resolver = Resolver::new(move |_| {
            let answer = answers.lock().recv().map_err(io::Error::other)?;
            Ok(vec![answer.parse().map_err(|_| io::Error::other(answer))?])
        });
        (resolver, sender)
    }

    async fn resolved(resolver: &Arc<Resolver>, wait: Duration) -> String {
        match resolver.resolve(NAME, wait).await {
            Ok(addresses) => addresses[0].to_string(),
            Err(error) => error.to_string(),
        }
    }

    /// Answers the running lookup, and waits until it has ended.
    async fn answer(resolver: &Arc<Resolver>, answers: &mpsc::Sender<&str>, text: &'static str) {
        let lookup = resolver.running.lock()[NAME].clone();
        answers.send(text).unwrap();
        let _ = lookup.result(NAME, LOOKUP_TIMEOUT).await;
    }

    #[tokio::test]
    async fn an_abandoned_lookup_is_cached_and_used_when_later_lookups_are_slow_or_fail() {
        let (resolver, answers) = resolver();
        let unresolved = "cannot resolve `n1.test`: the name server has not answered yet";
        for _ in 0..2 {
            assert_eq!(resolved(&resolver, Duration::ZERO).await, unresolved);
        }
        for (next, expected) in [(OLD, OLD), ("no such name", OLD), (NEW, NEW)] {
            answer(&resolver, &answers, next).await;
            assert_eq!(resolved(&resolver, LOOKUP_TIMEOUT).await, expected);
        }
    }

    #[tokio::test]
    async fn a_name_that_was_never_resolved_fails_with_the_lookups_error() {
        let (resolver, answers) = resolver();
        answers.send("no such name").unwrap();
        let error = resolved(&resolver, LOOKUP_TIMEOUT).await;
        assert_eq!(error, "cannot resolve `n1.test`: no such name");
    }

    #[tokio::test]
    async fn a_one_off_lookup_leaves_no_cache_entry() {
        let (resolver, answers) = resolver();
        resolver.start(NAME);
        answer(&resolver, &answers, OLD).await;
        assert!(resolver.known.lock().is_empty() && resolver.running.lock().is_empty());
    }

    #[test]
    fn ipv4_and_ipv6_addresses_alternate_starting_with_the_first_address() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(|it| it.parse().unwrap()));
        assert_eq!(
            interleave_families(list("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4")),
            list("[::1]:1 127.0.0.1:4 [::1]:2 [::1]:3")
        );
    }
}
