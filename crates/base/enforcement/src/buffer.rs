//! Buffers calls until the reporter sends them. As the buffer fills, it first aggregates calls that
//! would get individual records, and then drops calls and counts the drops.

use std::{
    borrow::Cow, collections::hash_map::Entry as Slot, fmt::Write as _, iter::successors,
    ops::Range,
};

use chancery_credential::{Audience, Claims, TokenId};
use chancery_wire::v1;
use prost::Message as _;

use super::Entry;

/// The maximum number of records that wait. With a token for each, they take about 15 MB.
const MAX_RECORDS: usize = 50_000;
/// At this many buffered records, the reporter sends immediately instead of at its next interval.
const SEND_AT: usize = 4_000;
/// The limit of their encoded size, which only records with details can reach.
const MAX_BYTES: usize = 64 << 20;
/// The protobuf field number of `DetailedCall.details`.
const DETAILS_FIELD: u32 = 8;
/// Once the buffer is half full, a token with this many records gets further kinds of call recorded
/// without their method and tool, and as a gap. An agent that invents names cannot fill the buffer.
const MAX_KINDS: usize = 128;
/// The maximum number of records of calls without a token. Anybody can make such calls.
const MAX_ANONYMOUS: usize = 1_000;

#[derive(Debug, PartialEq, Eq, Hash)]
enum Key {
    Token(TokenId),
    Anonymous(Audience),
}

/// The calls that wait to be sent.
#[derive(Debug, Default)]
pub struct Buffer {
    taken: BufferedCalls,
    /// Maps a token id, or the audience of tokenless calls, to its position in `taken.tokens`.
    index: foldhash::HashMap<Key, usize>,
    anonymous: usize,
    /// Reused for encoding.
    scratch: (v1::CallToken, v1::CallCount),
}

/// The contents of the buffer. Its texts are already encoded, so a call needs no allocation.
#[derive(Debug, Default)]
pub struct BufferedCalls {
    /// The encoded tokens and attributes.
    pub(super) bytes: Vec<u8>,
    pub(super) tokens: Vec<Token>,
    records: Vec<Record>,
    /// The number of calls that did not fit.
    pub dropped: u64,
    /// How many times the reporter has drained the buffer.
    pub round: u64,
}

#[derive(Debug)]
pub(super) struct Token {
    /// The byte range of the encoded `CallToken`.
    pub(super) encoded: Range<usize>,
    newest: usize,
    records: usize,
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) time_ms: u64,
    pub(super) span_ms: u32,
    pub(super) count: u32,
    /// The range in the buffer's `bytes` that holds the encoded method, tool, outcome and reason.
    pub(super) attributes: Range<usize>,
    /// The index of the same token's previous record.
    previous: Option<usize>,
}

impl Buffer {
    /// Adds calls, as a record of their own if `each` is set. Returns whether it is time to send.
    pub fn add(
        &mut self,
        audience: &Audience,
        token: Option<&Claims>,
        mut entry: Entry<'_>,
        each: bool,
    ) -> bool {
        let has_capacity = self.has_capacity();
        // The second half of the buffer is for changes and usage.
        entry.details = entry
            .details
            .filter(|it| has_capacity || it.number != 0 || it.usage.is_some());
        let key = match token {
            Some(token) => Key::Token(token.jti),
            None => Key::Anonymous(audience.clone()),
        };
        let (taken, slot) = (&mut self.taken, self.index.entry(key));
        let known = match &slot {
            Slot::Occupied(slot) => Some(*slot.get()),
            Slot::Vacant(_) => None,
        };
        let (start, records) = (taken.bytes.len(), taken.records.len());
        encode_attributes(entry, &mut self.scratch.1, &mut taken.bytes);
        let each = entry.details.is_some() || each && token.is_some() && has_capacity;
        let mut is_nameless = false;
        if let Some(known) = known.filter(|_| !each) {
            let mut is_counted = taken.count_in(known, start, entry);
            if !is_counted
                && !has_capacity
                && taken
                    .tokens
                    .get(known)
                    .is_some_and(|token| token.records >= MAX_KINDS)
            {
                is_nameless = true;
                taken.dropped = taken.dropped.saturating_add(entry.count.into());
                (entry.method, entry.tool) = ("", "");
                taken.bytes.truncate(start);
                encode_attributes(entry, &mut self.scratch.1, &mut taken.bytes);
                is_counted = taken.count_in(known, start, entry);
            }
            if is_counted {
                taken.bytes.truncate(start);
                return false;
            }
        }
        if records >= MAX_RECORDS
            || start >= MAX_BYTES
            || token.is_none() && self.anonymous >= MAX_ANONYMOUS
        {
            taken.bytes.truncate(start);
            if !is_nameless {
                taken.dropped = taken.dropped.saturating_add(entry.count.into());
            }
            return false;
        }
        let attributes = start..taken.bytes.len();
        let previous = match known.and_then(|at| taken.tokens.get_mut(at)) {
            Some(known) => {
                known.records += 1;
                Some(std::mem::replace(&mut known.newest, records))
            }
            None => {
                slot.or_insert(taken.tokens.len());
                encode_token(audience, token, &mut self.scratch.0, &mut taken.bytes);
                taken.tokens.push(Token {
                    encoded: attributes.end..taken.bytes.len(),
                    newest: records,
                    records: 1,
                });
                None
            }
        };
        taken.records.push(Record {
            time_ms: entry.time_ms,
            span_ms: 0,
            count: entry.count,
            attributes,
            previous,
        });
        self.anonymous += usize::from(token.is_none());
        taken.records.len() == SEND_AT
    }

    /// The number of calls that could not be recorded since the buffer was last drained.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.taken.dropped
    }

    /// Adds `count` to the number of calls that could not be recorded.
    pub const fn add_dropped(&mut self, count: u64) {
        self.taken.dropped = self.taken.dropped.saturating_add(count);
    }

    /// Whether there is nothing to report.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.taken.records.is_empty() && self.taken.dropped == 0
    }

    /// Whether a further call would certainly get a record of its own.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.taken.records.len() < MAX_RECORDS / 2 && self.taken.bytes.len() < MAX_BYTES / 2
    }

    /// The number of the reporting round that includes the most recent call, or that closes reporting.
    #[must_use]
    pub fn last_round(&self, is_open: bool) -> u64 {
        self.taken.round + u64::from(is_open || !self.is_empty())
    }

    /// Takes the buffered calls, and leaves an empty buffer with capacity for as many.
    pub fn take(&mut self) -> BufferedCalls {
        self.taken.round += 1;
        self.anonymous = 0;
        self.index.clear();
        self.index.shrink_to(self.taken.tokens.len());
        let next = BufferedCalls {
            bytes: Vec::with_capacity(self.taken.bytes.len()),
            tokens: Vec::with_capacity(self.taken.tokens.len()),
            records: Vec::with_capacity(self.taken.records.len()),
            dropped: 0,
            round: self.taken.round,
        };
        std::mem::replace(&mut self.taken, next)
    }
}

impl BufferedCalls {
    /// A token's records, the newest first.
    pub(super) fn records_of(&self, token: &Token) -> impl Iterator<Item = &Record> {
        successors(self.records.get(token.newest), |record| {
            self.records.get(record.previous?)
        })
    }

    /// Adds the calls to a recent record of the token that has the attributes in `bytes[start..]`.
    /// Returns whether there is one.
    fn count_in(&mut self, token: usize, start: usize, entry: Entry<'_>) -> bool {
        let mut next = self.tokens.get(token).map(|token| token.newest);
        for _ in 0..MAX_KINDS {
            let Some(record) = next.and_then(|at| self.records.get_mut(at)) else {
                break;
            };
            let is_same = self.bytes.get(record.attributes.clone()) == self.bytes.get(start..);
            if let Some(count) = record.count.checked_add(entry.count).filter(|_| is_same) {
                let last = entry
                    .time_ms
                    .max(record.time_ms.saturating_add(record.span_ms.into()));
                record.time_ms = record.time_ms.min(entry.time_ms);
                record.span_ms = u32::try_from(last - record.time_ms).unwrap_or(u32::MAX);
                record.count = count;
                return true;
            }
            next = record.previous;
        }
        false
    }
}

fn encode_attributes(entry: Entry<'_>, scratch: &mut v1::CallCount, out: &mut Vec<u8>) {
    label(entry.method, 64)
        .as_ref()
        .clone_into(&mut scratch.method);
    label(entry.tool, 128)
        .as_ref()
        .clone_into(&mut scratch.tool);
    label(entry.reason, 64)
        .as_ref()
        .clone_into(&mut scratch.reason);
    scratch.outcome = entry.outcome.into();
    scratch.encode_raw(out);
    if let Some(details) = entry.details {
        prost::encoding::message::encode(DETAILS_FIELD, details, out);
    }
}

fn encode_token(
    audience: &Audience,
    token: Option<&Claims>,
    scratch: &mut v1::CallToken,
    out: &mut Vec<u8>,
) {
    scratch.clear();
    scratch.audience.push_str(audience.as_str());
    if let Some(token) = token {
        // Writing to a `String` cannot fail.
        let _ = write!(scratch.token_id, "{}", token.jti);
        scratch.subject.push_str(token.sub.as_str());
        scratch
            .actors
            .extend(token.act.iter().map(|actor| actor.as_str().to_owned()));
        // The caller's instance comes first, before those of the tokens that this one derives from.
        let instance = token.instance();
        scratch.instance = instance.map_or(0, |instance| instance.0);
    }
    scratch.encode_raw(out);
}

/// The text as the call log accepts it: at most `limit` characters of visible ASCII.
fn label(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return text.into();
    }
    let visible = |letter: char| {
        if letter.is_ascii_graphic() {
            letter
        } else {
            '?'
        }
    };
    text.chars().take(limit).map(visible).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claims;

    fn at(time_ms: u64, tool: &str) -> Entry<'_> {
        Entry::at(time_ms, "POST", tool)
    }

    fn records(taken: &BufferedCalls) -> impl Iterator<Item = v1::CallCount> {
        taken.decoded().into_iter().flat_map(|token| token.calls)
    }

    fn total(taken: &BufferedCalls) -> u64 {
        records(taken).map(|record| u64::from(record.count)).sum()
    }

    #[test]
    fn calls_with_the_same_attributes_share_a_record_unless_each_needs_one() {
        let (mut buffer, token) = (Buffer::default(), claims());
        let entries = [at(20, "a"), at(10, "a"), at(15, "b"), at(35, "a")];
        for entry in entries.into_iter().chain([at(40, "a").refused("NO")]) {
            buffer.add(&token.aud, Some(&token), entry, false);
        }
        let taken = buffer.take();
        let seen = records(&taken).map(|record| (record.time_ms, record.span_ms, record.count));
        assert!(seen.eq([(10, 25, 3), (15, 0, 1), (40, 0, 1)]));

        for entry in entries {
            buffer.add(&token.aud, Some(&token), entry, true);
        }
        assert_eq!(records(&buffer.take()).count(), 4);
    }

    #[test]
    fn invented_tool_names_hide_no_call_without_a_gap() {
        let token = claims();
        for each in [false, true] {
            let mut buffer = Buffer::default();
            for number in 0..MAX_RECORDS + 10 {
                buffer.add(&token.aud, Some(&token), at(1, &number.to_string()), each);
            }
            let taken = buffer.take();
            assert_eq!(records(&taken).count(), MAX_RECORDS / 2 + 1);
            assert_eq!(taken.dropped, MAX_RECORDS as u64 / 2 + 10);
            assert_eq!(total(&taken), MAX_RECORDS as u64 + 10);
        }
    }

    #[test]
    fn calls_without_a_token_cannot_crowd_out_an_agents_calls() {
        let (mut buffer, token) = (Buffer::default(), claims());
        for number in 0..MAX_RECORDS {
            let audience = format!("https://{number}.example").parse().unwrap();
            buffer.add(&audience, None, at(1, "").refused("NO_TOKEN"), true);
        }
        buffer.add(&token.aud, Some(&token), at(1, "pay"), false);
        let taken = buffer.take();
        assert!(records(&taken).any(|record| record.tool == "pay"));
        assert_eq!(total(&taken) + taken.dropped, MAX_RECORDS as u64 + 1);
    }

    #[test]
    fn a_full_buffer_counts_what_it_drops() {
        let (mut buffer, mut token) = (Buffer::default(), claims());
        for number in 0..MAX_RECORDS as u32 + 7 {
            let mut random = [0; 12];
            random[..4].copy_from_slice(&number.to_be_bytes());
            token.jti = TokenId::new(token.jti.issuer(), random);
            buffer.add(&token.aud, Some(&token), at(1, ""), false);
        }
        let taken = buffer.take();
        assert_eq!((total(&taken), taken.dropped), (MAX_RECORDS as u64, 7));
    }

    #[test]
    fn labels_are_truncated_and_limited_to_visible_ascii() {
        assert_eq!(label("a b\u{1b}\u{e9}", 64), "a?b??");
        assert_eq!(label("abcdef", 3), "abc");
    }
}
