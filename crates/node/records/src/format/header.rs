//! The first frame of a segment: who wrote it, and which segment it follows.

use bytes::{Buf, BufMut, TryGetError};
use chancery_credential::{ClusterId, NodeNumber};

use super::{DecodeError, frame::Hash};

const MAGIC: [u8; 8] = *b"CHANCREC";

/// A version of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// Records have a hash of their scopes, and say nothing of grants and networks. Only read.
    First = 1,
    Second = 2,
}

impl Version {
    const ALL: [Self; 2] = [Self::First, Self::Second];
}

/// The time within which the records of a segment were issued. Taken from the records themselves,
/// since no other clock shows when a token was issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IssuedWithin {
    /// The earliest issue time in the segment, in seconds since the Unix epoch.
    earliest: u64,
    /// The latest issue time in the segment, in seconds since the Unix epoch.
    latest: u64,
}

impl IssuedWithin {
    /// The value for a segment without records.
    pub(crate) const NONE: Self = Self {
        earliest: u64::MAX,
        latest: 0,
    };

    /// Extends the range to include `issued_at`.
    pub(crate) fn add(&mut self, issued_at: u64) {
        self.earliest = self.earliest.min(issued_at);
        self.latest = self.latest.max(issued_at);
    }

    /// Whether a record may have been issued at or after `since`, and at or before `until`.
    pub(crate) fn overlaps(&self, since: Option<u64>, until: Option<u64>) -> bool {
        since.is_none_or(|since| since <= self.latest)
            && until.is_none_or(|until| self.earliest <= until)
    }
}

impl Default for IssuedWithin {
    /// The unbounded range, for a segment whose issue times are unknown.
    fn default() -> Self {
        Self {
            earliest: 0,
            latest: u64::MAX,
        }
    }
}

/// A segment's final hash, valid length and range of issue times, as the next header stores them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    /// The hash of the segment's last frame; zeros when there is no segment.
    pub(crate) hash: Hash,
    /// The segment's valid length in bytes. An incomplete frame may follow.
    pub(crate) length: u64,
    /// When its records were issued.
    pub(crate) issued: IssuedWithin,
}

/// The payload of a segment's first frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) version: Version,
    /// The segment's number. Numbers are consecutive from 1.
    pub(crate) segment: u64,
    /// The node that writes it.
    pub(crate) node: NodeNumber,
    /// The cluster ID when the process started.
    pub(crate) cluster_id: ClusterId,
    /// The id of the process that wrote the segment, which differs on each start of the node.
    pub(crate) process: u64,
    /// The kernel's boot id when the segment was written; zeros if it is unknown.
    pub(crate) boot: [u8; 16],
    /// When the segment began, in milliseconds since the Unix epoch.
    pub(crate) begun_ms: u64,
    /// The end of the previous segment.
    pub(crate) previous: SegmentEnd,
    /// The previous segments have every record that was enqueued before this, in milliseconds since
    /// the Unix epoch by the wall clock. In the first segment of a process: when that started.
    pub(crate) as_of_ms: u64,
    /// How many records all previous segments have.
    pub(crate) records_before: u64,
    /// The maximum number of records that can be enqueued but not yet written.
    pub(crate) waiting_at_most: u64,
    /// The maximum number of dropped records that the file may not have counted yet. A later mark
    /// may raise it.
    pub(crate) uncounted_at_most: u64,
    /// The maximum number of records that can be written but not yet synced.
    pub(crate) unsynced_at_most: u64,
    /// The cumulative uptime of this node's processes, in milliseconds of CLOCK_BOOTTIME. Segment
    /// age is measured with it, because the wall clock may be wrong.
    pub(crate) uptime_ms: u64,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(224);
        out.put_slice(&MAGIC);
        out.put_u32(self.version as u32);
        out.put_u64(self.segment);
        out.put_u64(self.node.0);
        out.put_u64(self.cluster_id.generation);
        out.put_u64(self.cluster_id.random);
        out.put_u64(self.process);
        out.put_slice(&self.boot);
        out.put_u64(self.begun_ms);
        out.put_slice(&self.previous.hash);
        out.put_u64(self.previous.length);
        out.put_u64(self.previous.issued.earliest);
        out.put_u64(self.previous.issued.latest);
        out.put_u64(self.as_of_ms);
        out.put_u64(self.records_before);
        out.put_u64(self.waiting_at_most);
        out.put_u64(self.uncounted_at_most);
        out.put_u64(self.unsynced_at_most);
        out.put_u64(self.uptime_ms);
        out
    }

    /// Decodes a segment header, and checks its magic bytes and format version.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode(mut payload: &[u8]) -> Result<Self, DecodeError> {
        let input = &mut payload;
        let mut magic = [0; 8];
        if input.try_copy_to_slice(&mut magic).is_err() || magic != MAGIC {
            return Err(DecodeError::Magic);
        }
        let too_short = |_: TryGetError| DecodeError::Length("a header");
        let number = input.try_get_u32().map_err(too_short)?;
        let known = Version::ALL.into_iter();
        let Some(version) = known.into_iter().find(|known| *known as u32 == number) else {
            return Err(DecodeError::Version(number));
        };
        let header = Self::read(version, input).map_err(too_short)?;
        if input.is_empty() {
            Ok(header)
        } else {
            Err(DecodeError::Length("a header"))
        }
    }

    fn read(version: Version, input: &mut &[u8]) -> Result<Self, TryGetError> {
        let (mut boot, mut hash) = ([0; 16], [0; 32]);
        Ok(Self {
            version,
            segment: input.try_get_u64()?,
            node: NodeNumber(input.try_get_u64()?),
            cluster_id: ClusterId {
                generation: input.try_get_u64()?,
                random: input.try_get_u64()?,
            },
            process: input.try_get_u64()?,
            boot: {
                input.try_copy_to_slice(&mut boot)?;
                boot
            },
            begun_ms: input.try_get_u64()?,
            previous: SegmentEnd {
                hash: {
                    input.try_copy_to_slice(&mut hash)?;
                    hash
                },
                length: input.try_get_u64()?,
                issued: IssuedWithin {
                    earliest: input.try_get_u64()?,
                    latest: input.try_get_u64()?,
                },
            },
            as_of_ms: input.try_get_u64()?,
            records_before: input.try_get_u64()?,
            waiting_at_most: input.try_get_u64()?,
            uncounted_at_most: input.try_get_u64()?,
            unsynced_at_most: input.try_get_u64()?,
            uptime_ms: input.try_get_u64()?,
        })
    }
}
