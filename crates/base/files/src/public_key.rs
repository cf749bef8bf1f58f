//! Public keys as PEM (RFC 7468 §13), their format in files.

use crate::pem_lines;

const TAG: &str = "PUBLIC KEY";

/// A `SubjectPublicKeyInfo` of any algorithm, in PEM.
#[must_use]
pub fn spki_pem(spki: &[u8]) -> String {
    pem::encode_config(
        &pem::Pem::new(TAG, spki),
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

/// The DER of the key that a `PUBLIC KEY` or a `CERTIFICATE` in PEM holds.
///
/// # Errors
/// The error names what was found instead.
pub fn spki_from_pem(text: &str) -> Result<Vec<u8>, String> {
    let block =
        pem::parse(&*pem_lines(text)).map_err(|error| format!("the text is not PEM: {error}"))?;
    match block.tag() {
        TAG => {
            let (rest, _) =
                <x509_parser::x509::SubjectPublicKeyInfo<'_> as x509_parser::prelude::FromDer<
                    '_,
                    x509_parser::error::X509Error,
                >>::from_der(block.contents())
                .map_err(|error| format!("the PEM block is not a public key: {error}"))?;
            if rest.is_empty() {
                Ok(block.into_contents())
            } else {
                Err("there is more data after the public key".to_owned())
            }
        }
        "CERTIFICATE" => x509_parser::parse_x509_certificate(block.contents())
            .map(|(_, certificate)| certificate.public_key().raw.to_vec())
            .map_err(|error| format!("the PEM block is not a certificate: {error}")),
        tag if tag.contains("PRIVATE KEY") => Err(
            "the file contains a private key: use the public key instead, and treat the private \
             key as compromised if its owner shared this file"
                .to_owned(),
        ),
        tag => Err(format!("the PEM block holds a {tag}, not a {TAG}")),
    }
}
