//! A batch of calls, as it is stored and copied between nodes.

use bytes::Bytes;
use chancery_transparency::sha256;
use chancery_wire::v1;
use prost::Message;

/// The largest encoded batch: twice the largest report.
pub(crate) const MAX_BATCH_BYTES: usize = 128 << 10;
/// A batch is stored in parts of about this size, so that a search for one agent decompresses
/// little else.
const PART_BYTES: usize = 8 << 10;
/// The field number of [`Batch::tokens`].
const TOKENS_TAG: u32 = 7;

/// A service's report of calls, or a part of one, as the call log stores it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Batch {
    /// The authenticated principal that sent the report.
    #[prost(string, tag = "1")]
    pub reporter: String,
    /// The random id of the process that sent the report.
    #[prost(fixed64, tag = "2")]
    pub process: u64,
    /// The report's number within the process.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// When the report was created, by the reporter's clock.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// When the storing node received the report, by that node's clock.
    #[prost(uint64, tag = "5")]
    pub received_ms: u64,
    /// The position of the first of `tokens` within the report.
    #[prost(uint32, tag = "6")]
    pub first_token: u32,
    /// Encoded [`v1::DetailedCalls`]. An entry that was refused is empty, so that positions are the
    /// same at every node.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub tokens: Vec<Bytes>,
    /// Calls that were lost.
    #[prost(message, optional, tag = "8")]
    pub gap: Option<Gap>,
    /// Whether another batch will follow.
    #[prost(bool, tag = "9")]
    pub is_open: bool,
    /// Whether another part follows, so that a reader can tell that a crash has cut the batch.
    #[prost(bool, tag = "10")]
    pub has_next_part: bool,
}

/// Calls that were not recorded.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Gap {
    /// The number of calls.
    #[prost(uint64, tag = "1")]
    pub count: u64,
    /// Why the calls were not recorded.
    #[prost(string, tag = "2")]
    pub cause: String,
}

impl Batch {
    /// The [id](Self::id) and the encoding of the batch for a report from `reporter`.
    #[must_use]
    pub fn encode_report(reporter: String, report: &v1::RecordCallsRequest) -> (u128, Bytes) {
        let count = report.dropped.saturating_add(report.unconfirmed);
        let cause = match report.dropped {
            0 => {
                "forwarded before a majority had stored their records, which may have arrived since"
            }
            _ => "dropped by the reporter",
        };
        let head = Self {
            reporter,
            process: report.process,
            sequence: report.sequence,
            time_ms: report.time_ms,
            gap: (count > 0).then(|| Gap {
                count,
                cause: cause.to_owned(),
            }),
            is_open: report.is_open,
            ..Self::default()
        };
        // Protobuf encodes nested messages like `bytes` fields, so write the entries directly.
        let mut encoded = Vec::with_capacity(head.encoded_len() + report.encoded_len());
        head.encode_raw(&mut encoded);
        prost::encoding::message::encode_repeated(TOKENS_TAG, &report.tokens, &mut encoded);
        (head.id(), encoded.into())
    }

    /// Identifies the report. It is a cryptographic hash, so that no reporter can hide another's
    /// calls as duplicates of its own.
    #[must_use]
    pub fn id(&self) -> u128 {
        batch_id(&self.reporter, self.process, self.sequence)
    }

    /// The batch's gap, as the API lists it.
    #[must_use]
    pub fn listed_gap(&self) -> Option<v1::CallGap> {
        self.gap.as_ref().map(|gap| v1::CallGap {
            id: format!("{:032x}", self.id()),
            time_ms: self.time_ms,
            count: gap.count,
            reporter: self.reporter.clone(),
            cause: gap.cause.clone(),
        })
    }

    /// Splits a whole batch into the parts that are stored. A gap is a part of its own.
    pub(crate) fn into_parts(mut self) -> Vec<Self> {
        let (tokens, gap) = (std::mem::take(&mut self.tokens), self.gap.take());
        let mut parts: Vec<Self> = Vec::new();
        let mut bytes = 0;
        for (first_token, token) in (0..).zip(tokens) {
            bytes += token.len();
            match parts.last_mut() {
                Some(part) if bytes <= PART_BYTES => part.tokens.push(token),
                _ => {
                    bytes = token.len();
                    parts.push(Self {
                        first_token,
                        tokens: vec![token],
                        ..self.clone()
                    });
                }
            }
        }
        if gap.is_some() || parts.is_empty() {
            parts.push(Self { gap, ..self });
        }
        for part in parts.iter_mut().rev().skip(1) {
            part.has_next_part = true;
        }
        parts
    }
}

pub(crate) fn batch_id(reporter: &str, process: u64, sequence: u64) -> u128 {
    let (process, sequence) = (process.to_be_bytes(), sequence.to_be_bytes());
    let hash = sha256(&[&process, &sequence, reporter.as_bytes()]);
    hash.iter()
        .take(16)
        .fold(0, |id, byte| (id << 8) | u128::from(*byte))
}
