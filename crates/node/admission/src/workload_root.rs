//! The workload root: the operator's certificate authority for the certificates of agents. It
//! certifies one issuing CA for each node, which certifies agents for minutes.
//!
//! It is separate from the root that signs the nodes' server certificates: an issuing CA under that
//! root could impersonate any node.

use std::{fmt, path::Path, time::SystemTime};

use chancery_authority::{IssuingCaCertificate, WorkloadCertification};
use chancery_credential::{NodeNumber, PeerPublicKey, TrustDomain};
use chancery_files::{
    managed::create_private_directory, managed::read, managed::replace_public,
    managed::write_new_private,
};
use chancery_keystore::{CertificateKey, KeyStorage, KeyWithFile, StoredKey};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, DnValue, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose, RevocationReason, RevokedCertParams, SanType,
    SerialNumber, SubjectPublicKeyInfo, string::PrintableString,
};
use time::OffsetDateTime;

use super::{
    error::AdmissionError,
    installed::exists,
    root::{BACKDATED, DAY, ROOT_KEY_FILE, crypto, der_of, params_for, random_serial},
};

/// The file of the workload root's private key.
pub const WORKLOAD_ROOT_KEY_FILE: &str = "workload-root.key";
/// The file of the workload root's certificate, with which others verify agents.
pub const WORKLOAD_ROOT_CERTIFICATE_FILE: &str = "workload-root.pem";

/// The validity of an issuing CA's certificate, in days.
pub const ISSUING_CA_DAYS: u64 = 90;
/// A scheduled renewal replaces a certificate that expires within this many days.
const RENEW_WITHIN_DAYS: u32 = 60;
const ROOT_DAYS: u64 = 3650;
/// The OID of the name attribute `serialNumber` (X.520 §6.2.9), which holds the node's number.
const SERIAL_NUMBER: [u64; 4] = [2, 5, 4, 5];

/// The workload root: its private key and its certificate.
pub struct WorkloadRoot {
    key: CertificateKey,
    certificate: String,
}

/// An issuing CA that the root certifies, or whose certificates it revokes.
#[derive(Debug, Clone)]
pub struct IssuingCa {
    /// The node of the CA.
    pub node: NodeNumber,
    /// The name of the node.
    pub name: String,
    /// The CA's key.
    pub key: PeerPublicKey,
    /// The CA's current certificate, DER. Empty if it has none.
    pub certificate: Vec<u8>,
    /// The serial numbers of the certificates that the key was given before.
    pub serials: Vec<[u8; 16]>,
    /// The certificate serial numbers of the node's previous keys.
    pub revoked: Vec<[u8; 16]>,
    /// Whether the node was revoked or removed.
    pub is_gone: bool,
}

impl WorkloadRoot {
    /// Loads the workload root from its directory, or creates it. Its key is stored like the server
    /// root's: with a passphrase, or in the same hardware token.
    ///
    /// # Errors
    /// The key or the certificate is malformed, or other users can read the key.
    pub fn load_or_create(
        directory: &Path,
        trust_domain: &TrustDomain,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        if exists(&directory.join(WORKLOAD_ROOT_KEY_FILE))? {
            return Self::load(directory);
        }
        let other = directory.join(ROOT_KEY_FILE);
        let key_storage = if exists(&other)? {
            KeyStorage::of(&other)?.role("workload")
        } else {
            KeyStorage::Plain
        };
        let KeyWithFile { key, file } = key_storage.generate()?;
        let root = Self::certified(key.for_certificates()?, trust_domain, now)?;
        create_private_directory(directory)?;
        // Write the certificate first. After a crash before the key is written, both are generated
        // again.
        let certificate = directory.join(WORKLOAD_ROOT_CERTIFICATE_FILE);
        replace_public(&certificate, root.certificate.as_bytes())?;
        write_new_private(&directory.join(WORKLOAD_ROOT_KEY_FILE), file.as_bytes())?;
        Ok(root)
    }

    fn load(directory: &Path) -> Result<Self, AdmissionError> {
        let path = directory.join(WORKLOAD_ROOT_KEY_FILE);
        let malformed =
            |why: String| AdmissionError::malformed(&path.display().to_string(), "root key", why);
        let key = StoredKey::open(&path)?.for_certificates()?;
        let certificate = read(&directory.join(WORKLOAD_ROOT_CERTIFICATE_FILE))?;
        let certified = chancery_files::spki_from_pem(&certificate).map_err(malformed)?;
        if certified != rcgen::PublicKeyData::subject_public_key_info(&key) {
            let why = "the workload root's certificate in the same directory does not match this \
                 private key"
                .to_owned();
            return Err(malformed(why));
        }
        Ok(Self { key, certificate })
    }

    fn certified(
        key: CertificateKey,
        trust_domain: &TrustDomain,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        let name = format!("Chancery workload root of {trust_domain}");
        let params = ca_params(&name, trust_domain, 1, ROOT_DAYS, now)?;
        let certificate = params.self_signed(&key).map_err(crypto)?.pem();
        Ok(Self { key, certificate })
    }

    /// The certificate, DER.
    ///
    /// # Errors
    /// The file is malformed.
    pub fn certificate_der(&self) -> Result<Vec<u8>, AdmissionError> {
        der_of(&self.certificate)
    }

    /// Certifies the issuing CAs of current nodes for 90 days. Revokes the certificates of revoked
    /// or removed nodes, and of replaced keys.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`].
    pub fn certify(
        &self,
        cas: &[IssuingCa],
        trust_domain: &TrustDomain,
        now: SystemTime,
    ) -> Result<WorkloadCertification, AdmissionError> {
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, &self.key).map_err(crypto)?;
        let mut certificates = Vec::new();
        for ca in cas.iter().filter(|ca| !ca.is_gone) {
            let name = format!("Chancery node {} ({})", ca.node, ca.name);
            let mut params = ca_params(&name, trust_domain, 0, ISSUING_CA_DAYS, now)?;
            params.use_authority_key_identifier_extension = true;
            // Verifiers read the node's number from this attribute.
            let number = PrintableString::try_from(ca.node.to_string()).map_err(crypto)?;
            (params.distinguished_name).push(
                DnType::CustomDnType(SERIAL_NUMBER.into()),
                DnValue::PrintableString(number),
            );
            let (serial, number) = random_serial()?;
            params.serial_number = Some(number);
            let key = SubjectPublicKeyInfo::from_der(ca.key.spki()).map_err(crypto)?;
            let certificate = params.signed_by(&key, &issuer).map_err(crypto)?;
            certificates.push(IssuingCaCertificate {
                node: ca.node,
                key: ca.key.thumbprint(),
                serial,
                certificate: certificate.der().to_vec().into(),
            });
        }
        let root = der_of(&self.certificate)?;
        Ok(WorkloadCertification {
            root: root.into(),
            crl: self.revocations(cas, &issuer, now)?.into(),
            certificates,
        })
    }

    /// Signs the root's revocation list (DER), which is valid for 90 days.
    fn revocations(
        &self,
        cas: &[IssuingCa],
        issuer: &Issuer<'_, &CertificateKey>,
        now: SystemTime,
    ) -> Result<Vec<u8>, AdmissionError> {
        let revoked = |serial: &[u8; 16]| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: now.into(),
            reason_code: Some(RevocationReason::CaCompromise),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: (now - BACKDATED).into(),
            next_update: OffsetDateTime::from(now + DAY * ISSUING_CA_DAYS as u32),
            crl_number: crl_number(now),
            issuing_distribution_point: None,
            revoked_certs: serials_to_revoke(cas).map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(issuer).map_err(crypto)?.der().to_vec())
    }
}

fn serials_to_revoke(cas: &[IssuingCa]) -> impl Iterator<Item = &[u8; 16]> {
    let gone = cas.iter().filter(|ca| ca.is_gone);
    let previous = cas.iter().flat_map(|ca| &ca.revoked);
    gone.flat_map(|ca| &ca.serials).chain(previous)
}

/// Whether a member's issuing CA has no certificate or one that expires within 60 days, or the
/// root's revocation list `crl` (DER) lacks a certificate that must be revoked.
///
/// The cluster remembers a bounded number of serial numbers for each CA. Renewing on every run of a
/// schedule would displace those of unexpired certificates, which could then not be revoked.
#[must_use]
pub fn is_renewal_due(cas: &[IssuingCa], crl: &[u8], now: SystemTime) -> bool {
    let Ok((_, crl)) = x509_parser::parse_x509_crl(crl) else {
        return true;
    };
    let horizon = OffsetDateTime::from(now + DAY * RENEW_WITHIN_DAYS);
    let lasts = |ca: &IssuingCa| {
        x509_parser::parse_x509_certificate(&ca.certificate)
            .is_ok_and(|(_, parsed)| parsed.validity().not_after.to_datetime() > horizon)
    };
    let is_revoked = |serial: &[u8; 16]| {
        crl.iter_revoked_certificates()
            .any(|revoked| revoked.raw_serial() == serial)
    };
    !(cas.iter().all(|ca| ca.is_gone || lasts(ca)) && serials_to_revoke(cas).all(is_revoked))
}

/// A CRL number that increases over time: `now` in Unix milliseconds (RFC 5280 §5.2.3).
#[must_use]
pub fn crl_number(now: SystemTime) -> SerialNumber {
    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    let ms = since.map_or(1, |since| since.as_millis());
    SerialNumber::from(u64::try_from(ms).unwrap_or(u64::MAX >> 1))
}

fn ca_params(
    name: &str,
    trust_domain: &TrustDomain,
    below: u8,
    days: u64,
    now: SystemTime,
) -> Result<CertificateParams, AdmissionError> {
    let mut params = params_for(name)?;
    (params.distinguished_name).push(DnType::OrganizationName, trust_domain.as_str());
    // A signing certificate names its trust domain (X.509-SVID §4.1).
    let id = format!("spiffe://{trust_domain}").try_into();
    params.subject_alt_names = vec![SanType::URI(id.map_err(crypto)?)];
    params.not_before = (now - BACKDATED).into();
    params.not_after = OffsetDateTime::from(now + DAY * days as u32);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

impl fmt::Debug for WorkloadRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkloadRoot").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_keys::NodeKeys;

    fn ca(directory: &Path, node: u64, is_gone: bool) -> IssuingCa {
        let keys = NodeKeys::generate_in(&directory.join(node.to_string())).unwrap();
        IssuingCa {
            node: NodeNumber(node),
            name: format!("n{node}"),
            key: keys.peer_public().clone(),
            certificate: Vec::new(),
            serials: vec![[0x41; 16]],
            revoked: Vec::new(),
            is_gone,
        }
    }

    #[test]
    fn renewal_is_due_after_30_days_and_when_a_node_joins_or_leaves() {
        let directory = tempfile::tempdir().unwrap();
        let (home, now) = (directory.path(), SystemTime::now());
        let domain: TrustDomain = "example.org".parse().unwrap();
        let root = WorkloadRoot::load_or_create(&home.join("ca"), &domain, now).unwrap();
        let mut cas = [ca(home, 1, false), ca(home, 2, true)];
        cas[1].serials = (0..64).map(|_| random_serial().unwrap().0).collect();
        let certified = root.certify(&cas, &domain, now).unwrap();
        let is_due =
            |cas: &[IssuingCa], days: u32| is_renewal_due(cas, &certified.crl, now + DAY * days);
        assert!(is_due(&cas, 0));
        cas[0].certificate = certified.certificates[0].certificate.to_vec();
        assert!(!is_due(&cas, 29));
        assert!(is_due(&cas, 31));
        cas[0].is_gone = true;
        assert!(is_due(&cas, 0));
    }

    #[test]
    fn the_root_certifies_current_nodes_and_revokes_departed_nodes_certificates() {
        let directory = tempfile::tempdir().unwrap();
        let domain: TrustDomain = "example.org".parse().unwrap();
        let now = SystemTime::now();
        let home = directory.path().join("ca");
        let root = WorkloadRoot::load_or_create(&home, &domain, now).unwrap();
        let again = WorkloadRoot::load_or_create(&home, &domain, now).unwrap();
        assert_eq!(root.certificate, again.certificate);

        let cas = [
            ca(directory.path(), 1, false),
            ca(directory.path(), 2, true),
        ];
        let certified = again.certify(&cas, &domain, now).unwrap();
        let nodes: Vec<_> = certified.certificates.iter().map(|it| it.node.0).collect();
        assert_eq!(nodes, [1]);
        let (_, list) = x509_parser::parse_x509_crl(&certified.crl).unwrap();
        let revoked: Vec<_> = list.iter_revoked_certificates().collect();
        assert_eq!(revoked.len(), 1);
        assert_eq!(revoked[0].raw_serial(), [0x41; 16]);
        assert_eq!(format!("{root:?}"), "WorkloadRoot { .. }");
    }

    #[test]
    fn the_certificate_is_kept_while_its_key_is_unreachable() {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path();
        let domain: TrustDomain = "example.org".parse().unwrap();
        let load = || WorkloadRoot::load_or_create(home, &domain, SystemTime::now());
        let certificate = load().unwrap().certificate;
        let key = home.join(WORKLOAD_ROOT_KEY_FILE);
        std::fs::remove_file(&key).unwrap();
        std::os::unix::fs::symlink("unmounted/key", key).unwrap();
        assert!(load().is_err());
        assert_eq!(
            read(&home.join(WORKLOAD_ROOT_CERTIFICATE_FILE)).unwrap(),
            certificate
        );
    }
}
