//! Root CA rotation that does not interrupt clients.
//!
//! The previous root certifies the key of the new one, and both have the same name (RFC 5280 calls
//! such a certificate self-issued). Nodes present it together with their own certificate:
//!
//! ```text
//!  trusts the new root:       node ◄── new root
//!  trusts the previous root:  node ◄── new root's key ◄── previous root
//! ```
//!
//! Go counts that intermediate certificate against the previous root's path length limit, so Go
//! clients need the new root before the nodes switch to it.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_files::{
    durable::{remove_if_present, rename},
    managed::{read, replace_private, replace_public, write_new_private},
    spki_from_pem,
};
use chancery_keystore::{CertificateKey, KeyStorage, StoredKey};
use rcgen::{BasicConstraints, IsCa, KeyUsagePurpose, PublicKeyData, SubjectPublicKeyInfo};
use x509_parser::parse_x509_certificate;
use zeroize::Zeroizing;

use super::{
    admitted::JoinBundle,
    error::AdmissionError,
    installed::exists,
    renewal::is_signed_by,
    root::{
        BACKDATED, NewRoot, ROOT_CERTIFICATE_FILE, ROOT_KEY_FILE, Root, crypto, der_of, params_for,
    },
};

/// The file that stages the new root's certificate during a rotation, until its key is installed.
const NEXT_FILE: &str = "root-next.pem";
/// The file with the new root's cross-certificate, followed by the previous root's certificate.
const PREVIOUS_ROOT_FILE: &str = "root-former.pem";
/// The file with the previous root's private key. That key signs renewed certificates until the
/// nodes have switched to the new root.
pub(super) const PREVIOUS_ROOT_KEY_FILE: &str = "root-former.key";

/// The previous root CA, during a rotation.
pub(super) struct PreviousRoot {
    pub(super) certificate: String,
    /// The cross-certificate that the previous root issued for the new root's key.
    link: String,
    key_file: PathBuf,
}

impl PreviousRoot {
    /// Loads the previous root, if it has cross-certified `key`.
    pub(super) fn load(
        directory: &Path,
        key: &CertificateKey,
    ) -> Result<Option<Self>, AdmissionError> {
        let path = directory.join(PREVIOUS_ROOT_FILE);
        if !exists(&path)? {
            return Ok(None);
        }
        let malformed = || {
            AdmissionError::malformed(
                &path.display().to_string(),
                "pair of certificates",
                "the file must contain two certificates",
            )
        };
        let text = read(&path)?;
        let certificates = pem::parse_many(text.as_bytes()).map_err(|_| malformed())?;
        let [link, certificate] = &certificates[..] else {
            return Err(malformed());
        };
        let certificate = pem::encode(certificate);
        let (_, parsed) = parse_x509_certificate(link.contents()).map_err(|_| malformed())?;
        let is_signed = is_signed_by(&parsed, &certificate)?;
        let link = pem::encode(link);
        // An interrupted `Root::replace` can leave a cross-certificate for a key that was never
        // installed.
        let is_linked =
            spki_from_pem(&link).is_ok_and(|spki| spki == key.subject_public_key_info());
        Ok((is_linked && is_signed).then(|| Self {
            certificate,
            link,
            key_file: directory.join(PREVIOUS_ROOT_KEY_FILE),
        }))
    }

    /// Opens the previous root's key, which may need a passphrase or a hardware token.
    pub(super) fn open(&self) -> Result<Root, AdmissionError> {
        if !exists(&self.key_file)? {
            return Err(AdmissionError::NotSwitched);
        }
        let key = StoredKey::open(&self.key_file)?.for_certificates()?;
        if spki_from_pem(&self.certificate).map_err(crypto)? != key.subject_public_key_info() {
            return Err(AdmissionError::NotSwitched);
        }
        Ok(Root {
            key,
            certificate: self.certificate.clone(),
            previous: None,
        })
    }
}

/// Returns the root certificate's path, after completing an interrupted rotation to `key`.
pub(super) fn certificate_file(
    directory: &Path,
    key: &CertificateKey,
) -> Result<PathBuf, AdmissionError> {
    let next = directory.join(NEXT_FILE);
    let present = directory.join(ROOT_CERTIFICATE_FILE);
    let is_next = exists(&next)?
        && spki_from_pem(&read(&next)?).is_ok_and(|spki| spki == key.subject_public_key_info());
    if is_next {
        rename(&next, &present).map_err(|error| AdmissionError::write(&present, &error))?;
    }
    Ok(present)
}

/// Copies the root's key file to `PREVIOUS_ROOT_KEY_FILE`. The copy keeps the file's owner, because
/// the renewal timer may run as that user.
fn keep_previous_key(directory: &Path) -> Result<(), AdmissionError> {
    let [key, copy] = [ROOT_KEY_FILE, PREVIOUS_ROOT_KEY_FILE].map(|name| directory.join(name));
    let failed = |error| AdmissionError::write(&copy, &error);
    remove_if_present(&copy).map_err(failed)?;
    write_new_private(&copy, Zeroizing::new(read(&key)?).as_bytes())?;
    let owner = fs::metadata(&key).map_err(failed)?.uid();
    if fs::metadata(&copy).map_err(failed)?.uid() != owner {
        chown(&copy, Some(owner), None).map_err(failed)?;
    }
    Ok(())
}

impl Root {
    /// Replaces the root CA in `directory`, storing the new key as `key_storage` specifies. Clients
    /// that trust only the previous root keep working until [`Self::retire_previous`].
    ///
    /// # Errors
    /// The previous root of this one has not been retired, or as [`NewRoot::generate`].
    pub fn replace(
        directory: &Path,
        key_storage: &KeyStorage,
        now: SystemTime,
    ) -> Result<Self, AdmissionError> {
        let present = Self::load(directory)?;
        if present.previous.is_some() {
            return Err(AdmissionError::NotRetired(directory.display().to_string()));
        }
        let der = der_of(&present.certificate)?;
        let (_, certificate) = parse_x509_certificate(&der).map_err(crypto)?;
        let name = certificate.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok()).unwrap_or_default();
        let new = NewRoot::named(name, key_storage, now)?;

        let mut params = params_for(name)?;
        params.not_before = (now - BACKDATED).into();
        params.not_after = certificate.validity().not_after.to_datetime();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;
        let key = new.root.key.subject_public_key_info();
        let key = SubjectPublicKeyInfo::from_der(&key).map_err(crypto)?;
        let issuer = present.issuer().map_err(crypto)?;
        let link = params.signed_by(&key, &issuer).map_err(crypto)?.pem();

        // Write the key last, so that the current root stays usable if this is interrupted.
        let previous = format!("{link}{}", present.certificate);
        keep_previous_key(directory)?;
        replace_public(&directory.join(NEXT_FILE), new.root.certificate.as_bytes())?;
        replace_public(&directory.join(PREVIOUS_ROOT_FILE), previous.as_bytes())?;
        replace_private(&directory.join(ROOT_KEY_FILE), new.key_file.as_bytes())?;
        Self::load(directory)
    }

    /// Deletes the previous root's key and certificate, if there are any.
    ///
    /// # Errors
    /// [`AdmissionError::File`].
    pub fn retire_previous(directory: &Path) -> Result<(), AdmissionError> {
        for path in [PREVIOUS_ROOT_KEY_FILE, PREVIOUS_ROOT_FILE].map(|name| directory.join(name)) {
            remove_if_present(&path).map_err(|error| AdmissionError::write(&path, &error))?;
        }
        Ok(())
    }

    /// Whether a root replacement is in progress: this root has replaced another, which is not
    /// retired yet.
    #[must_use]
    pub const fn has_previous(&self) -> bool {
        self.previous.is_some()
    }

    /// The certificates that clients should trust now: this root's, and the previous one's.
    #[must_use]
    pub fn trusted_pem(&self) -> String {
        let previous = self.previous.as_ref();
        let previous = previous.map_or("", |previous| &previous.certificate);
        format!("{}{previous}", self.certificate)
    }

    /// During a rotation, appends two certificates to a node's: the cross-certificate for clients
    /// of the previous root, and the new root's, from which the node learns it.
    pub(super) fn with_rotation_chain(&self, certificate: String) -> String {
        match &self.previous {
            Some(previous) => format!("{certificate}{}{}", previous.link, self.certificate),
            None => certificate,
        }
    }
}

impl JoinBundle {
    /// Returns the join bundle with `chain` as its server certificate chain. If the chain includes
    /// a new root that a trusted root has cross-certified, the bundle trusts the new root too.
    ///
    /// # Errors
    /// [`AdmissionError::Untrusted`].
    pub fn with_chain(self, chain: String, now: SystemTime) -> Result<Self, AdmissionError> {
        let mut renewed = Self {
            server_certificate_chain: chain,
            ..self
        };
        renewed.check_chain(now)?;
        let chain = pem::parse_many(renewed.server_certificate_chain.as_bytes());
        let chain = chain.map_err(crypto)?;
        if let [node, _, root] = &chain[..] {
            let (_, node) = parse_x509_certificate(node.contents()).map_err(crypto)?;
            let (_, issuer) = parse_x509_certificate(root.contents()).map_err(crypto)?;
            let is_root = issuer.verify_signature(None).is_ok()
                && node.verify_signature(Some(issuer.public_key())).is_ok();
            let root = pem::encode(root);
            if is_root && !renewed.root_certificate.contains(&root) {
                renewed.root_certificate = root + &renewed.root_certificate;
            }
        }
        Ok(renewed)
    }
}
