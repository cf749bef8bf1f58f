//! The contents of a segment file, versions 1 and 2, for the node that writes it and for every
//! reader.
//!
//! ```text
//! segment  = frame*                       header first, close last
//! frame    = kind (1) length (3) check (4) payload (length) hash (32)
//! hash     = SHA-256(hash of the frame before ‖ kind ‖ length ‖ check ‖ payload)
//! check    = SHA-256(hash of the frame before ‖ kind ‖ length), its first 4 bytes
//! ```
//!
//! The first frame of a segment follows 32 zero bytes, so that a segment can be read alone; its
//! payload holds the last hash of the previous segment. All numbers are big-endian.

mod close;
mod frame;
mod gap;
mod header;
mod mark;
mod names;
mod record;
mod refusals;
mod rollups;

use std::path::{Path, PathBuf};

use chancery_transparency::sha256;

pub(super) use close::{Close, Ending};
pub(super) use frame::{Chain, Hash, Kind, Piece, frame_bytes};
pub use gap::{Cause, Gap};
pub(super) use header::{IssuedWithin, SegmentEnd, SegmentHeader, Version};
pub(super) use mark::{MARK_BYTES, Mark};
pub(super) use names::{NameKind, NameTable, Names};
pub(super) use record::{RECORD_BYTES, Record, Scope};
pub(super) use refusals::RefusalRow;
pub(super) use rollups::{RollupHeader, RollupRow};

/// Why a payload is not valid for its kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    /// The named payload has the wrong length.
    #[error("{0} has the wrong length")]
    Length(&'static str),
    /// The named payload contains an invalid value.
    #[error("{0} has an unknown value")]
    Value(&'static str),
    /// The file does not begin with the magic bytes of a segment.
    #[error("the file is not an issuance log segment")]
    Magic,
    /// The file has this unsupported format version.
    #[error(
        "the file has format version {0}, and this build reads versions 1 and 2: use a newer \
         chancery"
    )]
    Version(u32),
}

/// SHA-256 of a `scope` claim.
pub(super) fn scopes_hash(scopes: &str) -> Hash {
    sha256(&[scopes.as_bytes()])
}

const SUFFIX: &str = ".seg";
const SEALED: &str = ".zst";
const DIGITS: usize = 20;

/// The path of a segment's file.
pub(super) fn segment_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:0DIGITS$}{SUFFIX}"))
}

/// The path of a closed segment's file, once it is compressed.
pub(super) fn compressed_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:0DIGITS$}{SUFFIX}{SEALED}"))
}

/// The number in the name of a segment's file, compressed or not; `None` for any other file.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let name = name.strip_suffix(SEALED).unwrap_or(name);
    let digits = name.strip_suffix(SUFFIX)?;
    let plain = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten()
}
