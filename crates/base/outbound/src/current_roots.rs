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
/// The minimum time between reloads of the roots. Without this limit, every untrusted server
/// certificate would cause a reload, which takes milliseconds.
const MIN_AGE: Duration = Duration::from_secs(1);

/// Reloads the system's roots. Returns them, and whether all of their files could be read. Returns
/// `None` if the roots are not to be reloaded.
type Reload = Box<dyn Fn() -> Option<(RootCertStore, bool)> + Send + Sync>;

pub(crate) struct CurrentRoots {
    /// The system's roots, and when the last reload began.
    system: Mutex<(Arc<RootCertStore>, Instant)>,
    extra: RootCertStore,
    reload: Reload,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CurrentRoots {
    pub(crate) fn new(system: RootCertStore, extra: RootCertStore, reload: Reload) -> Self {
        Self {
            system: Mutex::new((Arc::new(system), Instant::now())),
            extra,
            reload,
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    fn newer_than(&self, age: Duration) -> Arc<RootCertStore> {
        let lock = || self.system.lock().unwrap_or_else(PoisonError::into_inner);
        let mut system = lock();
        if system.1.elapsed() >= age {
            system.1 = Instant::now();
            // Release the lock during the reload, so that other handshakes do not wait for the
            // disk.
            drop(system);
            let loaded = (self.reload)();
            system = lock();
            // The CA bundle may have been read while it was being rewritten. So if the number of
            // roots shrank, accept the new set only if it is not empty and every file was read. If
            // the number did not shrink, ignore read errors, because some files may never be
            // readable.
            if let Some((roots, is_whole)) = loaded
                && (roots.len() >= system.0.len() || is_whole && !roots.is_empty())
            {
                system.0 = Arc::new(roots);
            }
        }
        system.0.clone()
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
        let verify = |system: Arc<RootCertStore>| {
            let (mut roots, algorithms) = (self.extra.clone(), self.algorithms.all);
            roots.roots.extend_from_slice(&system.roots);
            verify_server_cert_signed_by_trust_anchor(&certificate, &roots, chain, now, algorithms)
        };
        verify(self.newer_than(MAX_AGE)).or_else(|_| verify(self.newer_than(MIN_AGE)))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reloading_adds_new_roots_and_drops_removed_ones_unless_the_ca_bundle_is_damaged() {
        let [old, new, extra] = [(); 3].map(|()| {
            let generated = rcgen::generate_simple_self_signed(["api.test".to_owned()]);
            generated.unwrap().cert.der().clone()
        });
        let store = |certificates: &[&CertificateDer<'static>]| {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(certificates.iter().map(|it| (*it).clone()));
            store
        };
        let bundle = Arc::new(Mutex::new(None));
        let source = bundle.clone();
        let reload = Box::new(move || source.lock().unwrap().clone());
        let roots = CurrentRoots::new(store(&[&old]), store(&[&extra]), reload);
        let trusts = |certificate, name| {
            let name = ServerName::try_from(name).unwrap();
            (roots.verify_server_cert(certificate, &[], &name, &[], UnixTime::now())).is_ok()
        };
        for (written, is_whole, age, expected) in [
            (&[&old, &new][..], true, MIN_AGE, [true, true]),
            (&[], true, MAX_AGE, [true, true]),
            (&[&new], false, MAX_AGE, [true, true]),
            (&[&new], true, MAX_AGE, [false, true]),
        ] {
            *bundle.lock().unwrap() = Some((store(written), is_whole));
            roots.system.lock().unwrap().1 = Instant::now() - age;
            assert_eq!([&old, &new].map(|it| trusts(it, "api.test")), expected);
            assert!(trusts(&extra, "api.test") && !trusts(&extra, "other.test"));
        }
    }
}
