//! Verifies servers' certificates against root certificates that may change while a process runs.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use rustls::{
    DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{
        WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

/// How long a root that was removed may still be trusted.
const MAX_AGE: Duration = Duration::from_secs(60);
/// How often a server with an untrusted certificate may cause a reload, which takes milliseconds.
const MIN_AGE: Duration = Duration::from_secs(1);

type Reload = Box<dyn Fn() -> Option<RootCertStore> + Send + Sync>;

pub(crate) struct CurrentRoots {
    /// The roots, and when the last reload began.
    loaded: Mutex<(Arc<RootCertStore>, Instant)>,
    reload: Reload,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CurrentRoots {
    pub(crate) fn new(roots: RootCertStore, reload: Reload) -> Self {
        Self {
            loaded: Mutex::new((Arc::new(roots), Instant::now())),
            reload,
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    fn newer_than(&self, age: Duration) -> Arc<RootCertStore> {
        let lock = || self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let mut loaded = lock();
        if loaded.1.elapsed() >= age {
            loaded.1 = Instant::now();
            // Other handshakes do not wait for the disk.
            drop(loaded);
            let roots = (self.reload)();
            loaded = lock();
            if let Some(roots) = roots {
                loaded.0 = Arc::new(roots);
            }
        }
        loaded.0.clone()
    }
}

impl fmt::Debug for CurrentRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CurrentRoots").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for CurrentRoots {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        let verify = |age| {
            let (roots, algorithms) = (self.newer_than(age), self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&certificate, &roots, chain, now, algorithms)
        };
        verify(MAX_AGE).or_else(|_| verify(MIN_AGE))?;
        verify_server_name(&certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
