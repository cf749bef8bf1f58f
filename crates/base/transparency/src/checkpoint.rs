//! Checkpoints: <https://c2sp.org/tlog-checkpoint>.

use std::fmt;
use std::str::FromStr;

use chancery_credential::ClusterId;

use crate::Malformed;
use crate::encoded::{encode, hash_of, number_of};
use crate::tree::{MAX_SIZE, TreeHead};

/// The name of a cluster's transparency log. It changes on a restore, because the backup may lack
/// some entries.
#[must_use]
pub fn origin(trust_domain: &str, cluster_id: ClusterId) -> String {
    format!("{trust_domain}/chancery/{cluster_id}")
}

/// The size and the root of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The name of the log.
    pub origin: String,
    /// The size and root hash of the log's Merkle tree.
    pub tree: TreeHead,
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TreeHead { size, root } = &self.tree;
        writeln!(f, "{}\n{size}\n{}", self.origin, encode(root))
    }
}

impl FromStr for Checkpoint {
    type Err = Malformed;

    /// Parses the text of a signed note. Extension lines after the third are ignored.
    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = |why: &str| Malformed::new("invalid checkpoint", why);
        let mut lines = text.strip_suffix('\n').unwrap_or_default().split('\n');
        let (Some(origin), Some(size), Some(root)) = (lines.next(), lines.next(), lines.next())
        else {
            return Err(malformed("the checkpoint has fewer than three lines"));
        };
        if origin.is_empty() || lines.any(str::is_empty) {
            return Err(malformed("the checkpoint has an empty line"));
        }
        let size = number_of(size).filter(|size| *size <= MAX_SIZE);
        Ok(Self {
            origin: origin.to_owned(),
            tree: TreeHead {
                size: size
                    .ok_or_else(|| malformed("the checkpoint's second line is not a tree size"))?,
                root: hash_of(root)
                    .ok_or_else(|| malformed("the checkpoint's third line is not a hash"))?,
            },
        })
    }
}
