//! Gaps: what is known about missing records.

use bytes::{Buf, BufMut, TryGetError};
use chancery_credential::SigningKeyNumber;

use super::DecodeError;

/// Why records are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The process exited without closing its segment. Unsynced records may be missing too, because
    /// a simultaneous loss of the volume cannot always be detected.
    Crash,
    /// The node could not write its records fast enough, and the cluster's setting is `drop`.
    Dropped,
    /// The previous segment does not end like an interrupted one: it was damaged before the node
    /// started.
    Damage,
    /// The machine went down and lost what was not synced: about a second of records, any part of
    /// which may be missing.
    PowerLoss,
    /// The volume disappeared while the machine ran on (a network disk, a forced unmount), and lost
    /// what was not synced: whole blocks are empty.
    VolumeLoss,
    /// The log was empty at startup, although earlier processes of this node registered signing
    /// keys.
    Absent,
    /// The node was rolled back to a build that could not read the previous segment, and began the
    /// chain afresh. That segment is readable, but no hash links it to this one. The file has
    /// [`Self::Damage`]; readers tell the two apart.
    Rollback,
}

impl Cause {
    /// The causes that can be stored in a file (all but `Rollback`), in the order of their codes.
    const ALL: [Self; 6] = [
        Self::Crash,
        Self::Dropped,
        Self::Damage,
        Self::PowerLoss,
        Self::VolumeLoss,
        Self::Absent,
    ];

    /// `crash`, `dropped`, `damage`, `power loss`, `volume loss`, `absent` or `rollback`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Dropped => "dropped",
            Self::Damage => "damage",
            Self::PowerLoss => "power loss",
            Self::VolumeLoss => "volume loss",
            Self::Absent => "absent",
            Self::Rollback => "rollback",
        }
    }

    const fn number(self) -> u8 {
        match self {
            Self::Crash => 1,
            Self::Dropped => 2,
            Self::Damage | Self::Rollback => 3,
            Self::PowerLoss => 4,
            Self::VolumeLoss => 5,
            Self::Absent => 6,
        }
    }
}

/// Records that are missing from the chain, at the place where they would be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// Why the records are missing.
    pub cause: Cause,
    /// The number of missing records. Exact for `Dropped`. After a crash, power loss or volume loss
    /// it is an upper bound: queued records, unsynced records and, with the setting `drop`, drops
    /// that were not counted yet. 0 (unknown) for `Damage`, `Absent` and `Rollback`.
    pub records: u64,
    /// The missing records were enqueued at or after this, in milliseconds since the Unix epoch. If
    /// the clock was set back since, this is the last time in the file that is not later than the
    /// present clock; 0 when there is none.
    pub from_ms: u64,
    /// The missing records were enqueued before this time, whether or not the clock was set back.
    pub to_ms: u64,
    /// The signing keys that may have signed the unrecorded tokens, sorted. For `Dropped`: only the
    /// lowest and highest key number among the process's drops so far.
    pub signing_keys: Vec<SigningKeyNumber>,
    /// Bytes at the end of the previous segment that are not part of the chain: an incomplete
    /// frame.
    pub torn_bytes: u64,
}

impl Gap {
    /// Whether `records` is the exact number, and not an upper limit.
    #[must_use]
    pub const fn is_exact(&self) -> bool {
        matches!(self.cause, Cause::Dropped)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(33 + 4 * self.signing_keys.len());
        out.put_u8(self.cause.number());
        out.put_u64(self.records);
        out.put_u64(self.from_ms);
        out.put_u64(self.to_ms);
        out.put_u64(self.torn_bytes);
        for signing_key in &self.signing_keys {
            out.put_u32(signing_key.0);
        }
        out
    }

    /// Decodes the payload of a gap frame.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode(mut payload: &[u8]) -> Result<Self, DecodeError> {
        let length = |_: TryGetError| DecodeError::Length("a gap");
        let input = &mut payload;
        let number = input.try_get_u8().map_err(length)?;
        let named = |cause: &Cause| cause.number() == number;
        let Some(cause) = Cause::ALL.into_iter().find(named) else {
            return Err(DecodeError::Value("a gap"));
        };
        let mut gap = Self {
            cause,
            records: input.try_get_u64().map_err(length)?,
            from_ms: input.try_get_u64().map_err(length)?,
            to_ms: input.try_get_u64().map_err(length)?,
            torn_bytes: input.try_get_u64().map_err(length)?,
            signing_keys: Vec::new(),
        };
        while !input.is_empty() {
            let number = input.try_get_u32().map_err(length)?;
            gap.signing_keys.push(SigningKeyNumber(number));
        }
        Ok(gap)
    }
}
