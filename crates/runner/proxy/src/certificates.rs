//! The run's certificate authority. Its key exists only in this process's memory.
//!
//! The CA has no name constraints. A program reads its trust store once, so a constrained CA could
//! not cover a connection that is granted while the program runs.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivatePkcs8KeyDer};
use time::{Duration, OffsetDateTime};

use crate::BoxError;

/// Longer than any run, because the program cannot be given another CA.
const VALIDITY: Duration = Duration::days(3650);
const CLOCK_SKEW: Duration = Duration::days(1);

pub(crate) struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    servers: Mutex<HashMap<String, Arc<ServerConfig>>>,
}

impl CertificateAuthority {
    pub(crate) fn generate() -> Result<Self, rcgen::Error> {
        // The process id keeps names distinct, because nested runs put several of these CAs into
        // one bundle.
        let name = format!("Chancery agent run {}", std::process::id());
        let mut params = params(&name, Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Self {
            issuer: CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            )?,
            servers: Mutex::default(),
        })
    }

    pub(crate) fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// The TLS configuration for a host, with a certificate that is issued on first use.
    pub(crate) fn server(&self, host: &str) -> Result<Arc<ServerConfig>, BoxError> {
        let mut servers = self.servers.lock();
        if let Some(config) = servers.get(host) {
            return Ok(config.clone());
        }
        let mut params = params("Chancery proxy", vec![host.to_owned()])?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let chain = vec![params.signed_by(&key, &self.issuer)?.der().clone()];
        let mut config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        // Python's synchronous WebSocket client loses its request if one thread reads a session
        // ticket while another writes. On loopback, a ticket often arrives at that moment.
        config.send_tls13_tickets = 0;
        let config = Arc::new(config);
        servers.insert(host.to_owned(), config.clone());
        Ok(config)
    }
}

fn params(name: &str, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + VALIDITY);
    // Python 3.13 refuses certificates without it.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}
