//! The configuration of every HTTP client that connects to a server outside the cluster: identity
//! providers, other trust domains, webhooks, object stores and trace collectors.

#![forbid(unsafe_code)]

mod current_roots;
pub mod fetch;

use std::sync::Arc;

use reqwest::{Client, ClientBuilder, redirect::Policy};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier, client::Resumption,
    crypto::aws_lc_rs,
};

use crate::current_roots::CurrentRoots;

const USER_AGENT: &str = concat!("chancery/", env!("CARGO_PKG_VERSION"));

/// A client that sends a `User-Agent`, and honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
/// `NO_PROXY`. It follows no redirects, because requests carry credentials. The caller sets timeouts.
pub fn client(tls: ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .user_agent(USER_AGENT)
}

/// The system's root certificates, or those in `SSL_CERT_FILE`. There may be none.
#[must_use]
pub fn system_roots() -> RootCertStore {
    load().0
}

/// The system's roots, and whether all of their files could be read.
fn load() -> (RootCertStore, bool) {
    let (mut roots, loaded) = (
        RootCertStore::empty(),
        rustls_native_certs::load_native_certs(),
    );
    roots.add_parsable_certificates(loaded.certs);
    (roots, loaded.errors.is_empty())
}

/// A TLS configuration that trusts these roots.
///
/// # Errors
/// As [`tls`].
pub fn trusting(roots: RootCertStore) -> Result<ClientConfig, String> {
    Ok(tls()?.with_root_certificates(roots).with_no_client_auth())
}

/// A TLS configuration that trusts `system` and `extra`. `system` must be freshly read with
/// [`system_roots`].
///
/// The system's roots are reloaded before a handshake if they are a minute old, and when a server's
/// certificate is not trusted. Root files that the user chose, including those in `SSL_CERT_FILE`
/// and `SSL_CERT_DIR`, are never reloaded, because a sandboxed program may be able to write to
/// them.
///
/// # Errors
/// As [`tls`].
pub fn trusting_system(
    system: RootCertStore,
    extra: Option<RootCertStore>,
) -> Result<ClientConfig, String> {
    let is_named = ["SSL_CERT_FILE", "SSL_CERT_DIR"]
        .iter()
        .any(|it| std::env::var_os(it).is_some());
    let reload = Box::new(move || (!is_named).then(load));
    let extra = extra.unwrap_or_else(RootCertStore::empty);
    let verifier = Arc::new(CurrentRoots::new(system, extra, reload));
    let builder = tls()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = builder.with_no_client_auth();
    // Disable session resumption. A resumed session is not verified again, so it would stay trusted
    // after its root was removed.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The TLS versions and algorithms, for a caller that supplies its own certificate verifier.
///
/// # Errors
/// The cryptography library supports no safe TLS version.
pub fn tls() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, String> {
    ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())
}

/// An error followed by its causes, which the client's own messages omit.
#[must_use]
pub fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text = format!("{text}: {cause}");
        next = cause.source();
    }
    text
}
