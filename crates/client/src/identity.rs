//! The key with which a caller authenticates in the TLS handshake.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use chancery_credential::{CertificateThumbprint, KeyThumbprint};
use chancery_files::{
    FileError, MAX_KEY_FILE, PrivateKey, certificate_paths, certificates, read, read_secret,
};
use chancery_wire::headers::RUN_PRODUCT;
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use thiserror::Error;
use zeroize::Zeroizing;

/// The environment variable that holds the secret of an exclusive run ([`Identity::of_run`]).
pub const RUN_VARIABLE: &str = "CHANCERY_RUN";

/// An error in loading or generating an identity.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidIdentity {
    /// The private key is damaged or encrypted, or is not a private key.
    #[error("the private key cannot be used: {0}")]
    Key(String),
    /// The certificate cannot be read.
    #[error("the certificate cannot be read: {0}")]
    Certificate(String),
    /// The certificate is for another key.
    #[error("the certificate does not match the private key")]
    Mismatch,
    /// The key file or the certificate file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// This file, next to the key, contains the certificate of a different key.
    #[error(
        "`{}` does not match the private key next to it: replace it with the right certificate, \
         or move it away",
        .0.display()
    )]
    OtherCertificate(PathBuf),
    /// The key or certificate could not be generated.
    #[error("the key or its self-signed certificate could not be generated: {0}")]
    Generate(String),
}

/// A private key with its certificate. Chancery identifies a caller by the key alone, so the
/// certificate may be self-signed. Tokens are bound to the certificate (RFC 8705), so keep the two
/// together.
pub struct Identity {
    key: Zeroizing<Vec<u8>>,
    key_pem: Zeroizing<String>,
    certificate: CertificateDer<'static>,
    is_persistent: bool,
    spki: Vec<u8>,
    /// The secret of the exclusive run, if the key is restricted to one run of a program.
    run: Option<Zeroizing<String>>,
}

impl Identity {
    /// Generates a P-256 key with a self-signed certificate.
    ///
    /// # Errors
    /// If the operating system's random number generator fails.
    pub fn generate() -> Result<Self, InvalidIdentity> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map(Zeroizing::new)
            .map_err(|error| InvalidIdentity::Generate(error.to_string()))?;
        let certificate = self_sign(&key)?;
        Ok(Self::of(&key, certificate, true))
    }

    /// Reads a private key from a file with mode 0600. The certificate is read from the same file,
    /// or from `NAME.pem`, `NAME.crt` (`tls.crt` for `tls.key`), `fullchain.pem` or `cert.pem` in
    /// the same directory. If there is none, one is generated as in [`Self::from_pem`].
    ///
    /// # Errors
    /// When a file cannot be read, other users can read the key, or a certificate with the key's
    /// name is for another key.
    pub fn from_file(key: &Path) -> Result<Self, InvalidIdentity> {
        let text = read_secret(key)?;
        let pair = key_pair(&text)?;
        for place in certificate_paths(key) {
            // A certificate with another name than the key may belong to another key.
            let is_its_own = place != key && place.file_stem() == key.file_stem();
            match certificate_in(&place, &pair) {
                Ok(Some(certificate)) => return Ok(Self::of(&pair, certificate, true)),
                Ok(None) if is_its_own => return Err(InvalidIdentity::OtherCertificate(place)),
                Err(error) if is_its_own && place.exists() => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(Self::of(&pair, self_sign(&pair)?, false))
    }

    /// Parses a private key in PEM (PKCS#8, SEC 1 or PKCS#1). The certificate is read from
    /// `certificate`, or from `key` if `certificate` is `None`.
    ///
    /// If there is no certificate, each call generates a new self-signed one. Only this process can
    /// use tokens that are bound to that certificate ([`Self::has_lasting_certificate`]).
    ///
    /// # Errors
    /// When either cannot be read, or they do not belong together.
    pub fn from_pem(key: &str, certificate: Option<&str>) -> Result<Self, InvalidIdentity> {
        let pair = key_pair(key)?;
        let found = match (certificates(certificate.unwrap_or(key)), certificate) {
            (Ok(all), _) => certificate_of(&pair, all)?,
            (Err(_), None) => None,
            (Err(why), Some(_)) => return Err(InvalidIdentity::Certificate(why.to_string())),
        };
        match found {
            Some(found) => Ok(Self::of(&pair, found, true)),
            None if certificate.is_some() => Err(InvalidIdentity::Mismatch),
            None => Ok(Self::of(&pair, self_sign(&pair)?, false)),
        }
    }

    fn of(key: &KeyPair, certificate: CertificateDer<'static>, is_persistent: bool) -> Self {
        Self {
            key: Zeroizing::new(key.serialize_der()),
            key_pem: Zeroizing::new(key.serialize_pem()),
            certificate,
            is_persistent,
            spki: key.subject_public_key_info(),
            run: None,
        }
    }

    /// Sends the secret of an exclusive run with each call
    /// ([`Client::begin_run`](crate::Client::begin_run)). By default, the secret is read from the
    /// environment, where `chancery agent run --exclusive` puts it.
    #[must_use]
    pub fn of_run(self, secret: &str) -> Self {
        Self {
            run: Some(Zeroizing::new(secret.to_owned())),
            ..self
        }
    }

    /// The `user-agent` value that carries the exclusive run's secret, if there is one.
    pub(crate) fn user_agent(&self) -> Option<Zeroizing<String>> {
        let given = || std::env::var(RUN_VARIABLE).ok().map(Zeroizing::new);
        let secret = self.run.clone().or_else(given)?;
        let is_sound = !secret.is_empty() && secret.bytes().all(|it| it.is_ascii_alphanumeric());
        is_sound.then(|| Zeroizing::new(format!("{RUN_PRODUCT}{}", *secret)))
    }

    /// Whether the certificate was supplied, or was generated together with the key. If false, it
    /// was generated because none was found. It then exists only in this process, so no other
    /// process can use a token that is bound to it.
    #[must_use]
    pub const fn has_lasting_certificate(&self) -> bool {
        self.is_persistent
    }

    /// The key's `SubjectPublicKeyInfo`, DER: register the key in this form.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.spki
    }

    /// The thumbprint by which the cluster identifies the key.
    #[must_use]
    pub fn key_thumbprint(&self) -> KeyThumbprint {
        KeyThumbprint::of_spki(&self.spki)
    }

    /// The thumbprint of the certificate, which tokens are bound to (`x5t#S256`).
    #[must_use]
    pub fn certificate_thumbprint(&self) -> CertificateThumbprint {
        CertificateThumbprint::of_certificate(&self.certificate)
    }

    /// The certificate in PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        pem::encode(&pem::Pem::new("CERTIFICATE", self.certificate.to_vec()))
    }

    /// The private key, PKCS#8 in PEM. A secret: store it only in a file that its owner alone can
    /// read (0600).
    #[must_use]
    pub fn private_key_pem(&self) -> Zeroizing<String> {
        self.key_pem.clone()
    }

    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![self.certificate.clone()]
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.to_vec()))
    }
}

fn key_pair(pem: &str) -> Result<Zeroizing<KeyPair>, InvalidIdentity> {
    let invalid = |why: &dyn fmt::Display| InvalidIdentity::Key(why.to_string());
    let key = PrivateKey::from_pem(pem).map_err(|why| invalid(&why))?;
    KeyPair::try_from(key.pkcs8_der())
        .map(Zeroizing::new)
        .map_err(|_| invalid(&"the supported key types are P-256, P-384, P-521, Ed25519, and RSA with at least 2048 \
             bits"))
}

/// The certificate of the key, if the file has it.
fn certificate_in(
    file: &Path,
    key: &KeyPair,
) -> Result<Option<CertificateDer<'static>>, InvalidIdentity> {
    let text = Zeroizing::new(read(file, MAX_KEY_FILE)?);
    let all = certificates(&text)
        .map_err(|why| InvalidIdentity::Certificate(format!("`{}`: {why}", file.display())))?;
    certificate_of(key, all)
}

/// The certificate of the key, if the chain has it.
fn certificate_of(
    key: &KeyPair,
    chain: Vec<CertificateDer<'static>>,
) -> Result<Option<CertificateDer<'static>>, InvalidIdentity> {
    let spki = key.subject_public_key_info();
    for certificate in chain {
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|error| InvalidIdentity::Certificate(error.to_string()))?;
        if parsed.public_key().raw == spki {
            return Ok(Some(certificate));
        }
    }
    Ok(None)
}

fn self_sign(key: &KeyPair) -> Result<CertificateDer<'static>, InvalidIdentity> {
    let mut params = CertificateParams::new(Vec::new())
        .map_err(|error| InvalidIdentity::Generate(error.to_string()))?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "chancery client");
    let certificate = params
        .self_signed(key)
        .map_err(|error| InvalidIdentity::Generate(error.to_string()))?;
    Ok(certificate.der().clone())
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("key", &self.key_thumbprint())
            .finish_non_exhaustive()
    }
}

/// A client's identity, if it has one, shared by all of its connections.
pub(crate) type SharedIdentity = Option<Arc<Identity>>;
