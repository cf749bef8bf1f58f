//! Options that select how new private keys are stored.

use chancery_admin::Failure;
use chancery_keystore::{KeyStorage, Passphrase};
use chancery_provision::ChooseStorage;
use clap::Args;

/// A passphrase, a token, or neither.
#[derive(Debug, Clone, Default, Args)]
pub struct KeyStorageArgs {
    /// Encrypt the private keys with a passphrase, which you are prompted for
    #[arg(long, conflicts_with = "key_token")]
    key_passphrase: bool,
    /// Store the private keys in a PKCS #11 token, such as an HSM: `pkcs11:token=LABEL`. To specify
    /// the PKCS #11 library and a PIN file, append `?module-path=FILE&pin-source=file:FILE`
    #[arg(long, value_name = "URI")]
    key_token: Option<String>,
    /// Use keys that another tool has already created in the PKCS #11 token, instead of generating
    /// or importing them. They must have the labels that Chancery would give them
    #[arg(long, requires = "key_token")]
    key_exists: bool,
}

impl KeyStorageArgs {
    /// Whether neither `--key-passphrase` nor `--key-token` is given.
    pub const fn is_default(&self) -> bool {
        !self.key_passphrase && self.key_token.is_none()
    }

    pub fn chooser(&self) -> ChooseStorage {
        let args = self.clone();
        Box::new(move || args.storage())
    }

    /// The selected key storage. With `--key-passphrase`, prompts for a new passphrase.
    pub fn storage(&self) -> Result<KeyStorage, Failure> {
        Ok(match &self.key_token {
            Some(uri) if self.key_exists => KeyStorage::ExistingInToken(uri.parse()?),
            Some(uri) => KeyStorage::Token(uri.parse()?),
            None if self.key_passphrase => KeyStorage::Encrypted(Passphrase::choose()?),
            None => KeyStorage::Plain,
        })
    }
}
