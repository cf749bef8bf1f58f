//! The closing frame of a segment; one that was cut short has none.

use bytes::{Buf, BufMut};

use super::DecodeError;

/// Why a segment ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Another segment follows.
    Rotated = 1,
    /// The node stopped, and everything was written.
    Stopped = 2,
}

/// The payload of the closing frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Close {
    pub(crate) ending: Ending,
    /// When the segment was closed, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The number of records in the closed segment.
    pub(crate) records: u64,
}

impl Close {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(17);
        out.put_u8(self.ending as u8);
        out.put_u64(self.at_ms);
        out.put_u64(self.records);
        out
    }

    /// Decodes the payload of a closing frame.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode(mut payload: &[u8]) -> Result<Self, DecodeError> {
        let length = || DecodeError::Length("a close");
        if payload.len() != 17 {
            return Err(length());
        }
        let ending = match payload.try_get_u8().map_err(|_| length())? {
            1 => Ending::Rotated,
            2 => Ending::Stopped,
            _ => return Err(DecodeError::Value("a close")),
        };
        Ok(Self {
            ending,
            at_ms: payload.try_get_u64().map_err(|_| length())?,
            records: payload.try_get_u64().map_err(|_| length())?,
        })
    }
}
