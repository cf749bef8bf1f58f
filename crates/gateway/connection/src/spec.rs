//! Reads the properties of a connection that have no field of their own in its description.

use chancery_client::v1;
use chancery_credential::ApiKind;

/// The prefix of a host that is reached without TLS.
pub const PLAIN_HTTP_PREFIX: &str = "http://";

/// The kind of a connection's API.
#[must_use]
pub fn api_kind(spec: &v1::ConnectionSpec) -> ApiKind {
    if let Some(stated) = &spec.api_kind {
        // A kind of a later release has no operations that this one knows.
        return stated.parse().unwrap_or_default();
    }
    let provider = spec
        .provider
        .as_ref()
        .map(|provider| provider.kind.as_str());
    let hosts = spec.upstreams.iter().map(|upstream| upstream.host.as_str());
    ApiKind::implied_by(&spec.mcp_path, &spec.error_format, provider, hosts)
}

/// Gives a connection this kind. It is stated only if the other fields imply another, so that older
/// nodes and gateways can serve every connection that they would understand.
pub fn set_api_kind(spec: &mut v1::ConnectionSpec, kind: ApiKind) {
    spec.api_kind = None;
    spec.api_kind = (api_kind(spec) != kind).then(|| kind.to_string());
}

/// Whether a server is reached without TLS.
#[must_use]
pub fn is_plain_http(upstream: &v1::Upstream) -> bool {
    upstream.host.starts_with(PLAIN_HTTP_PREFIX)
}

/// Whether the connection's servers receive a credential.
#[must_use]
pub fn has_credential(spec: &v1::ConnectionSpec) -> bool {
    spec.upstreams.iter().any(|it| it.credential.is_some())
}

/// Each entry of `upstreams`, with the index of the secret that it receives. A server that takes
/// several secret headers has an entry for each. The secrets are sealed together, one on each line.
pub fn secret_indexes(spec: &v1::ConnectionSpec) -> impl Iterator<Item = (&v1::Upstream, usize)> {
    spec.upstreams.iter().enumerate().map(|(at, upstream)| {
        let earlier = spec.upstreams.iter().take(at);
        let same = earlier.filter(|it| it.host == upstream.host && it.port == upstream.port);
        (upstream, same.count())
    })
}

/// The number of secrets that are sealed together, if the connection has any.
#[must_use]
pub fn secret_count(spec: &v1::ConnectionSpec) -> usize {
    secret_indexes(spec)
        .map(|(_, index)| index + 1)
        .max()
        .unwrap_or(1)
}
