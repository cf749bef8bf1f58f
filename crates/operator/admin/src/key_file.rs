//! Reads public keys from PEM files, and names the file with a new node's public keys.

use std::path::Path;

use chancery_connection::PublicSealingKey;
use chancery_files::{managed::read, spki_from_pem};

use crate::Failure;

/// The `SubjectPublicKeyInfo`, DER, in the file of a public key or a certificate.
pub fn public_key(file: &Path) -> Result<Vec<u8>, Failure> {
    let text = read(file)?;
    if text.parse::<PublicSealingKey>().is_ok() {
        return Err(Failure::local(format_args!(
            "`{}` is a sealing key, which is for --sealing-key; a gateway's public key is \
             `identity.pub` in its directory",
            file.display()
        )));
    }
    spki_from_pem(&text).map_err(|why| {
        Failure::local(format_args!(
            "`{}` does not contain a public key: {why}",
            file.display()
        ))
        .next(
            "`chancery agent key DIR` generates a key pair, and writes the public key to \
             DIR/identity.pub",
        )
    })
}

/// The name of the join request file in a node's directory.
pub const REQUEST_FILE: &str = "request.json";
