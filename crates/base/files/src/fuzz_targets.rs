//! Fuzz targets for the parsers of files (`chancery-fuzzing` defines what a target is).

use crate::{PrivateKey, certificates, decode, pem_lines};

/// Fuzzes text decoding: the output is normalized, and decoding it again changes nothing.
pub fn file_text(input: &[u8]) -> bool {
    let Ok(text) = decode(input) else {
        return false;
    };
    assert!(!text.contains('\r') && !text.starts_with('\u{feff}'));
    assert_eq!(*decode(text.as_bytes()).unwrap(), *text);
    true
}

/// Fuzzes the PEM private key parser. Returns whether the input was accepted.
pub fn private_key_pem(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(key) = PrivateKey::from_pem(text) else {
        return false;
    };
    assert_eq!(key.pkcs8_der().first(), Some(&0x30));
    assert!(PrivateKey::from_pem(&pem_lines(text)).is_ok());
    true
}

/// Fuzzes the PEM certificate parser. Returns whether the input was accepted.
pub fn certificates_pem(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(all) = certificates(text) else {
        return false;
    };
    assert!(!all.is_empty());
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { file_text, private_key_pem, certificates_pem }
}
