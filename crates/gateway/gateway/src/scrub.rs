//! Overwrites a connection's secret in what an upstream server sends. The length never changes.
//!
//! This is best effort: it finds the secret in the encodings that servers commonly echo, and cannot
//! find one that a server has hashed, shortened or encoded in another way.

use std::sync::{Arc, OnceLock};

use aho_corasick::{AhoCorasick, AhoCorasickKind, BuildError, MatchKind};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use metrics::Counter;
use zeroize::Zeroizing;

const MASK: u8 = b'*';
/// A shorter piece of base64 would match by chance.
const MIN_BASE64_BYTES: usize = 8;
/// How many leading bytes of a pattern decide whether text is held back.
const HEAD_BYTES: usize = 3;
/// For a secret shorter than this, no leading bytes are compared, because holding text back would
/// reveal too much of the secret.
const MIN_BYTES_WITH_HEAD: usize = 20;

pub(crate) type Text = Zeroizing<Vec<u8>>;

/// Finds one secret in all of its encodings.
#[derive(Clone)]
pub(crate) struct Scrubber {
    finders: Vec<AhoCorasick>,
    outlines: Vec<Outline>,
    found: Counter,
    /// Clones share it.
    successor: Arc<OnceLock<Scrubber>>,
}

impl Scrubber {
    /// Builds a scrubber for `texts` in all supported encodings. `found` counts the matches.
    pub(crate) fn new(texts: &[Text], found: Counter) -> Result<Self, BuildError> {
        let mut patterns: Vec<Text> = texts.iter().flat_map(|text| encodings(text)).collect();
        patterns.retain(|pattern| !pattern.is_empty());
        patterns.sort_by(|one, other| one.as_slice().cmp(other));
        patterns.dedup();
        let is_short = texts.iter().any(|text| text.len() < MIN_BYTES_WITH_HEAD);
        let head_bytes = if is_short { 0 } else { HEAD_BYTES };
        let mut outlines: Vec<Outline> = patterns
            .iter()
            .map(|it| Outline::of(it, head_bytes))
            .collect();
        outlines.sort();
        outlines.dedup();
        let finder = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            // A DFA for the longest secrets would take tens of megabytes.
            .kind(Some(AhoCorasickKind::ContiguousNFA))
            .build(patterns.iter().map(|pattern| pattern.as_slice()))?;
        Ok(Self {
            finders: vec![finder],
            outlines,
            found,
            successor: Arc::default(),
        })
    }

    /// A scrubber that also finds `text`, in no other encoding. It shares this one's automata, so
    /// it is cheap enough for each request.
    pub(crate) fn with(&self, text: &[u8]) -> Result<Self, BuildError> {
        let mut wider = self.clone();
        if !text.is_empty() {
            let finder = AhoCorasick::builder()
                .kind(Some(AhoCorasickKind::NoncontiguousNFA))
                .build([text])?;
            wider.finders.push(finder);
            let is_short = text.len() < MIN_BYTES_WITH_HEAD;
            wider
                .outlines
                .push(Outline::of(text, if is_short { 0 } else { HEAD_BYTES }));
        }
        Ok(wider)
    }

    /// Makes this scrubber also find the texts of `next`, or of the newest of its successors.
    pub(crate) fn hand_over(&self, next: &Self) {
        self.successor.get_or_init(|| next.clone());
    }

    fn with_newest(&self) -> impl Iterator<Item = &Self> + Clone {
        let newest = std::iter::successors(self.successor.get(), |&it| it.successor.get()).last();
        std::iter::once(self).chain(newest)
    }

    /// How many bytes on each side of a text decide whether part of it belongs to the secret.
    pub(crate) fn margin(&self) -> u64 {
        self.with_newest()
            .flat_map(|it| &it.outlines)
            .map(|it| it.length as u64)
            .max()
            .unwrap_or(0)
    }

    fn is_match(&self, text: &[u8]) -> bool {
        self.with_newest()
            .flat_map(|it| &it.finders)
            .any(|it| it.is_match(text))
    }

    /// Scrubs a complete text.
    pub(crate) fn whole(&self, text: Bytes) -> Bytes {
        self.chunk(&mut Held::default(), text, true)
    }

    /// Scrubs the next chunk of a stream. Unless it is the last, a suffix that could begin the
    /// secret stays in `held`, and is returned with the next chunk.
    pub(crate) fn chunk(&self, held: &mut Held, chunk: Bytes, is_last: bool) -> Bytes {
        let scrubbers = self.with_newest();
        let mut text = match held.0.is_empty() {
            true => chunk,
            false => [&std::mem::take(&mut held.0), &*chunk].concat().into(),
        };
        let undecided_from = |from| match is_last {
            true => text.len(),
            false => scrubbers
                .clone()
                .map(|it| it.possible_start(&text, from))
                .fold(text.len(), usize::min),
        };
        let mut decided = undecided_from(0);
        let mut masked: Option<Vec<u8>> = None;
        let mut matches: Vec<_> = scrubbers
            .clone()
            .flat_map(|it| &it.finders)
            .flat_map(|it| it.find_iter(&text))
            .collect();
        matches.sort_by_key(aho_corasick::Match::start);
        matches.dedup_by_key(|it| it.range());
        for found in matches {
            if found.start() >= decided {
                break;
            }
            let copy = masked.get_or_insert_with(|| text.to_vec());
            copy.get_mut(found.range()).unwrap_or_default().fill(MASK);
            self.found.increment(1);
            if found.end() > decided {
                decided = undecided_from(found.end());
            }
        }
        held.0 = text.get(decided..).unwrap_or_default().to_vec();
        if let Some(masked) = masked {
            text = masked.into();
        }
        text.truncate(decided);
        text
    }

    /// Scrubs header values, and removes headers whose names have the secret.
    pub(crate) fn headers(&self, headers: &mut HeaderMap) {
        let mut revealing = Vec::new();
        for (name, value) in headers.iter_mut() {
            if self.is_match(name.as_ref()) {
                self.found.increment(1);
                revealing.push(name.clone());
            } else if self.is_match(value.as_bytes()) {
                let scrubbed = self.whole(Bytes::copy_from_slice(value.as_bytes()));
                *value = HeaderValue::from_maybe_shared(scrubbed)
                    .unwrap_or(HeaderValue::from_static(""));
            }
        }
        for name in revealing {
            headers.remove(name);
        }
    }

    /// The first position at or after `from` where the rest of `text` may be an incomplete pattern.
    ///
    /// An agent can see what is held back, and many APIs return text that it chose. If this compared
    /// whole prefixes, the agent could guess the secret one byte at a time. It therefore depends
    /// only on each pattern's [`Outline`].
    fn possible_start(&self, text: &[u8], from: usize) -> usize {
        let start = |outline: &Outline| {
            let from = from.max((text.len() + 1).saturating_sub(outline.length));
            let tail = text.get(from..)?;
            let foreign = tail.iter().rposition(|byte| !outline.alphabet.has(*byte));
            let begins = |at: &usize| {
                let rest = text.get(*at..).unwrap_or_default();
                rest.iter()
                    .zip(&outline.head)
                    .all(|(one, other)| one == other)
            };
            (from + foreign.map_or(0, |at| at + 1)..text.len()).find(begins)
        };
        self.outlines
            .iter()
            .filter_map(start)
            .min()
            .unwrap_or(text.len())
    }
}

/// The properties of a pattern that an agent may safely learn: its first bytes, length and
/// alphabet. Most keys begin with a public prefix such as `sk-`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Outline {
    head: Vec<u8>,
    length: usize,
    alphabet: Alphabet,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Alphabet {
    /// The characters of tokens, of base64 and of escapes.
    Token,
    /// Everything but the line feed that ends a server-sent event.
    Line,
    Any,
}

impl Outline {
    fn of(pattern: &[u8], head_bytes: usize) -> Self {
        let covers = |alphabet: &Alphabet| pattern.iter().all(|byte| alphabet.has(*byte));
        let alphabet = [Alphabet::Token, Alphabet::Line].into_iter().find(covers);
        Self {
            head: pattern.iter().copied().take(head_bytes).collect(),
            length: pattern.len(),
            alphabet: alphabet.unwrap_or(Alphabet::Any),
        }
    }
}

impl Alphabet {
    fn has(self, byte: u8) -> bool {
        match self {
            Self::Token => byte.is_ascii_alphanumeric() || b"-._~+/=:%\\".contains(&byte),
            Self::Line => byte != b'\n',
            Self::Any => true,
        }
    }
}

/// The end of a stream's previous chunk, which may be the beginning of the secret.
#[derive(Default)]
pub(crate) struct Held(Vec<u8>);

impl Held {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }
}

fn encodings(text: &[u8]) -> Vec<Text> {
    // Header names arrive in lower case.
    let mut all = vec![text.to_vec(), text.to_ascii_lowercase()];
    // Percent-encoders differ in what they leave alone, and in the case of their digits.
    for kept in ["", "-._~", "-._~/", "-._*", "-._~!*'()"] {
        let is_escaped =
            |byte: u8| !byte.is_ascii_alphanumeric() && !kept.contains(char::from(byte));
        all.push(escape(text, |byte| {
            is_escaped(byte).then(|| format!("%{byte:02X}"))
        }));
        all.push(escape(text, |byte| {
            is_escaped(byte).then(|| format!("%{byte:02x}"))
        }));
        all.push(escape(text, |byte| match byte {
            b' ' => Some("+".to_owned()),
            _ => is_escaped(byte).then(|| format!("%{byte:02X}")),
        }));
    }
    // Double percent-encoding, as in a URL inside the query of another URL.
    let is_reserved = |byte: u8| !byte.is_ascii_alphanumeric() && !b"-._~".contains(&byte);
    all.push(escape(text, |byte| {
        is_reserved(byte).then(|| format!("%25{byte:02X}"))
    }));
    // JSON: the required escapes, then those that PHP, Go, Gson and .NET add.
    for (extra, is_upper) in [
        ("", false),
        ("/", false),
        ("<>&", false),
        ("<>&='", false),
        ("<>&'+`", true),
    ] {
        all.push(escape(text, |byte| match byte {
            b'"' | b'\\' => Some(format!("\\{}", char::from(byte))),
            b'\n' => Some("\\n".to_owned()),
            b'\r' => Some("\\r".to_owned()),
            b'\t' => Some("\\t".to_owned()),
            0x20.. if !extra.contains(char::from(byte)) => None,
            b'/' => Some("\\/".to_owned()),
            _ if is_upper => Some(format!("\\u{byte:04X}")),
            _ => Some(format!("\\u{byte:04x}")),
        }));
    }
    // Inside a longer base64 text, the secret begins at one of three offsets within a group.
    for skipped in 0..3 {
        let rest = text.get(skipped..).unwrap_or_default();
        let groups = rest.get(..rest.len() / 3 * 3).unwrap_or_default();
        let encoded = [
            STANDARD_NO_PAD.encode(groups),
            URL_SAFE_NO_PAD.encode(groups),
        ];
        let encoded = encoded.map(String::into_bytes).into_iter();
        all.extend(encoded.filter(|it| it.len() >= MIN_BASE64_BYTES));
    }
    all.into_iter().map(Zeroizing::new).collect()
}

fn escape(text: &[u8], replacement: impl Fn(u8) -> Option<String>) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(text.len());
    for &byte in text {
        match replacement(byte) {
            Some(replacement) => escaped.extend_from_slice(replacement.as_bytes()),
            None => escaped.push(byte),
        }
    }
    escaped
}

#[cfg(any(test, fuzzing))]
impl Scrubber {
    #[allow(clippy::unwrap_used)]
    pub(crate) fn of(secret: &str) -> Self {
        Self::new(&[Zeroizing::new(secret.into())], Counter::noop()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const SECRET: &str = "sk-Top/Secret+sk-Key=";

    #[test]
    fn every_encoding_of_the_secret_is_masked_across_any_chunk_boundary() {
        let scrubber = Scrubber::of(SECRET);
        for form in [
            SECRET,
            "sk-Top%2FSecret%2Bsk-Key%3D",
            "sk-Top%2fSecret%2bsk-Key%3d",
            "sk-Top%252FSecret%252Bsk-Key%253D",
            r"sk-Top\/Secret+sk-Key=",
            r"sk-Top/Secret\u002Bsk-Key=",
        ] {
            let text = Bytes::from(format!("sk-To {form}{form} sk"));
            let expected = format!("sk-To {} sk", "*".repeat(2 * form.len()));
            for size in 1..=text.len() {
                let (mut held, mut output) = (Held::default(), Vec::new());
                for chunk in text.chunks(size) {
                    output.extend(scrubber.chunk(&mut held, text.slice_ref(chunk), false));
                }
                output.extend(scrubber.chunk(&mut held, Bytes::new(), true));
                assert_eq!(String::from_utf8(output).unwrap(), expected, "{size}");
            }
        }
    }

    #[test]
    fn base64_is_found_at_every_offset() {
        for before in ["", "a", "ab"] {
            let text = STANDARD.encode(format!("{before}{SECRET} and more"));
            let scrubbed = Scrubber::of(SECRET).whole(text.into());
            assert!(scrubbed.iter().filter(|byte| **byte == MASK).count() >= 24);
        }
    }

    #[test]
    fn only_a_suffix_that_could_begin_the_secret_is_held_back() {
        let (scrubber, mut held) = (Scrubber::of(SECRET), Held::default());
        let mut next = |chunk: &'static str| scrubber.chunk(&mut held, chunk.into(), false);
        assert_eq!(next("data: sk-\n\n"), "data: sk-\n\n");
        assert_eq!(next("data: sk-T"), "data: ");
        assert_eq!(next("ea\n\n"), "sk-Tea\n\n");
    }

    #[test]
    fn held_back_bytes_do_not_reveal_whether_a_guess_at_the_secret_is_right() {
        let scrubber = Scrubber::of(SECRET);
        let released = |guess: &'static str| scrubber.chunk(&mut Held::new(), guess.into(), false);
        assert_eq!(released("a sk-Top/S"), released("a sk-Top/X"));
        assert_eq!(released("a sk-T"), released("a sk-X"));

        let short = Scrubber::of("hunter2");
        let released = |guess: &'static str| short.chunk(&mut Held::new(), guess.into(), false);
        assert_eq!(released("a h"), released("a x"));
        assert_eq!(released("data: h\n\n"), "data: h\n\n");
    }

    #[test]
    fn header_names_and_repeated_values_are_scrubbed() {
        let mut headers = HeaderMap::new();
        headers.append("link", HeaderValue::from_static("first"));
        headers.append("link", HeaderValue::from_static("</?key=TopSecret>"));
        headers.append("x-topsecret", HeaderValue::from_static("1"));
        Scrubber::of("TopSecret").headers(&mut headers);
        let values: Vec<_> = headers.values().collect();
        assert_eq!(values, ["first", "</?key=*********>"]);
    }
}
