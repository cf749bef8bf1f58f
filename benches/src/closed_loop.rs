//! The same load for every server: each caller sends its next call when the last one is answered.

use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::sample::{Meter, Sample};

/// The number of client connections, which equals the default of `chancery bench`.
pub const CONNECTIONS: usize = 4;
const WARM_UP: Duration = Duration::from_millis(500);

/// Keeps `in_flight` calls open on each connection for `span`, after a warm-up.
///
/// # Panics
/// When `call` does: every call must succeed.
pub async fn load<C, F>(
    servers: &[u32],
    connections: &[C],
    in_flight: usize,
    span: Duration,
    call: fn(C) -> F,
) -> Sample
where
    C: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let run = async |span| {
        let end = Instant::now() + span;
        let callers =
            (connections.iter()).flat_map(|connection| vec![connection.clone(); in_flight]);
        let callers =
            callers.map(|connection| tokio::spawn(repeat(end, move || call(connection.clone()))));
        let latencies = join_all(callers).await;
        latencies.into_iter().flat_map(Result::unwrap).collect()
    };
    run(WARM_UP).await;
    let meter = Meter::start(servers);
    meter.finish(run(span).await)
}

/// The latencies of consecutive calls until `end`.
pub async fn repeat<F: Future>(end: Instant, call: impl Fn() -> F) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while let Some(sent) = Some(Instant::now()).filter(|now| *now < end) {
        call().await;
        latencies.push(sent.elapsed());
    }
    latencies
}
