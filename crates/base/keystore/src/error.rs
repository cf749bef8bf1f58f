//! The errors of stored keys. Each message says what to do.

use std::io;

use chancery_files::{FileError, InvalidKey};
use cryptoki::error::{Error as Pkcs11Error, RvError};
use thiserror::Error;

use crate::passphrase::PASSPHRASE_FILE;

/// Why a key cannot be read, made or used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key's file, or that of a passphrase, cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file holds no usable key.
    #[error("`{path}` has no usable private key: {why}")]
    Invalid {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: InvalidKey,
    },
    /// A passphrase or PIN is needed, but there is no file for it and no terminal to prompt on.
    #[error(
        "{what} needs a passphrase, but there is no terminal to prompt on ({source}): set \
         {PASSPHRASE_FILE} to a file that contains the passphrase, or pass it to the service as \
         the systemd credential `chancery-passphrase` (`LoadCredentialEncrypted=`)"
    )]
    NobodyToAsk {
        /// The key file or PKCS #11 token that needs the passphrase.
        what: String,
        /// The error of the terminal.
        source: io::Error,
    },
    /// The passphrase or PIN is empty, which is not allowed.
    #[error("the passphrase must not be empty")]
    Empty,
    /// The passphrase was typed differently the second time.
    #[error("the two passphrases differ: try again")]
    Differ,
    /// The text is not a valid PKCS #11 key URI.
    #[error("`{uri}` does not identify a key in a PKCS #11 token: {why}")]
    Uri {
        /// The URI, truncated before any PIN.
        uri: String,
        /// What is wrong with it.
        why: String,
    },
    /// The module, token or key that the URI names is missing or unusable.
    #[error("the key `{uri}` cannot be used: {why}")]
    Token {
        /// The URI.
        uri: String,
        /// Why the key cannot be used.
        why: String,
    },
    /// A key could not be made on this machine.
    #[error("a key could not be generated on this machine: {0}")]
    Crypto(String),
}

/// Explains a PKCS #11 error for the operator.
pub(crate) fn explain(error: &Pkcs11Error) -> String {
    let Pkcs11Error::Pkcs11(code, _) = error else {
        return error.to_string();
    };
    match code {
        RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange => {
            "the PIN is wrong; most PKCS #11 tokens lock after a few wrong attempts".to_owned()
        }
        RvError::PinLocked => {
            "the PKCS #11 token's PIN is locked: ask its security officer to set a new PIN"
                .to_owned()
        }
        RvError::PinExpired => {
            "the PKCS #11 token's PIN has expired: set a new PIN with the token's own tool"
                .to_owned()
        }
        RvError::TokenNotPresent | RvError::DeviceRemoved => {
            "the PKCS #11 token is not present: plug it in, or start its service".to_owned()
        }
        RvError::TokenWriteProtected => "the PKCS #11 token is write-protected".to_owned(),
        RvError::DeviceMemory => "the PKCS #11 token has no space for another key".to_owned(),
        RvError::MechanismInvalid | RvError::CurveNotSupported => {
            "the PKCS #11 token does not support ECDSA on P-256".to_owned()
        }
        _ => error.to_string(),
    }
}
