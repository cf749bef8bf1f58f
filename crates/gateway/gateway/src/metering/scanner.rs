//! Picks a few members out of a response's JSON documents as they pass, in bounded memory.
//!
//! Only members of the top-level object, or of an envelope such as `response`, count. The model
//! writes other parts, such as the input of a tool call, and could put a `usage` of its own there.

/// A longer value is truncated, and so cannot be parsed.
const MAX_VALUE_BYTES: usize = 32 << 10;
/// More than the longest string that is compared, so that no truncated string matches.
const MAX_KEY_BYTES: usize = 40;

#[derive(Clone, Copy)]
pub(crate) enum Field {
    Usage,
    /// Gemini's usage, which is a running total.
    UsageMetadata,
    /// Bedrock's own counts, beside the model's.
    InvocationMetrics,
    /// Gemini's `groundingMetadata.webSearchQueries`.
    SearchQueries,
    /// Gemini's `groundingMetadata.imageSearchQueries`.
    ImageQueries,
    /// What OpenAI's tools used.
    ToolUsage,
    /// What the model used that wrote an SVG image.
    SvgUsage,
    /// Where Anthropic ran code.
    Container,
    Model,
    ServiceTier,
    Error,
    Type,
    Status,
    StreamId,
}

impl Field {
    fn named(key: &[u8], is_top_level: bool) -> Option<Self> {
        Some(match key {
            b"usage" => Self::Usage,
            b"tool_usage" => Self::ToolUsage,
            b"svg_usage" => Self::SvgUsage,
            b"container" => Self::Container,
            b"usageMetadata" => Self::UsageMetadata,
            b"amazon-bedrock-invocationMetrics" => Self::InvocationMetrics,
            b"model" | b"modelVersion" => Self::Model,
            b"service_tier" | b"serviceTier" => Self::ServiceTier,
            b"error" => Self::Error,
            b"type" | b"event_type" if is_top_level => Self::Type,
            b"status" if is_top_level => Self::Status,
            b"stream_id" if is_top_level => Self::StreamId,
            _ => return None,
        })
    }
}

/// What was picked out of one document.
#[derive(Default)]
pub(crate) struct Document {
    values: [Vec<u8>; Field::StreamId as usize + 1],
    pub(super) counts: Counts,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    /// The bytes of the strings that hold a model's answer, and of those that hold its reasoning.
    pub(super) answer_bytes: u64,
    pub(super) reasoning_bytes: u64,
    /// The items of a response's `output`, by their tool.
    pub(super) web_searches: u64,
    pub(super) file_searches: u64,
    pub(super) images: u64,
    pub(super) has_code: bool,
    /// Whether Gemini used maps or a data store, whose prices are not known.
    pub(super) has_other_grounding: bool,
}

/// What the string after a key is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Other,
    Answer,
    Reasoning,
    /// The type of an item of `output`, or of that item's action.
    Type,
}

impl Document {
    /// The JSON text of a field, or no bytes if it is absent.
    pub(crate) fn raw(&self, field: Field) -> &[u8] {
        self.values
            .get(field as usize)
            .map(|it| it.trim_ascii())
            .unwrap_or_default()
    }

    pub(crate) fn string(&self, field: Field) -> Option<String> {
        let text = Some(self.raw(field)).filter(|it| it.starts_with(b"\""))?;
        serde_json::from_slice(text).ok()
    }

    /// The event's `type`, or no bytes if it has none.
    pub(crate) fn kind(&self) -> &[u8] {
        match self.raw(Field::Type) {
            [b'"', kind @ .., b'"'] => kind,
            _ => &[],
        }
    }
}

/// Text between documents is ignored, so they may be in an array, or follow `data:`.
#[derive(Default)]
pub(crate) struct Scanner {
    document: Document,
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// The beginning of the latest string. At a colon, that is the key.
    string: Vec<u8>,
    role: Role,
    /// Whether the current item of `output` is a web search.
    in_search: bool,
    in_envelope: bool,
    in_candidates: bool,
    /// Within `output`, the depth of its items' members.
    item_depth: Option<usize>,
    /// The field whose value is passing, and its depth.
    capture: Option<(Field, usize)>,
}

impl Scanner {
    /// Abandons an incomplete document.
    pub(crate) fn reset(&mut self) {
        if self.depth > 0 {
            *self = Self::default();
        }
    }

    /// Consumes `data` up to the end of the next document, or else all of it.
    pub(crate) fn scan(&mut self, data: &mut &[u8]) -> Option<&Document> {
        while let Some((&byte, rest)) = data.split_first() {
            if self.in_string {
                self.read_string(data);
                continue;
            }
            *data = rest;
            if self.depth == 0 {
                if byte == b'{' {
                    self.document.values.iter_mut().for_each(Vec::clear);
                    self.document.counts = Counts::default();
                    self.depth = 1;
                }
                continue;
            }
            match self.capture {
                Some((_, depth)) if depth == self.depth && matches!(byte, b',' | b'}' | b']') => {
                    self.capture = None
                }
                Some(_) => self.keep(&[byte]),
                None if byte == b':' => {
                    let mut key = std::mem::take(&mut self.string);
                    self.begin_member(&key);
                    key.clear();
                    self.string = key;
                }
                // Most strings are keys that arrive whole, and those need no copy.
                None if byte == b'"' && self.role == Role::Other => {
                    if let Some(key) = take_key(data) {
                        self.string.clear();
                        self.begin_member(key);
                        continue;
                    }
                }
                None => {}
            }
            match byte {
                b'"' => {
                    self.in_string = true;
                    self.string.clear();
                }
                b'{' | b'[' => (self.depth, self.role) = (self.depth + 1, Role::Other),
                b'}' | b']' => (self.depth, self.role) = (self.depth - 1, Role::Other),
                b',' => self.role = Role::Other,
                _ => {}
            }
            if self.depth == 0 {
                return Some(&self.document);
            }
        }
        None
    }

    /// Consumes a string up to its next quote or backslash. `data` is not empty.
    fn read_string(&mut self, data: &mut &[u8]) {
        let was_escaped = std::mem::take(&mut self.is_escaped);
        let length = match was_escaped {
            true => 1,
            false => memchr::memchr2(b'"', b'\\', data).map_or(data.len(), |at| at + 1),
        };
        let (mut part, rest) = data.split_at(length);
        *data = rest;
        self.keep(part);
        match part {
            _ if was_escaped => {}
            [content @ .., b'"'] => (part, self.in_string) = (content, false),
            _ => self.is_escaped = part.ends_with(b"\\"),
        }
        match self.role {
            Role::Answer => self.document.counts.answer_bytes += part.len() as u64,
            Role::Reasoning => self.document.counts.reasoning_bytes += part.len() as u64,
            Role::Other | Role::Type => append(&mut self.string, part, MAX_KEY_BYTES),
        }
        if self.role == Role::Type && !self.in_string {
            self.count_item();
        }
    }

    fn count_item(&mut self) {
        let (counts, is_item) = (
            &mut self.document.counts,
            self.item_depth == Some(self.depth),
        );
        match (is_item, self.string.as_slice()) {
            (true, b"web_search_call") => counts.web_searches += 1,
            (true, b"file_search_call") => counts.file_searches += 1,
            (true, b"image_generation_call") => counts.images += 1,
            (true, b"code_interpreter_call" | b"shell_call") => counts.has_code = true,
            // The search tool also reads pages, which is free.
            (false, b"open_page" | b"find_in_page" | b"find")
                if std::mem::take(&mut self.in_search) =>
            {
                counts.web_searches = counts.web_searches.saturating_sub(1);
            }
            _ => {}
        }
        if is_item {
            self.in_search = self.string == b"web_search_call";
        }
    }

    fn begin_member(&mut self, key: &[u8]) {
        self.role = match key {
            b"content" | b"text" | b"delta" | b"partial_json" | b"arguments" | b"refusal"
            | b"reasoning_content" => Role::Answer,
            b"thinking" | b"reasoning" => Role::Reasoning,
            b"type"
                if self
                    .item_depth
                    .is_some_and(|depth| (depth..=depth + 1).contains(&self.depth)) =>
            {
                Role::Type
            }
            _ => Role::Other,
        };
        let field = match self.depth {
            1 => {
                self.in_envelope = matches!(key, b"message" | b"response" | b"interaction");
                self.in_candidates = key == b"candidates";
                Field::named(key, true)
            }
            2 if self.in_envelope => Field::named(key, false),
            2 if key == b"container" => Some(Field::Container),
            4 if self.in_candidates && key == b"webSearchQueries" => Some(Field::SearchQueries),
            4 if self.in_candidates && key == b"imageSearchQueries" => Some(Field::ImageQueries),
            6 if self.in_candidates && matches!(key, b"maps" | b"retrievedContext") => {
                self.document.counts.has_other_grounding = true;
                return;
            }
            _ => return,
        };
        self.item_depth = (key == b"output").then_some(self.depth + 2);
        self.capture = field.map(|field| (field, self.depth));
        if let Some(value) = self.captured() {
            value.clear();
        }
    }

    fn captured(&mut self) -> Option<&mut Vec<u8>> {
        self.document.values.get_mut(self.capture?.0 as usize)
    }

    fn keep(&mut self, part: &[u8]) {
        if let Some(value) = self.captured() {
            append(value, part, MAX_VALUE_BYTES);
        }
    }
}

/// Consumes the rest of a string and the colon after it, if `data` begins with both and the string
/// has no escape.
fn take_key<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (key, rest) = data.split_at(memchr::memchr2(b'"', b'\\', data)?);
    *data = rest.strip_prefix(b"\":")?;
    Some(key)
}

fn append(to: &mut Vec<u8>, part: &[u8], limit: usize) {
    to.extend_from_slice(part.get(..limit - to.len()).unwrap_or(part));
}
