//! One connection to one node, over mutual TLS 1.3. Only the cluster's root certificate is trusted.

use std::{sync::Arc, time::Duration};

use chancery_revocation::BootTime;
use chancery_wire::cluster_version;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint};
use zeroize::Zeroizing;

use crate::{
    clock::SystemClock, endpoints::InvalidEndpoint, identity::SharedIdentity, roots::Roots,
};

/// How long a connection waits for the first DNS lookup of a name. After that, the lookup continues
/// in the background. This is shorter than an attempt's default timeout, so that the error names
/// DNS as the cause.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long TCP and the TLS handshake may take at one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// When a channel's latest connection completed its handshake. `None` while it is still connecting.
pub(crate) type ConnectedAt = Arc<Mutex<Option<BootTime>>>;

/// A channel that connects at its first call, and again after a loss.
pub(crate) fn channel(
    address: &str,
    roots: Arc<Roots>,
    identity: &SharedIdentity,
    connected_at: ConnectedAt,
) -> Result<Channel, InvalidEndpoint> {
    let invalid = |why: &str| InvalidEndpoint::Address(address.to_owned(), why.to_owned());
    let authority = address.strip_prefix("https://").unwrap_or(address);
    let (host, port) = authority
        .rsplit_once(':')
        .ok_or_else(|| invalid("no port"))?;
    port.parse::<u16>()
        .map_err(|_| invalid("the port is not a number"))?;
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let name = ServerName::try_from(host.clone())
        .map_err(|_| invalid("the endpoint has no host name or address"))?;
    let origin = format!("https://{authority}");
    let endpoint = Endpoint::from_shared(format!("http://{authority}"))
        .map_err(|error| invalid(&error.to_string()))?;
    let mut products = Zeroizing::new(format!(
        "{}{}",
        cluster_version::PRODUCT,
        cluster_version::KNOWN
    ));
    if let Some(run) = identity.as_ref().and_then(|identity| identity.user_agent()) {
        products = Zeroizing::new(format!("{} {}", *run, *products));
    }
    let endpoint = endpoint
        .user_agent(products.as_str())
        .map_err(|error| invalid(&error.to_string()))?
        .origin(
            origin
                .parse()
                .map_err(|_| invalid("the endpoint has no host and port"))?,
        )
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let address = authority.to_owned();
    let connect = tower::service_fn(move |_| {
        let (address, name, roots) = (address.clone(), name.clone(), roots.clone());
        let connected_at = connected_at.clone();
        async move {
            *connected_at.lock() = None;
            let trust = roots.current().await;
            let handshake = |tcp| roots.handshake(trust.clone(), name.clone(), tcp);
            let stream = chancery_dial::dial(&address, LOOKUP_TIMEOUT, CONNECT_TIMEOUT, handshake);
            (stream.await.map(TokioIo::new))
                .inspect(|_| *connected_at.lock() = Some(SystemClock::boot()))
        }
    });
    Ok(endpoint.connect_with_connector_lazy(connect))
}
