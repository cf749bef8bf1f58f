//! Reads text, keys and certificates from the files of users, in the formats that common tools
//! write.
//!
//! The command line, the SDK and the nodes read every file that a user provides with this
//! crate. So it makes no difference how an editor, a shell or another authority's tool saved
//! the file (a byte order mark, UTF-16, CRLF, SEC 1).
//!
//! - [`read`], [`decode`]: text.
//! - [`read_secret`]: the text of a private key or a token, unless others may read it too.
//! - [`PrivateKey`]: any form of private key, as PKCS#8.
//! - [`certificates`]: the certificates in a PEM text.
//! - [`certificate_paths`]: the paths at which the certificate of a key is looked for.
//! - [`managed`]: writing and reading Chancery's own files.
//! - [`durable`]: atomic file replacement, for every crate that writes files.

#![forbid(unsafe_code)]

mod access;
mod certificate;
pub mod durable;
mod file;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
pub mod fuzz_targets;
mod identity_files;
pub mod managed;
mod private_key;
mod public_key;
mod text;

pub use certificate::{InvalidCertificate, certificate_paths, certificates};
pub use file::{FileError, MAX_KEY_FILE, read, read_secret, read_text_from};
pub use identity_files::IdentityFiles;
pub use private_key::{InvalidKey, PrivateKey, is_encrypted};
pub use public_key::{spki_from_pem, spki_pem};
pub use text::{NotText, decode, pem_lines};
