//! Certificates in PEM, and the usual paths of the certificate of a key.

use std::path::{Path, PathBuf};

use rustls_pki_types::{CertificateDer, pem::PemObject};
use thiserror::Error;

use crate::text::pem_lines;

/// Why a text holds no certificates.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidCertificate {
    /// The text holds no certificate.
    #[error(
        "the file contains no certificate: a PEM certificate begins with `-----BEGIN \
         CERTIFICATE-----`"
    )]
    Missing,
    /// A certificate is damaged: its position, counted from 1, and the parser's error.
    #[error("certificate {0} in the file is damaged ({1}): copy the file again")]
    Damaged(usize, String),
}

/// The certificates in a PEM text, one or more, in their order. Anything else in the text is
/// ignored.
///
/// # Errors
/// The text holds no certificate, or a damaged one.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, InvalidCertificate> {
    let lines = pem_lines(text);
    let all: Vec<_> = CertificateDer::pem_slice_iter(lines.as_bytes())
        .enumerate()
        .map(|(at, certificate)| {
            certificate.map_err(|why| {
                InvalidCertificate::Damaged(at.saturating_add(1), format!("{why:?}"))
            })
        })
        .collect::<Result<_, _>>()?;
    if all.is_empty() {
        return Err(InvalidCertificate::Missing);
    }
    Ok(all)
}

/// The paths at which the certificate of a private key is looked for, the likeliest first: the
/// key's own file; beside it under its name, as Chancery (`identity.pem`), cert-manager,
/// Kubernetes and step-ca (`tls.crt`) write it; and under the names that ACME clients give
/// it beside `privkey.pem`.
#[must_use]
pub fn certificate_paths(key: &Path) -> Vec<PathBuf> {
    let endings = ["pem", "crt", "cert", "cer"];
    let beside = endings.iter().map(|ending| key.with_extension(ending));
    let named = ["fullchain.pem", "cert.pem"];
    let named = named.iter().map(|name| key.with_file_name(name));
    let mut places = vec![key.to_owned()];
    places.extend(beside.chain(named).filter(|place| place != key));
    places
}
