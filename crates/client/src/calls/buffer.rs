//! Collects calls until the reporter takes them. As it fills, it first counts calls that should
//! have a record each, and then drops calls and counts those.

use std::{borrow::Cow, collections::HashMap};

use chancery_credential::{Audience, Claims, InstanceNumber, TokenId};
use chancery_wire::v1;

use super::Entry;

/// The most records that wait. With a token for each, they take about 30 MB.
const MAX_RECORDS: usize = 50_000;
/// The number of records at which the reporter does not wait for its interval.
const SEND_AT: usize = 4_000;
/// The most kinds of calls that one token has. Further calls lose their method and tool, so an
/// agent that invents names cannot fill the buffer.
const MAX_KINDS: usize = 128;
/// The most records of calls without a token. Anybody can make such calls.
const MAX_ANONYMOUS: usize = 1_000;

#[derive(Debug, PartialEq, Eq, Hash)]
enum Key {
    Token(TokenId),
    Anonymous(Audience),
}

#[derive(Debug, Default)]
pub(super) struct Buffer {
    tokens: HashMap<Key, v1::TokenCalls>,
    records: usize,
    anonymous: usize,
    dropped: u64,
    /// How often the buffer has been taken.
    round: u64,
}

/// The contents of the buffer.
pub(super) struct Taken {
    pub(super) tokens: Vec<v1::TokenCalls>,
    pub(super) dropped: u64,
    pub(super) round: u64,
}

impl Buffer {
    /// Adds calls, as a record of their own if `each` is set. Returns whether it is time to send.
    pub(super) fn add(
        &mut self,
        audience: &Audience,
        token: Option<&Claims>,
        entry: Entry<'_>,
        each: bool,
    ) -> bool {
        let key = match token {
            Some(token) => Key::Token(token.jti),
            None => Key::Anonymous(audience.clone()),
        };
        let (method, tool) = (label(entry.method, 64), label(entry.tool, 128));
        let reason = label(entry.reason, 64);
        let mut entry = Entry {
            method: &method,
            tool: &tool,
            reason: &reason,
            ..entry
        };
        let each = each && token.is_some() && self.records < MAX_RECORDS / 2;
        if !each && let Some(known) = self.tokens.get_mut(&key) {
            if count_in(&mut known.calls, entry) {
                return false;
            }
            if known.calls.len() >= MAX_KINDS {
                (entry.method, entry.tool) = ("", "");
                if count_in(&mut known.calls, entry) {
                    return false;
                }
            }
        }
        if self.records >= MAX_RECORDS || token.is_none() && self.anonymous >= MAX_ANONYMOUS {
            self.add_dropped(entry.count.into());
            return false;
        }
        let known = self.tokens.entry(key).or_insert_with(|| v1::TokenCalls {
            token: Some(describe(audience, token)),
            calls: Vec::with_capacity(1),
        });
        known.calls.push(v1::CallCount {
            time_ms: entry.time_ms,
            span_ms: 0,
            count: entry.count,
            method: entry.method.to_owned(),
            tool: entry.tool.to_owned(),
            outcome: entry.outcome.into(),
            reason: entry.reason.to_owned(),
        });
        self.anonymous += usize::from(token.is_none());
        self.records += 1;
        self.records == SEND_AT
    }

    pub(super) const fn add_dropped(&mut self, count: u64) {
        self.dropped = self.dropped.saturating_add(count);
    }

    /// The round that contains the last call recorded.
    pub(super) fn last_round_with_calls(&self) -> u64 {
        self.round + u64::from(self.records > 0 || self.dropped > 0)
    }

    pub(super) fn take(&mut self) -> Taken {
        let round = self.round + 1;
        let next = Self {
            round,
            ..Self::default()
        };
        let taken = std::mem::replace(self, next);
        Taken {
            tokens: taken.tokens.into_values().collect(),
            dropped: taken.dropped,
            round,
        }
    }
}

/// Adds the calls to a recent record with the same attributes, if there is one.
fn count_in(records: &mut [v1::CallCount], entry: Entry<'_>) -> bool {
    let same = records.iter_mut().rev().take(MAX_KINDS).find(|it| {
        it.outcome == i32::from(entry.outcome)
            && (&*it.tool, &*it.method, &*it.reason) == (entry.tool, entry.method, entry.reason)
            && it.count.checked_add(entry.count).is_some()
    });
    let Some(same) = same else {
        return false;
    };
    let last = same.time_ms.saturating_add(same.span_ms.into());
    same.time_ms = same.time_ms.min(entry.time_ms);
    same.span_ms = u32::try_from(last.max(entry.time_ms) - same.time_ms).unwrap_or(u32::MAX);
    same.count += entry.count;
    true
}

fn describe(audience: &Audience, token: Option<&Claims>) -> v1::CallToken {
    let audience = audience.as_str().to_owned();
    let Some(token) = token else {
        return v1::CallToken {
            audience,
            ..v1::CallToken::default()
        };
    };
    // The caller's instance comes first, before those of the tokens that this one derives from.
    let instance = token.set.iter().find_map(InstanceNumber::from_set_name);
    v1::CallToken {
        audience,
        token_id: token.jti.to_string(),
        subject: token.sub.as_str().to_owned(),
        actors: token.act.iter().map(|it| it.as_str().to_owned()).collect(),
        instance: instance.map_or(0, |instance| instance.0),
    }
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
    use crate::verifier::fixture::claims;

    fn at(time_ms: u64, tool: &str) -> Entry<'_> {
        Entry::at(time_ms, "POST", tool)
    }

    fn records(taken: &Taken) -> impl Iterator<Item = &v1::CallCount> {
        taken.tokens.iter().flat_map(|token| &token.calls)
    }

    fn total(taken: &Taken) -> u64 {
        records(taken).map(|it| u64::from(it.count)).sum()
    }

    #[test]
    fn calls_with_the_same_attributes_share_a_record_unless_each_needs_one() {
        let (mut buffer, token) = (Buffer::default(), claims());
        let entries = [at(20, "a"), at(10, "a"), at(15, "b"), at(35, "a")];
        for entry in entries.into_iter().chain([at(40, "a").refused("NO")]) {
            buffer.add(&token.aud, Some(&token), entry, false);
        }
        let taken = buffer.take();
        let seen = records(&taken).map(|it| (it.time_ms, it.span_ms, it.count));
        assert!(seen.eq([(10, 25, 3), (15, 0, 1), (40, 0, 1)]));

        for entry in entries {
            buffer.add(&token.aud, Some(&token), entry, true);
        }
        assert_eq!(records(&buffer.take()).count(), 4);
    }

    #[test]
    fn an_agent_that_invents_tools_loses_their_names_and_no_call() {
        let token = claims();
        for (each, most) in [(false, MAX_KINDS + 1), (true, MAX_RECORDS / 2 + 1)] {
            let mut buffer = Buffer::default();
            for number in 0..MAX_RECORDS + 10 {
                buffer.add(&token.aud, Some(&token), at(1, &number.to_string()), each);
            }
            let taken = buffer.take();
            assert_eq!(records(&taken).count(), most);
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
        assert!(records(&taken).any(|it| it.tool == "pay"));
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
    fn labels_are_short_and_visible() {
        assert_eq!(label("a b\u{1b}\u{e9}", 64), "a?b??");
        assert_eq!(label("abcdef", 3), "abc");
    }
}
