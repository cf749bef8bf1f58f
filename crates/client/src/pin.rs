//! Pins a profile to the cluster that it was created for.
//!
//! A restored cluster has the same root certificate and operators as the original, so TLS cannot
//! tell the two apart. The cluster ID can.

use std::{fmt, path::Path, str::FromStr};

use chancery_credential::ConsistencyToken;
use chancery_files::{MAX_KEY_FILE, read};
use chancery_wire::reasons;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::profile::InvalidProfile;

/// The file of a profile's [`ClusterPin`]. It is separate from `client.toml`, whose readers
/// reject unknown settings.
pub const PIN_FILE: &str = "pin.toml";

/// The reason code that a pinned client returns for a node of another cluster.
pub const OTHER_CLUSTER: &str = reasons::OTHER_CLUSTER;

/// Identifies one cluster. A restore or a recovery creates a cluster with a greater ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ClusterId(pub chancery_credential::ClusterId);

/// The error for a string that is not a cluster ID.
#[derive(Debug, Error)]
#[error("a cluster ID is a number, a dash and 16 hex digits")]
pub struct InvalidClusterId;

impl ClusterId {
    /// The cluster that issued a consistency token; `None` if the token is malformed.
    #[must_use]
    pub fn of_consistency_token(token: &str) -> Option<Self> {
        let token: ConsistencyToken = token.parse().ok()?;
        Some(Self(token.lineage))
    }

    /// Whether the cluster was created by a restore or a recovery.
    #[must_use]
    pub const fn is_restored(self) -> bool {
        self.0.generation > 1
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<Self, InvalidClusterId> {
        let parts = text.split_once('-');
        let (generation, random) =
            (parts.filter(|(_, random)| random.len() == 16)).ok_or(InvalidClusterId)?;
        Ok(Self(chancery_credential::ClusterId {
            generation: generation.parse().map_err(|_| InvalidClusterId)?,
            random: u64::from_str_radix(random, 16).map_err(|_| InvalidClusterId)?,
        }))
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ClusterId {
    type Error = InvalidClusterId;

    fn try_from(text: String) -> Result<Self, InvalidClusterId> {
        text.parse()
    }
}

/// The contents of a profile's `pin.toml`, which pins the profile to one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterPin {
    /// The only cluster that calls through the profile may reach.
    pub cluster_id: ClusterId,
    /// Addresses of nodes of the clusters that this one replaced. Those nodes must not run again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub previous_endpoints: Vec<String>,
}

impl ClusterPin {
    /// A pin without previous endpoints.
    #[must_use]
    pub const fn new(cluster_id: ClusterId) -> Self {
        Self {
            cluster_id,
            previous_endpoints: Vec::new(),
        }
    }

    /// Reads the pin of the profile in a directory; `None` if it has none.
    ///
    /// # Errors
    /// [`InvalidProfile::File`] and [`InvalidProfile::Malformed`].
    pub fn read(directory: &Path) -> Result<Option<Self>, InvalidProfile> {
        let path = directory.join(PIN_FILE);
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(None);
        }
        let pin = toml::from_str(&read(&path, MAX_KEY_FILE)?);
        pin.map(Some)
            .map_err(|why| InvalidProfile::Malformed { path, why })
    }
}
