//! A file of hourly rollups: frames as in a segment, compressed as a whole.
//!
//! ```text
//! sums = header names* rows*
//! ```

use bytes::{Buf, BufMut, TryGetError};
use chancery_credential::NodeNumber;

use super::{DecodeError, Hash, NameKind, Names};

const MAGIC: [u8; 8] = *b"CHANCSUM";
const VERSION: u32 = 1;

/// The header of a file of hourly rollups, stored in its first frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RollupHeader {
    /// The file's number. Numbers are consecutive from 1.
    pub(crate) file: u64,
    pub(crate) node: NodeNumber,
    /// The first segment that this file rolls up. `through` is the last.
    pub(crate) from: u64,
    pub(crate) through: u64,
    /// The hash of the last frame of the file before; zeros if there is none.
    pub(crate) previous: Hash,
    /// The node's cumulative uptime at the end of these segments, in milliseconds.
    pub(crate) uptime_ms: u64,
}

impl RollupHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(84);
        out.put_slice(&MAGIC);
        out.put_u32(VERSION);
        out.put_u64(self.file);
        out.put_u64(self.node.0);
        out.put_u64(self.from);
        out.put_u64(self.through);
        out.put_slice(&self.previous);
        out.put_u64(self.uptime_ms);
        out
    }

    /// Decodes a rollup file's header, and checks its magic bytes and format version.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode(mut payload: &[u8]) -> Result<Self, DecodeError> {
        let input = &mut payload;
        let mut magic = [0; 8];
        if input.try_copy_to_slice(&mut magic).is_err() || magic != MAGIC {
            return Err(DecodeError::Magic);
        }
        let length = |_: TryGetError| DecodeError::Length("a rollup file's header");
        match input.try_get_u32().map_err(length)? {
            VERSION => {}
            other => return Err(DecodeError::Version(other)),
        }
        let header = Self::read(input).map_err(length)?;
        match input.is_empty() {
            true => Ok(header),
            false => Err(DecodeError::Length("a rollup file's header")),
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, TryGetError> {
        let mut previous = [0; 32];
        Ok(Self {
            file: input.try_get_u64()?,
            node: NodeNumber(input.try_get_u64()?),
            from: input.try_get_u64()?,
            through: input.try_get_u64()?,
            previous: {
                input.try_copy_to_slice(&mut previous)?;
                previous
            },
            uptime_ms: input.try_get_u64()?,
        })
    }
}

/// The count of one agent's requests in one hour, for one audience and grant. Strings are indexes
/// into the file's name table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RollupRow {
    /// Hours since the Unix epoch.
    pub(crate) hour: u32,
    pub(crate) agent: u32,
    /// The index of the list of owners; 0 if there are none.
    pub(crate) owners: u32,
    /// The audience's index in the name table; 0 if the row covers several audiences.
    pub(crate) audience: u32,
    /// The name index of the grant; 0 if none was needed, or it is unknown.
    pub(crate) grant: u32,
    /// The refusal reason's index in the name table; 0 if the requests succeeded.
    pub(crate) refusal: u32,
    pub(crate) requests: u64,
}

impl RollupRow {
    pub(crate) const BYTES: usize = 32;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [
            self.hour,
            self.agent,
            self.owners,
            self.audience,
            self.grant,
            self.refusal,
        ] {
            out.put_u32(number);
        }
        out.put_u64(self.requests);
    }

    /// Reads a row; `None` when there are fewer than [`Self::BYTES`].
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).ok()
    }

    fn read(input: &mut &[u8]) -> Result<Self, TryGetError> {
        Ok(Self {
            hour: input.try_get_u32()?,
            agent: input.try_get_u32()?,
            owners: input.try_get_u32()?,
            audience: input.try_get_u32()?,
            grant: input.try_get_u32()?,
            refusal: input.try_get_u32()?,
            requests: input.try_get_u64()?,
        })
    }

    /// Whether every number refers to a name of the right kind.
    pub(crate) fn is_named(&self, names: &Names) -> bool {
        let is = |kind, number| number == 0 || names.is_kind(kind, number);
        names.is_kind(NameKind::Agent, self.agent)
            && names.is_list_of(NameKind::Owner, self.owners)
            && is(NameKind::Audience, self.audience)
            && is(NameKind::Grant, self.grant)
            && is(NameKind::Refusal, self.refusal)
    }
}
