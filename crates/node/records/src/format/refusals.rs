//! Aggregated counts of refused token requests.

use bytes::{Buf, BufMut, TryGetError};

use super::{NameKind, Names};

/// The count of one agent's requests that were refused for the same reason. Strings are indexes
/// into the segment's name table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RefusalRow {
    /// When the first refused request arrived, in Unix seconds. `to` is the time of the last.
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) agent: u32,
    /// The audience's index in the name table; 0 if the row covers several audiences, or none.
    pub(crate) audience: u32,
    pub(crate) refusal: u32,
    /// The network's index in the name table; 0 if the row covers several, or it is unknown.
    pub(crate) network: u32,
    pub(crate) requests: u32,
}

impl RefusalRow {
    pub(crate) const BYTES: usize = 36;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.from);
        out.put_u64(self.to);
        for number in [
            self.agent,
            self.audience,
            self.refusal,
            self.network,
            self.requests,
        ] {
            out.put_u32(number);
        }
    }

    /// Reads a row; `None` when there are fewer than [`Self::BYTES`].
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).ok()
    }

    fn read(input: &mut &[u8]) -> Result<Self, TryGetError> {
        Ok(Self {
            from: input.try_get_u64()?,
            to: input.try_get_u64()?,
            agent: input.try_get_u32()?,
            audience: input.try_get_u32()?,
            refusal: input.try_get_u32()?,
            network: input.try_get_u32()?,
            requests: input.try_get_u32()?,
        })
    }

    /// Whether every number refers to a name of the right kind.
    pub(crate) fn is_named(&self, names: &Names) -> bool {
        names.is_kind(NameKind::Agent, self.agent)
            && names.is_kind(NameKind::Refusal, self.refusal)
            && (self.audience == 0 || names.is_kind(NameKind::Audience, self.audience))
            && (self.network == 0 || names.is_kind(NameKind::Network, self.network))
    }
}
