//! Tries the addresses of a host with staggered starts (RFC 8305 §5).

use std::{io, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// How long an attempt runs before the next address is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Runs `attempt` for each address with staggered starts, and returns the first success. Each
/// attempt times out after `limit`.
///
/// # Errors
/// Every attempt failed. If any failed with a TLS error, that error is returned, because it comes
/// from an address that was reachable.
pub async fn race<A, T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<A>,
    limit: Duration,
    attempt: impl Fn(A) -> F,
) -> io::Result<T> {
    let (mut waiting, mut running) = (addresses.into_iter(), FuturesUnordered::new());
    let mut failure: Option<io::Error> = None;
    loop {
        running.extend(waiting.next().map(|it| timeout(limit, attempt(it))));
        let ended = match waiting.len() {
            0 => Ok(running.next().await),
            _ => timeout(ATTEMPT_DELAY, running.next()).await,
        };
        let error = match ended {
            Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
            Ok(Some(Ok(Err(error)))) => error,
            Ok(Some(Err(_))) => io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no connection within {limit:?}"),
            ),
            Ok(None) => {
                return Err(failure.unwrap_or_else(|| io::Error::other("the host has no address")));
            }
            Err(_) => continue,
        };
        if failure.is_none() || error.kind() == io::ErrorKind::InvalidData {
            failure = Some(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use io::ErrorKind::{ConnectionRefused, InvalidData, TimedOut};
    use tokio::time::Instant;

    use super::*;

    /// Races fake addresses whose names, such as `frozen` or `slow`, say how they behave. Returns
    /// the winner or the error, and the elapsed milliseconds.
    async fn outcome(addresses: &'static str) -> (Result<&'static str, io::ErrorKind>, u128) {
        let began = Instant::now();
        let attempt = |address| async move {
            match address {
                "frozen" => return std::future::pending().await,
                "closed" => return Err(ConnectionRefused.into()),
                "untrusted" => return Err(InvalidData.into()),
                "slow" => tokio::time::sleep(Duration::from_millis(600)).await,
                _ => {}
            }
            Ok(address)
        };
        let addresses = addresses.split_whitespace().collect();
        let raced = race(addresses, Duration::from_millis(750), attempt).await;
        (raced.map_err(|it| it.kind()), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_gets_the_full_timeout_and_a_failure_starts_the_next_attempt_at_once() {
        for (addresses, expected) in [
            ("good frozen", (Ok("good"), 0)),
            ("closed closed good", (Ok("good"), 0)),
            ("frozen good", (Ok("good"), 250)),
            ("slow frozen closed", (Ok("slow"), 600)),
            ("frozen frozen frozen slow", (Ok("slow"), 1_350)),
            ("frozen frozen", (Err(TimedOut), 1_000)),
            ("closed untrusted closed", (Err(InvalidData), 0)),
            ("", (Err(io::ErrorKind::Other), 0)),
        ] {
            assert_eq!(outcome(addresses).await, expected, "{addresses}");
        }
    }
}
