//! The root certificates that a client trusts, which it reads again when their file changes.

use std::{
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use chancery_files::{MAX_KEY_FILE, certificates, read};
use futures::{
    FutureExt,
    future::{BoxFuture, MaybeDone, maybe_done},
};
use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{client::Client, endpoints::InvalidEndpoint, identity::SharedIdentity};

/// How often an open connection's server certificate is checked against the current root file.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a new connection waits for the root file to be read, before it uses the previous roots.
const READ_TIMEOUT: Duration = Duration::from_millis(250);

/// The root certificates that a client trusts, and the identity with which it authenticates.
pub(crate) struct Roots {
    identity: SharedIdentity,
    file: OnceLock<PathBuf>,
    trust: Mutex<Arc<Trust>>,
    /// The last warning about reading the root file. The mutex is held during each read, so that
    /// only one read runs at a time.
    reading: Arc<tokio::sync::Mutex<String>>,
}

/// The TLS configuration for one set of roots. Each set has its own session cache, because a
/// resumed session skips certificate verification.
pub(crate) struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
    connector: TlsConnector,
}

impl Trust {
    fn new(
        certificates: Vec<CertificateDer<'static>>,
        identity: &SharedIdentity,
    ) -> Result<Arc<Self>, InvalidEndpoint> {
        let mut store = RootCertStore::empty();
        for certificate in &certificates {
            let added = store.add(certificate.clone());
            added.map_err(|error| InvalidEndpoint::Root(error.to_string()))?;
        }
        let unusable = |error: rustls::Error| InvalidEndpoint::Tls(error.to_string());
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(store.into(), provider.clone());
        let verifier = (verifier.build()).map_err(|it| InvalidEndpoint::Root(it.to_string()))?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .with_webpki_verifier(verifier.clone());
        let mut config = match identity {
            Some(identity) => builder
                .with_client_auth_cert(identity.chain(), identity.private_key())
                .map_err(unusable)?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(Self {
            certificates,
            verifier,
            connector: TlsConnector::from(Arc::new(config)),
        }))
    }
}

impl Roots {
    pub(crate) fn new(pem: &str, identity: &SharedIdentity) -> Result<Arc<Self>, InvalidEndpoint> {
        let roots = certificates(pem).map_err(|it| InvalidEndpoint::Root(it.to_string()))?;
        Ok(Arc::new(Self {
            identity: identity.clone(),
            file: OnceLock::new(),
            trust: Mutex::new(Trust::new(roots, identity)?),
            reading: Arc::default(),
        }))
    }

    /// Reloads the root certificates if the client has a file for them (`Client::following_root`).
    /// Returns the TLS configuration for the current roots.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<Trust> {
        if let Some(file) = self.file.get() {
            let reload = async {
                let mut warning = self.reading.clone().lock_owned().await;
                let (roots, file) = (self.clone(), file.clone());
                tokio::task::spawn_blocking(move || {
                    let why = roots.reload(&file).err().unwrap_or_default();
                    if !why.is_empty() && why != *warning {
                        let file = file.display();
                        tracing::warn!(%file, why, "cannot reload the root certificates, so the previous ones stay in use");
                    }
                    *warning = why;
                })
                .await
            };
            let _ = tokio::time::timeout(READ_TIMEOUT, reload).await;
        }
        self.trust.lock().clone()
    }

    /// Reads `file`, and replaces the roots if its certificates differ. Compares the content,
    /// because a mounted file can change while its modification time does not.
    fn reload(&self, file: &Path) -> Result<(), String> {
        let text = read(file, MAX_KEY_FILE).map_err(|error| error.to_string())?;
        let roots = certificates(&text).map_err(|error| error.to_string())?;
        // Detect a file that is truncated within a BEGIN line, which the PEM parser would silently
        // ignore.
        let last_line = text.trim_end().lines().last().unwrap_or_default().trim();
        if !last_line.is_empty() && "-----BEGIN CERTIFICATE-----".starts_with(last_line) {
            return Err("the file ends within a certificate".to_owned());
        }
        if roots != self.trust.lock().certificates {
            *self.trust.lock() = Trust::new(roots, &self.identity).map_err(|it| it.to_string())?;
            tracing::info!(file = %file.display(), "reloaded the root certificates");
        }
        Ok(())
    }

    /// Performs the TLS handshake with `trust`, which comes from [`Self::current`].
    pub(crate) async fn handshake(
        self: &Arc<Self>,
        mut trust: Arc<Trust>,
        name: ServerName<'static>,
        tcp: TcpStream,
    ) -> io::Result<TrustedStream> {
        let tls = trust.connector.connect(name.clone(), tcp).await?;
        if self.file.get().is_none() {
            let distrusted = None;
            return Ok(TrustedStream { tls, distrusted });
        }
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
        // Save the certificate chain, to verify it again whenever the roots change. Verify it as of
        // the handshake's time, so that the certificate's expiry does not close an open connection.
        let (roots, chain, time) = (self.clone(), chain.to_vec(), UnixTime::now());
        let distrusted = async move {
            while let Some((leaf, rest)) = chain.split_first() {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let previous = std::mem::replace(&mut trust, roots.current().await);
                let verify = || (trust.verifier).verify_server_cert(leaf, rest, &name, &[], time);
                if !Arc::ptr_eq(&previous, &trust) && verify().is_err() {
                    return;
                }
            }
        };
        let distrusted = Some(maybe_done(distrusted.boxed()));
        Ok(TrustedStream { tls, distrusted })
    }
}

impl Client {
    /// Reads the root certificates from `file` before each new connection, so that the cluster's
    /// root CA can be replaced while this client runs. Within five seconds, it also closes
    /// connections that relied on a removed root. A missing, empty or damaged file changes nothing.
    ///
    /// A client from [`Self::from_profile`] already follows the profile's file. The setting applies
    /// to all clones. Set it once, before the first call.
    #[must_use]
    pub fn following_root(self, file: impl AsRef<Path>) -> Self {
        let (file, roots) = (std::path::absolute(file), &self.endpoints().roots);
        // Do not set up reloading unless this is a regular file, because a pipe can be read only
        // once.
        let is_pipe = |file: &PathBuf| file.metadata().is_ok_and(|it| !it.is_file());
        if let Some((file, roots)) = file.ok().filter(|it| !is_pipe(it)).zip(roots.as_ref()) {
            let _ = roots.file.set(file);
        }
        self
    }
}

/// A connection to a node, which fails once the root that it relied on has been removed.
pub(crate) struct TrustedStream {
    tls: TlsStream<TcpStream>,
    distrusted: Option<MaybeDone<BoxFuture<'static, ()>>>,
}

impl AsyncRead for TrustedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if (self.distrusted.as_mut()).is_some_and(|it| it.poll_unpin(cx).is_ready()) {
            let why = "the root certificate that this connection relied on was removed";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
        }
        Pin::new(&mut self.tls).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TrustedStream {
    chancery_dial::forward_writes!(tls);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;

    #[test]
    fn a_missing_or_damaged_root_file_does_not_replace_the_roots() {
        let [old, new] = [(); 2].map(|()| Identity::generate().unwrap().certificate_pem());
        let (roots, home) = (
            Roots::new(&old, &None).unwrap(),
            tempfile::tempdir().unwrap(),
        );
        let file = home.path().join("root.pem");
        let trusted = || roots.trust.lock().certificates.clone();
        assert!(roots.reload(&file).is_err());
        let both = format!("{new}{old}");
        for end in (0..new.len() - 2).chain(new.len() + 1..both.len() - 2) {
            std::fs::write(&file, &both[..end]).unwrap();
            assert!(roots.reload(&file).is_err(), "{}", &both[..end]);
        }
        assert_eq!(trusted(), certificates(&old).unwrap());
        let saved_on_windows = format!("\u{feff}{}", both.replace('\n', "\r\n"));
        for text in [saved_on_windows, new] {
            std::fs::write(&file, &text).unwrap();
            roots.reload(&file).unwrap();
            assert_eq!(trusted(), certificates(&text).unwrap());
        }
    }
}
