//! The HTTP client of `object_store`. Its default client follows redirects, to which it would send the
//! session token, and requests an IAM role's credentials through the proxy without TLS.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{Uri, uri::Scheme};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService},
};
use reqwest::Client;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub(super) struct Transport {
    /// The bucket's server.
    store: Uri,
    /// Honours `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
    proxied: Client,
    direct: Client,
}

impl Transport {
    pub(super) fn new(store: Uri) -> Result<Self, String> {
        // There may be none, which is enough for a store without TLS.
        let tls = chancery_outbound::trusting(chancery_outbound::system_roots())?;
        let client = || {
            chancery_outbound::client(tls.clone())
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(READ_TIMEOUT)
                // Requests are few, and a store that answers HEAD with a body ruins its connection.
                .pool_max_idle_per_host(0)
        };
        Ok(Self {
            store,
            proxied: client().build().map_err(|error| error.to_string())?,
            direct: (client().no_proxy().build()).map_err(|error| error.to_string())?,
        })
    }
}

/// Any other request without TLS is for an IAM role's credentials, at an address on this machine.
fn may_use_proxy(url: &Uri, store: &Uri) -> bool {
    url.scheme() == Some(&Scheme::HTTPS) || url.authority() == store.authority()
}

impl HttpService for Transport {
    fn call<'a: 'f, 'f>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        match may_use_proxy(request.uri(), &self.store) {
            true => self.proxied.call(request),
            false => self.direct.call(request),
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_never_requested_through_a_proxy_without_tls() {
        let store = "http://store.example:9000/backups".parse().unwrap();
        for (url, expected) in [
            ("http://store.example:9000/backups/one", true),
            ("https://sts.example/", true),
            ("http://credentials.example/v1/credentials", false),
        ] {
            assert_eq!(
                may_use_proxy(&url.parse().unwrap(), &store),
                expected,
                "{url}"
            );
        }
    }
}
