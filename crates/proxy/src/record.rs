//! Gets the proxy's own refusals into the call log, which only gateways can write.

use std::time::Duration;

use bytes::Bytes;
use chancery_connection::{Refusal, Replay, Target};
use http::{HeaderMap, HeaderValue, Method, header};
use http_body_util::Empty;

use crate::{
    catalog::Table,
    forward::{Destination, now},
    gateways::Outgoing,
};

/// How long recording may delay the refusal. It happens first, because the program may exit as soon
/// as it is refused.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a stand-in for a request with a foreign credential or an invalid path, which the gateway
/// refuses for the same reason. The stand-in has only the method and the path, and a cookie: no
/// gateway forwards a request with one.
pub(crate) async fn record(
    table: &Table,
    method: &Method,
    to: &Destination<'_>,
    refusal: &Refusal,
) {
    let path = to.target.split('?').next().unwrap_or_default();
    if refusal.reason != "FOREIGN_CREDENTIAL" && Target::parse(path).is_ok() {
        return;
    }
    let send = async {
        let (connection, grant) = table.serving(to.upstream).find_map(|connection| {
            let grant = connection.grants.iter().find(|it| it.is_valid_at(now()))?;
            Some((&connection.spec.name, grant))
        })?;
        let path = path.strip_prefix('/')?;
        let outgoing = Outgoing {
            method,
            upstream: to.upstream,
            route: (format!("/{connection}/{}/{path}", to.upstream).try_into()).ok()?,
            headers: &HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_static("removed"))]),
            token: &grant.tokens.token().await.ok()?.token,
            body: &Replay::new(Empty::<Bytes>::new()),
            is_upgrade: false,
        };
        table.gateways.send(&outgoing).await.ok()
    };
    let _ = tokio::time::timeout(TIMEOUT, send).await;
}
