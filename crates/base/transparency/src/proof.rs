//! Proofs in a file: <https://c2sp.org/tlog-proof>.

use std::fmt;
use std::str::FromStr;

use crate::Malformed;
use crate::encoded::{bytes_of, encode, hash_of, number_of};
use crate::note::Note;
use crate::tree::Hash;

const FIRST_LINE: &str = "c2sp.org/tlog-proof@v1";

/// An unverified proof that a log includes a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlogProof {
    /// Application data from which the leaf is derived: here, the JSON of a `MintProof`.
    pub extra: Vec<u8>,
    /// The index of the leaf.
    pub index: u64,
    /// The hashes from the leaf to the root.
    pub path: Vec<Hash>,
    /// The signed checkpoint.
    pub checkpoint: Note,
}

impl fmt::Display for TlogProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FIRST_LINE}")?;
        if !self.extra.is_empty() {
            writeln!(f, "extra {}", encode(&self.extra))?;
        }
        writeln!(f, "index {}", self.index)?;
        for hash in &self.path {
            writeln!(f, "{}", encode(hash))?;
        }
        write!(f, "\n{}", self.checkpoint)
    }
}

impl FromStr for TlogProof {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = |why: &str| Malformed::new("invalid proof", why);
        let Some(rest) = text.strip_prefix(FIRST_LINE) else {
            return Err(malformed(
                "the proof's first line is not `c2sp.org/tlog-proof@v1`",
            ));
        };
        let (lines, checkpoint) = rest
            .split_once("\n\n")
            .ok_or_else(|| malformed("the proof has no checkpoint"))?;
        let mut lines = lines.strip_prefix('\n').unwrap_or_default().split('\n');
        let mut line = lines.next().unwrap_or_default();
        let mut extra = Vec::new();
        if let Some(text) = line.strip_prefix("extra ") {
            let bytes = bytes_of(text).filter(|bytes| !bytes.is_empty());
            extra = bytes.ok_or_else(|| malformed("the proof's extra data is not valid base64"))?;
            line = lines.next().unwrap_or_default();
        }
        let index = line.strip_prefix("index ").and_then(number_of);
        let path: Option<_> = lines.map(hash_of).collect();
        Ok(Self {
            extra,
            index: index.ok_or_else(|| malformed("the proof has no index"))?,
            path: path
                .ok_or_else(|| malformed("a line of the proof's inclusion path is not a hash"))?,
            checkpoint: checkpoint.parse()?,
        })
    }
}
