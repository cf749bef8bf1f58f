//! Loads and stores private keys. A key file holds the key itself, the key encrypted with a
//! passphrase (PKCS #8), or the `pkcs11:` URI of a key that never leaves its token, such as a
//! hardware security module. In each case, opening the file yields a key that can sign.
//!
//! ```text
//!   file ──► StoredKey::open ──► rcgen::SigningKey      certificates, revocation lists
//!                           └──► StoredKey::for_tls     handshakes
//! ```

mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used)]
pub mod fuzz_targets;
mod key_storage;
mod passphrase;
mod stored;
mod token;
mod uri;

pub use error::KeyError;
pub use key_storage::{KeyStorage, KeyWithFile};
pub use passphrase::{PASSPHRASE_FILE, Passphrase, disable_prompts};
pub use stored::{CertificateKey, StoredKey};
pub use token::TokenKey;
pub use uri::TokenUri;
