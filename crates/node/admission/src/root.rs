//! The operator's root: the certificate authority that signs the nodes' server
//! certificates, so that clients can trust a node.
//!
//! Its private key stays with the operator, never on a node. It certifies names only:
//! the registry and the pinned peer keys decide which nodes are members.

use std::{
    fmt,
    path::Path,
    time::{Duration, SystemTime},
};

use chancery_credential::{PeerPublicKey, PrincipalName, TrustDomain};
use chancery_files::{
    managed::create_private_directory, managed::read, managed::write_new_private,
    managed::write_new_public,
};
use chancery_keystore::{CertificateKey, KeyStorage, KeyWithFile, StoredKey};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose, SerialNumber, SubjectPublicKeyInfo,
};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use super::{
    admitted::verify_chain,
    error::AdmissionError,
    previous_root::{PreviousRoot, certificate_file},
    request::NodeRequest,
    server_names::{SubjectName, host_of},
};

/// The file that holds the root's private key, or a reference to it.
pub const ROOT_KEY_FILE: &str = "root.key";
/// The file of the root certificate, which every client needs.
pub const ROOT_CERTIFICATE_FILE: &str = "root.pem";

/// The validity of a server certificate, in days.
pub const SERVER_CERTIFICATE_DAYS: u64 = 90;
pub(super) const ROOT_CERTIFICATE_DAYS: u64 = 3650;
pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates are valid from this long before they are made, since a client's clock may be
/// behind the operator's.
pub(super) const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// The root: its private key and its certificate.
pub struct Root {
    pub(super) key: CertificateKey,
    pub(super) certificate: String,
    /// The previous root, kept during a rotation for clients that trust only that one.
    pub(super) previous: Option<PreviousRoot>,
}

/// A newly generated root CA that has not been stored yet.
pub struct NewRoot {
    /// The root.
    pub root: Root,
    pub(super) key_file: Zeroizing<String>,
}

impl NewRoot {
    /// Generates a cluster's root CA, whose key is stored as `key_storage` specifies.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`] and [`AdmissionError::Key`].
    pub fn generate(
        trust_domain: &TrustDomain,
        key_storage: &KeyStorage,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        Self::named(
            &format!("Chancery root of {trust_domain}"),
            &key_storage.role("root"),
            now,
        )
    }

    pub(super) fn named(
        name: &str,
        key_storage: &KeyStorage,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        let KeyWithFile { key, file } = key_storage.generate()?;
        let key = key.for_certificates()?;
        let mut params = params_for(name)?;
        params.not_before = (now - BACKDATED).into();
        params.not_after = OffsetDateTime::from(now + DAY * ROOT_CERTIFICATE_DAYS as u32);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(crypto)?.pem();
        Ok(Self {
            root: Root {
                key,
                certificate,
                previous: None,
            },
            key_file: file,
        })
    }

    /// Stores the key's file (0600) and the certificate in a directory that only its owner can
    /// enter.
    ///
    /// # Errors
    /// [`AdmissionError::File`] when the directory has a root already.
    pub fn store(&self, directory: &Path) -> Result<(), AdmissionError> {
        create_private_directory(directory)?;
        write_new_private(&directory.join(ROOT_KEY_FILE), self.key_file.as_bytes())?;
        Ok(write_new_public(
            &directory.join(ROOT_CERTIFICATE_FILE),
            self.root.certificate.as_bytes(),
        )?)
    }
}

impl Root {
    /// Makes the root of a cluster with its key in a plain file, and stores it as [`NewRoot::store`]
    /// does.
    ///
    /// # Errors
    /// [`AdmissionError::File`] when the directory has a root already.
    pub fn create(
        directory: &Path,
        trust_domain: &TrustDomain,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        let new = NewRoot::generate(trust_domain, &KeyStorage::Plain, now)?;
        new.store(directory)?;
        Ok(new.root)
    }

    /// Reads the root from its directory.
    ///
    /// # Errors
    /// The key or the certificate is missing or malformed, other users can read the key, or
    /// the two do not belong together.
    pub fn load(directory: &Path) -> Result<Self, AdmissionError> {
        let path = directory.join(ROOT_KEY_FILE);
        let malformed =
            |what, why: String| AdmissionError::malformed(&path.display().to_string(), what, why);
        let key = StoredKey::open(&path)?.for_certificates()?;
        let certificate = read(&certificate_file(directory, &key)?)?;
        let certified = chancery_files::spki_from_pem(&certificate)
            .map_err(|why| malformed("root certificate", why))?;
        if certified != rcgen::PublicKeyData::subject_public_key_info(&key) {
            let why = "the root certificate in the same directory does not match this private key"
                .to_owned();
            return Err(malformed("root key", why));
        }
        let previous = PreviousRoot::load(directory, &key)?;
        let root = Self {
            key,
            certificate,
            previous,
        };
        root.issuer()
            .map_err(|error| malformed("root certificate", error.to_string()))?;
        Ok(root)
    }

    pub(super) fn issuer(&self) -> Result<Issuer<'_, &CertificateKey>, rcgen::Error> {
        Issuer::from_ca_cert_pem(&self.certificate, &self.key)
    }

    /// The root certificate, PEM, which clients trust.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Signs a certificate for the server key of a request, with the names that the
    /// operator gave, for 90 days. Returns the chain, PEM, without the root.
    ///
    /// # Errors
    /// [`AdmissionError::AddressNotNamed`] when the names lack the host of the node's API
    /// address, so that clients would not trust the node there.
    pub fn sign(
        &self,
        request: &NodeRequest,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<String, AdmissionError> {
        let name = request.name();
        let key = request.server_key();
        let leaf = self.certify(name, request.api_address(), key, names, now)?;
        Ok(self.with_rotation_chain(leaf))
    }

    /// Whether clients would accept `name` under this root's name constraints. A root that Chancery
    /// generated has none.
    #[must_use]
    pub fn permits(&self, name: &SubjectName) -> bool {
        let accepted = || {
            let der = der_of(&self.certificate)?;
            let (_, root) = x509_parser::parse_x509_certificate(&der).map_err(crypto)?;
            if root.name_constraints().map_err(crypto)?.is_none() {
                return Ok(());
            }
            // Sign a trial certificate for `name`, and let the TLS library verify it. The
            // certificate reuses the root's key.
            let mut params = params_for("trial")?;
            params.subject_alt_names = vec![name.san()?];
            let trial = params.signed_by(&self.key, &self.issuer().map_err(crypto)?);
            let trial = trial.map_err(crypto)?.pem();
            verify_chain(&trial, &self.certificate, name, SystemTime::now())
        };
        accepted().is_ok()
    }

    /// Signs a node's certificate, and returns it without a chain.
    pub(super) fn certify(
        &self,
        name: &PrincipalName,
        api_address: &str,
        key: &PeerPublicKey,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<String, AdmissionError> {
        let host = host_of(api_address)?;
        if !names.contains(&host) {
            return Err(AdmissionError::AddressNotNamed(host.to_string()));
        }
        let mut params = params_for(name.as_str())?;
        params.subject_alt_names = names
            .iter()
            .map(SubjectName::san)
            .collect::<Result<_, AdmissionError>>()?;
        params.not_before = (now - BACKDATED).into();
        params.not_after = OffsetDateTime::from(now + DAY * SERVER_CERTIFICATE_DAYS as u32);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = SubjectPublicKeyInfo::from_der(key.spki()).map_err(crypto)?;
        let issuer = self.issuer().map_err(crypto)?;
        Ok(params.signed_by(&key, &issuer).map_err(crypto)?.pem())
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root").finish_non_exhaustive()
    }
}

pub(super) fn params_for(common_name: &str) -> Result<CertificateParams, AdmissionError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.serial_number = Some(random_serial()?.1);
    Ok(params)
}

/// Generates a random, positive, 16-byte certificate serial number (RFC 5280 §4.1.2.2).
pub(super) fn random_serial() -> Result<([u8; 16], SerialNumber), AdmissionError> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).map_err(crypto)?;
    if let Some(first) = bytes.first_mut() {
        *first = (*first & 0x7f) | 0x40;
    }
    Ok((bytes, SerialNumber::from_slice(&bytes)))
}

/// The first certificate of a PEM text, as DER.
pub(super) fn der_of(pem: &str) -> Result<Vec<u8>, AdmissionError> {
    let certificates = chancery_files::certificates(pem).map_err(crypto)?;
    let first = certificates.into_iter().next();
    first
        .map(|der| der.to_vec())
        .ok_or_else(|| AdmissionError::Crypto("the PEM text contains no certificate".to_owned()))
}

pub(super) fn crypto(error: impl ToString) -> AdmissionError {
    AdmissionError::Crypto(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_keys::NodeKeys;

    #[test]
    fn a_root_ca_is_created_once_and_can_sign_after_reloading() {
        let directory = tempfile::tempdir().unwrap();
        let ca = directory.path().join("ca");
        let now = SystemTime::now();
        let domain: TrustDomain = "example.org".parse().unwrap();
        let made = Root::create(&ca, &domain, now).unwrap();
        let again = Root::create(&ca, &domain, now);
        assert!(
            matches!(
                again,
                Err(AdmissionError::File(
                    chancery_files::FileError::Exists { .. }
                ))
            ),
            "{again:?}"
        );

        let read = Root::load(&ca).unwrap();
        assert_eq!(read.certificate_pem(), made.certificate_pem());
        let keys = NodeKeys::generate_in(&directory.path().join("node")).unwrap();
        let request = NodeRequest::new(
            "node-1".parse().unwrap(),
            "127.0.0.1:7443".to_owned(),
            "127.0.0.1:7444".to_owned(),
            &keys,
        )
        .unwrap();
        let chain = read
            .sign(&request, &["127.0.0.1".parse().unwrap()], now)
            .unwrap();
        let certified = chancery_files::spki_from_pem(&chain).unwrap();
        assert_eq!(certified, keys.server_public().spki());

        let unnamed = read.sign(&request, &["localhost".parse().unwrap()], now);
        assert!(
            matches!(unnamed, Err(AdmissionError::AddressNotNamed(_))),
            "{unnamed:?}"
        );
    }
}
