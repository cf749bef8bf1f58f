//! Splits a request's JSON object into its members, without copying or decoding their values.
//!
//! For speed, the parser skips over strings, which make up most of a prompt, and does not fully
//! validate nested values. It checks them only for syntax, such as comments, that could make a
//! lenient server see different members than the gateway does.

use std::{borrow::Cow, cell::OnceCell, ops::Range};

use chancery_connection::{Refusal, json_string::string_length};
use serde::de::DeserializeOwned;

use super::uncountable;

const MAX_MEMBERS: usize = 256;
/// The longest key, name or number. A Bedrock ARN can have 2,048 characters.
const MAX_SCALAR_BYTES: usize = 2_050;
/// A shorter string is never taken for an inline file.
const MIN_FILE_BYTES: usize = 6_000;

#[derive(Default)]
pub(crate) struct Object<'a> {
    pub(super) text: &'a [u8],
    pub(crate) members: Vec<Member<'a>>,
}

/// A request's body, which is split at most once. An empty one counts as an empty object.
pub(crate) struct LazyObject<'a> {
    pub(super) text: &'a [u8],
    object: OnceCell<Result<Object<'a>, Refusal>>,
}

impl<'a> LazyObject<'a> {
    pub(crate) const fn new(text: &'a [u8]) -> Self {
        Self {
            text,
            object: OnceCell::new(),
        }
    }

    pub(super) fn get(&self) -> Result<&Object<'a>, Refusal> {
        let split = || {
            Object::parse(if self.text.is_empty() {
                b"{}"
            } else {
                self.text
            })
        };
        self.object
            .get_or_init(split)
            .as_ref()
            .map_err(Clone::clone)
    }
}

pub(crate) struct Member<'a> {
    pub(crate) key: Cow<'a, str>,
    pub(crate) value: &'a [u8],
    /// Where the value is in the object's text.
    pub(super) range: Range<usize>,
    /// Whether every key within the value is one that a plain text message has.
    pub(super) is_text: bool,
    /// The bytes of inline files within the value, not counting the first `MIN_FILE_BYTES` of each.
    pub(super) file_bytes: usize,
    /// Whether the value may name something that the provider stores.
    pub(super) has_reference: bool,
    /// Whether it may have a tool that uses stored files or another model.
    pub(super) has_provider_tool: bool,
}

impl<'a> Object<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self, Refusal> {
        let members = split(text).ok_or_else(|| {
            uncountable("the request must be one JSON object, with at most 256 members")
        })?;
        Ok(Self { text, members })
    }

    /// Refuses a key that is repeated or differs in case, because servers disagree on its meaning.
    pub(super) fn member(&self, key: &str) -> Result<Option<&Member<'a>>, Refusal> {
        let mut similar = self.members.iter().filter(|it| {
            it.key.eq_ignore_ascii_case(key)
                || !it.key.is_ascii() && it.key.to_lowercase().to_uppercase() == key.to_uppercase()
        });
        match (similar.next(), similar.next()) {
            (None, _) => Ok(None),
            (Some(member), None) if member.key == key => Ok(Some(member)),
            _ => Err(uncountable(&format!(
                "`{key}` must be given once, in exactly this spelling"
            ))),
        }
    }

    /// The text of the value at a dotted path, unless it is absent or null.
    pub(super) fn raw(&self, path: &str) -> Result<Option<&'a [u8]>, Refusal> {
        let (key, rest) = path.split_once('.').unwrap_or((path, ""));
        match self.member(key)?.map(|member| member.value) {
            None | Some(b"null") => Ok(None),
            Some(value) if rest.is_empty() => Ok(Some(value)),
            Some(value) => Self::parse(value)
                .map_err(|_| uncountable(&format!("`{key}` must be an object")))?
                .raw(rest),
        }
    }

    /// The string at a path, or else an empty one.
    pub(crate) fn string(&self, path: &str) -> Result<String, Refusal> {
        Ok(self.scalar(path, "a short string")?.unwrap_or_default())
    }

    pub(super) fn flag(&self, path: &str) -> Result<Option<bool>, Refusal> {
        self.scalar(path, "true or false")
    }

    /// The largest of the numbers at these paths.
    pub(super) fn largest(&self, paths: &[&str]) -> Result<Option<u64>, Refusal> {
        let mut largest: Option<u64> = None;
        for path in paths {
            largest = largest.max(self.scalar(path, "a whole number")?);
        }
        Ok(largest)
    }

    fn scalar<T: DeserializeOwned>(&self, path: &str, kind: &str) -> Result<Option<T>, Refusal> {
        let Some(text) = self.raw(path)? else {
            return Ok(None);
        };
        // The parser's own error could quote the body.
        match (text.len() <= MAX_SCALAR_BYTES).then(|| serde_json::from_slice(text)) {
            Some(Ok(value)) => Ok(Some(value)),
            _ => Err(uncountable(&format!("`{path}` must be {kind}"))),
        }
    }

    /// The object's text, with one member replaced or added.
    pub(super) fn with(&self, key: &str, value: &[u8]) -> Result<Vec<u8>, Refusal> {
        let (range, label) = match (self.member(key)?, self.members.last()) {
            (Some(member), _) => (member.range.clone(), String::new()),
            (None, Some(last)) => (last.range.end..last.range.end, format!(",\"{key}\":")),
            (None, None) => return Ok([format!("{{\"{key}\":").as_bytes(), value, b"}"].concat()),
        };
        let before = self.text.get(..range.start).unwrap_or_default();
        let after = self.text.get(range.end..).unwrap_or_default();
        Ok([before, label.as_bytes(), value, after].concat())
    }
}

fn split(text: &[u8]) -> Option<Vec<Member<'_>>> {
    let mut members = Vec::new();
    let mut rest = after(text, b'{')?;
    while rest.first() != Some(&b'}') {
        if !members.is_empty() {
            rest = after(rest, b',')?;
        }
        let (key, tail) = rest.split_at_checked(string_length(rest)?)?;
        if members.len() == MAX_MEMBERS || key.len() > MAX_SCALAR_BYTES {
            return None;
        }
        let borrowed = serde_json::from_slice::<&str>(key).map(Cow::Borrowed);
        let key = borrowed
            .or_else(|_| serde_json::from_slice::<String>(key).map(Cow::Owned))
            .ok()?;
        rest = after(tail, b':')?;
        let (start, (length, is_text, file_bytes, [has_reference, has_provider_tool])) =
            (text.len() - rest.len(), measure_value(rest)?);
        let (value, tail) = rest.split_at_checked(length)?;
        let value = value.trim_ascii_end();
        members.push(Member {
            key,
            value,
            range: start..start + value.len(),
            is_text,
            file_bytes,
            has_reference,
            has_provider_tool,
        });
        rest = tail;
    }
    after(rest, b'}')?.is_empty().then_some(members)
}

/// Skips one expected byte, and the white space around it.
fn after(text: &[u8], byte: u8) -> Option<&[u8]> {
    Some(
        text.trim_ascii_start()
            .strip_prefix(&[byte])?
            .trim_ascii_start(),
    )
}

/// Whether a string looks like an image, a recording or a document in base64.
fn is_file(key: &[u8], string: &[u8]) -> bool {
    string.get(..MIN_FILE_BYTES).is_some_and(|start| {
        matches!(
            key,
            b"data" | b"bytes" | b"url" | b"image_url" | b"file_data"
        ) && start.is_ascii()
            && !start.contains(&b' ')
    })
}

/// The length of a member's value up to the next `,` or `}`, [`Member::is_text`],
/// [`Member::file_bytes`], [`Member::has_reference`] and [`Member::has_provider_tool`].
fn measure_value(text: &[u8]) -> Option<(usize, bool, usize, [bool; 2])> {
    let (mut at, mut depth, mut is_text, mut file_bytes) = (0, 0_usize, true, 0);
    let (mut key, mut string): (&[u8], &[u8]) = (&[], &[]);
    let (mut has_reference, mut has_provider_tool) = (false, false);
    loop {
        match *text.get(at)? {
            b'"' => {
                let end = at + string_length(text.get(at..)?)? - 1;
                let previous = std::mem::replace(&mut string, text.get(at + 1..end)?);
                if !is_text && is_file(previous, string) {
                    file_bytes += string.len() - MIN_FILE_BYTES;
                }
                // An escape could hide a name.
                let key = std::mem::take(&mut key);
                if key == b"type" || key.contains(&b'\\') {
                    let is_hidden = key != b"type" || string.contains(&b'\\');
                    has_reference |= string == b"item_reference";
                    has_provider_tool |=
                        is_hidden || matches!(string, b"image_generation" | b"file_search");
                }
                at = end;
            }
            b',' | b'}' if depth == 0 => {
                return (at > 0).then_some((
                    at,
                    is_text,
                    file_bytes,
                    [has_reference, has_provider_tool],
                ));
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            b':' if depth > 0 => {
                key = string;
                has_reference |= matches!(
                    string,
                    b"file_id" | b"fileUri" | b"file_uri" | b"s3Location"
                ) || string.contains(&b'\\');
                is_text &= matches!(
                    string,
                    b"role" | b"content" | b"parts" | b"type" | b"text" | b"name"
                );
            }
            b',' | b'+' | b'-' | b'.' => {}
            byte if byte.is_ascii_alphanumeric() || byte.is_ascii_whitespace() => {}
            _ => return None,
        }
        at += 1;
    }
}
