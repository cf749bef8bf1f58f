//! Opens every connection to a node or a gateway (decision 0085).
//!
//! - A DNS lookup continues after its caller has given up, and its result is cached for the whole
//!   process. A slow name server therefore delays only the first connection to a host.
//! - A host's IP addresses are tried in parallel, with staggered starts. An attempt succeeds only
//!   once the caller's handshake completes, so an address that accepts TCP and then hangs delays the
//!   connection only briefly.
//!
//! An `address` is `host:port`, with brackets around an IPv6 address.

#![forbid(unsafe_code)]

mod forward;
mod race;
mod resolver;

use std::{io, net::SocketAddr, time::Duration};

use tokio::net::TcpStream;

pub use self::{
    race::race,
    resolver::{LOOKUP_TIMEOUT, REFRESH_INTERVAL, look_up, prefetch, refresh, resolve},
};

/// Connects to `address` and runs `handshake`, for a caller that retries or fails over. `lookup` is
/// the DNS timeout for a name that has never been resolved. `attempt` is the timeout for the TCP
/// connection and the handshake at each IP address.
///
/// # Errors
/// The name has no known address, or every address failed.
pub async fn dial<T, F: Future<Output = io::Result<T>>>(
    address: &str,
    lookup: Duration,
    attempt: Duration,
    handshake: impl Fn(TcpStream) -> F,
) -> io::Result<T> {
    connect_to_any(resolve(address, lookup).await?, attempt, &handshake).await
}

/// Like [`dial`], but for a caller that does not retry. If every cached IP address fails, this
/// waits for a new DNS lookup and tries any new addresses, because the host may have moved.
///
/// # Errors
/// As [`dial`].
pub async fn dial_once<T, F: Future<Output = io::Result<T>>>(
    address: &str,
    attempt: Duration,
    handshake: impl Fn(TcpStream) -> F,
) -> io::Result<T> {
    let known = resolve(address, LOOKUP_TIMEOUT).await?;
    let error = match connect_to_any(known.clone(), attempt, &handshake).await {
        Ok(connection) => return Ok(connection),
        Err(error) => error,
    };
    let mut new = look_up(address).await.unwrap_or_default();
    new.retain(|found| !known.contains(found));
    match new.is_empty() {
        true => Err(error),
        false => connect_to_any(new, attempt, &handshake).await,
    }
}

async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    attempt: Duration,
    handshake: &impl Fn(TcpStream) -> F,
) -> io::Result<T> {
    let connect = |address| async move {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        handshake(tcp).await
    };
    race(addresses, attempt, connect).await
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn an_address_that_accepts_tcp_and_then_hangs_is_skipped() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&frozen, &healthy].map(|it| it.local_addr().unwrap());
        tokio::spawn(async move { healthy.accept().await.unwrap().0.write_u8(7).await });
        let greeting = |mut tcp: TcpStream| async move { tcp.read_u8().await };
        let limit = Duration::from_secs(3_600);
        let connecting = connect_to_any(addresses.into(), limit, &greeting);
        let connected = tokio::time::timeout(limit / 60, connecting).await;
        assert_eq!(connected.unwrap().unwrap(), 7);
    }
}
