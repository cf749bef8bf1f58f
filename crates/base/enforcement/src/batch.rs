//! Encodes the buffer's contents as the `tokens` of `ReportCallsRequest`s that a node accepts.

use chancery_wire::v1;
use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint},
};

use super::buffer::BufferedCalls;

/// The size limit of a batch's encoded calls. It leaves 1 KiB of a 64 KiB message for other fields.
const BATCH_BYTES: usize = 63 * 1024;
/// The maximum number of bytes that a field's tag and length add to it.
const FIELD_BYTES: usize = 4;
/// The protobuf field number of `ReportCallsRequest.tokens`.
const TOKENS_FIELD: u32 = 4;
/// The protobuf field number of `TokenCalls.token`.
const TOKEN_FIELD: u32 = 1;
/// The protobuf field number of `TokenCalls.calls`.
const CALLS_FIELD: u32 = 2;

/// The calls that fit into one report.
#[derive(Debug, Default)]
pub struct Batch {
    /// An encoded `RecordCallsRequest` in which only the field `tokens` is set.
    pub encoded: Vec<u8>,
    /// The number of calls.
    pub calls: u64,
}

impl BufferedCalls {
    /// Splits the calls into reports.
    #[must_use]
    pub fn batches(&self) -> Vec<Batch> {
        let (mut full, mut batch) = (Vec::new(), Batch::default());
        // One `TokenCalls` and one `CallCount`, as they are being encoded.
        let (mut entry, mut count) = (Vec::new(), Vec::new());
        let (mut records, mut times) = (Vec::new(), v1::CallCount::default());
        for token in &self.tokens {
            records.extend(self.records_of(token));
            let token = self.bytes.get(token.encoded.clone()).unwrap_or_default();
            while let Some(record) = records.pop() {
                (times.time_ms, times.span_ms) = (record.time_ms, record.span_ms);
                times.count = record.count;
                times.encode_raw(&mut count);
                count.extend_from_slice(
                    self.bytes
                        .get(record.attributes.clone())
                        .unwrap_or_default(),
                );
                let size = entry.len().max(token.len()) + count.len() + 3 * FIELD_BYTES;
                if batch.encoded.len() + size > BATCH_BYTES {
                    move_field(TOKENS_FIELD, &mut entry, &mut batch.encoded);
                    full.push(std::mem::take(&mut batch));
                    batch.encoded.reserve(BATCH_BYTES + 1024);
                }
                if entry.is_empty() {
                    put_field(TOKEN_FIELD, token, &mut entry);
                }
                move_field(CALLS_FIELD, &mut count, &mut entry);
                batch.calls += u64::from(record.count);
            }
            move_field(TOKENS_FIELD, &mut entry, &mut batch.encoded);
        }
        full.extend((!batch.encoded.is_empty()).then_some(batch));
        full
    }
}

fn put_field(number: u32, message: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(message.len() as u64, out);
    out.extend_from_slice(message);
}

/// Appends `message` to `out` as a protobuf field, and clears it. Skips an empty message.
fn move_field(number: u32, message: &mut Vec<u8>, out: &mut Vec<u8>) {
    if !message.is_empty() {
        put_field(number, message, out);
        message.clear();
    }
}

#[cfg(test)]
impl BufferedCalls {
    /// Encodes the buffered calls into batches and decodes them again, as a node would.
    pub(super) fn decoded(&self) -> Vec<v1::TokenCalls> {
        let decode = |batch: Batch| {
            v1::ReportCallsRequest::decode(&*batch.encoded)
                .unwrap()
                .tokens
        };
        self.batches().into_iter().flat_map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::TokenId;

    use super::*;
    use crate::{Buffer, Entry, claims};

    #[test]
    fn batches_fit_in_a_message_and_keep_each_record_with_its_token() {
        let (mut buffer, mut token, tool) = (Buffer::default(), claims(), "t".repeat(128));
        let mut expected = Vec::new();
        for (number, records) in (0_u32..).zip([1, 3_000, 2].into_iter().chain([1; 1_000])) {
            let mut random = [0; 12];
            random[..4].copy_from_slice(&number.to_be_bytes());
            token.jti = TokenId::new(token.jti.issuer(), random);
            for time_ms in 0..records {
                buffer.add(
                    &token.aud,
                    Some(&token),
                    Entry::at(time_ms, "POST", &tool),
                    true,
                );
                expected.push((token.jti.to_string(), time_ms));
            }
        }
        let taken = buffer.take();
        let batches = taken.batches();
        assert!(batches.iter().all(|it| it.encoded.len() <= BATCH_BYTES));
        assert_eq!(batches.iter().map(|it| it.calls).sum::<u64>(), 4_003);
        let mut found = Vec::new();
        for part in taken.decoded() {
            let id = part.token.unwrap().token_id;
            assert!(!part.calls.is_empty() && part.calls.iter().all(|it| it.tool == tool));
            found.extend(part.calls.iter().map(|it| (id.clone(), it.time_ms)));
        }
        assert_eq!(found, expected);
    }
}
