//! A profile is the directory with a client's configuration and key. `chancery init`,
//! `chancery agent key` and `chancery dev` create profiles.
//!
//! ```text
//! client.toml    endpoints, root, identity
//! pin.toml       the cluster ID, in an operator's profile
//! members.toml   the nodes that clients have learned, if they differ from the endpoints
//! root.pem       the cluster's root certificate
//! identity.key   the private key, 0600
//! identity.pem   the certificate that presents it; tokens are bound to it
//! ```

use std::path::{Path, PathBuf};

use chancery_files::{FileError, MAX_KEY_FILE, read};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    client::{Client, Config},
    endpoints::InvalidEndpoint,
    identity::{Identity, InvalidIdentity},
    pin::ClusterPin,
    retry::RetryPolicy,
};

/// The name of a profile's main file, which names the other files.
pub const CLIENT_FILE: &str = "client.toml";

/// An error in loading a profile directory.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidProfile {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// `client.toml` or `pin.toml` has a missing, unknown or invalid setting.
    #[error("`{}` is not a client profile: {why}", .path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The TOML error.
        why: toml::de::Error,
    },
    /// The private key or its certificate cannot be used.
    #[error("`{}`: {why}", .path.display())]
    Identity {
        /// The key's file.
        path: PathBuf,
        /// What is wrong with the key or its certificate.
        why: InvalidIdentity,
    },
    /// An endpoint or the root cannot be used.
    #[error("`{}`: {why}", .path.display())]
    Endpoint {
        /// The path of `client.toml`.
        path: PathBuf,
        /// What is wrong with the endpoint or the root certificate.
        why: InvalidEndpoint,
    },
}

/// The contents of a profile's `client.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// The nodes to call first, `host:port`. Clients learn the other members from them.
    pub endpoints: Vec<String>,
    /// The root certificate, PEM; relative to this file.
    pub root: PathBuf,
    /// The path of the private key (PEM), relative to this file. Its certificate is in the same
    /// directory ([`Identity::from_file`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
}

impl Profile {
    /// Reads the profile in a directory. Paths are returned as written in the file.
    ///
    /// # Errors
    /// [`InvalidProfile::File`] and [`InvalidProfile::Malformed`].
    pub fn read(directory: &Path) -> Result<Self, InvalidProfile> {
        let path = directory.join(CLIENT_FILE);
        let text = read(&path, MAX_KEY_FILE)?;
        Self::parse(&text).map_err(|why| InvalidProfile::Malformed { path, why })
    }

    /// Reads the profile of a directory, and makes its paths relative to the current directory
    /// instead of to the file.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn load(directory: &Path) -> Result<Self, InvalidProfile> {
        let profile = Self::read(directory)?;
        Ok(Self {
            root: directory.join(profile.root),
            identity: profile.identity.map(|path| directory.join(path)),
            endpoints: profile.endpoints,
        })
    }

    /// Parses the contents of `client.toml`.
    ///
    /// # Errors
    /// If a setting is missing, unknown or of the wrong type.
    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }

    /// Serializes the profile as TOML.
    ///
    /// # Errors
    /// When a path is not UTF-8.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }
}

impl Client {
    /// Creates a client from a profile directory, which provides the endpoints, the root
    /// certificate and the key. If the profile has a cluster ID, the client is
    /// [pinned](Self::pinned_to) to it.
    ///
    /// The client [tracks the cluster's members](Self::following_membership), and saves their list
    /// in the directory. It also [reloads the root certificate](Self::following_root) when that
    /// file changes.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = chancery_client::Client::from_profile("billing")?;
    /// let token = client.mint_for("https://ledger.example/v1", &["ledger:read"]).await?.token;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`InvalidProfile`], which names the file.
    pub fn from_profile(directory: impl AsRef<Path>) -> Result<Self, InvalidProfile> {
        Self::from_profile_of_run(directory, None)
    }

    /// Like [`Self::from_profile`], but sends the secret of an exclusive run
    /// ([`Identity::of_run`]).
    ///
    /// # Errors
    /// As [`Self::from_profile`].
    pub fn from_profile_of_run(
        directory: impl AsRef<Path>,
        run: Option<&str>,
    ) -> Result<Self, InvalidProfile> {
        let directory = directory.as_ref();
        let profile = Profile::load(directory)?;
        let identity = profile.identity.map(|path| {
            Identity::from_file(&path).map_err(|why| InvalidProfile::Identity { path, why })
        });
        let identity = identity.transpose()?;
        let config = Config {
            endpoints: profile.endpoints,
            root: read(&profile.root, MAX_KEY_FILE)?,
            identity: match run {
                Some(secret) => identity.map(|identity| identity.of_run(secret)),
                None => identity,
            },
            retry: RetryPolicy::default(),
        };
        let client = Self::new(config).map_err(|why| InvalidProfile::Endpoint {
            path: directory.join(CLIENT_FILE),
            why,
        })?;
        let client = (client.following_root(&profile.root)).following_membership(Some(directory));
        Ok(match ClusterPin::read(directory)? {
            Some(pin) => client.pinned_to(pin.cluster_id),
            None => client,
        })
    }
}
