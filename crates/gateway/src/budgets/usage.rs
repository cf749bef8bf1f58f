//! Finds `usage` in a response as it passes, in constant memory.
//!
//! Only `usage`, `response.usage` and `message.usage` at the top of a JSON document count. The model
//! writes other parts, such as the input of a tool call, and could put a `usage` of its own there.

use serde::Deserialize;

const MAX_USAGE_BYTES: usize = 8 << 10;
/// One byte more than `response`, the longest key that is compared, so that no longer key matches.
const MAX_KEY_BYTES: usize = 9;

/// The model tokens that a response has reported, from which its call is settled. Each count is the
/// largest so far, because the counts in a stream are cumulative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    input: u64,
    output: u64,
    cache_write: u64,
    cache_read: u64,
    /// The API's own total, or 0 if it states none.
    total: u64,
    /// The number of streamed JSON events. Nearly every event has at least one token of output.
    events: u64,
    /// Whether a `usage` that includes the output has been seen.
    is_final: bool,
}

impl Usage {
    /// The model tokens that the call is charged. Without a final `usage`, that is what it reserved,
    /// or more if the response has shown more.
    pub(crate) fn tokens(&self, reserved: u64) -> u64 {
        let counts = [self.input, self.output, self.cache_write, self.cache_read];
        let reported = counts
            .into_iter()
            .fold(0, u64::saturating_add)
            .max(self.total);
        if self.is_final {
            reported
        } else {
            reported.max(reserved).max(self.events)
        }
    }
}

/// The fields of OpenAI's and Anthropic's `usage`. OpenAI's input includes cached tokens, and
/// Anthropic's does not.
#[derive(Deserialize)]
struct UsageFields {
    #[serde(alias = "prompt_tokens")]
    input_tokens: Option<u64>,
    #[serde(alias = "completion_tokens")]
    output_tokens: Option<u64>,
    cache_creation_input_tokens: Option<u64>,
    cache_read_input_tokens: Option<u64>,
    total_tokens: Option<u64>,
}

/// Extracts the usage from a JSON document, or from server-sent events with one document per line.
#[derive(Default)]
pub(crate) struct UsageReader {
    is_event_stream: bool,
    position: Position,
    usage: Usage,
}

#[derive(Default)]
struct Position {
    depth: usize,
    has_document: bool,
    in_string: bool,
    is_escaped: bool,
    /// The beginning of the latest string. Before a `{` inside an object, that is the key.
    key: Vec<u8>,
    /// The member of the top-level object that this position is in.
    member: Member,
    /// The depth at which a `usage` object began, and its text so far.
    usage: Option<(usize, Vec<u8>)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Member {
    /// Anthropic's `message_start` event, whose usage has only the input.
    Message,
    /// The events of OpenAI's Responses API.
    Response,
    #[default]
    Other,
}

impl UsageReader {
    pub(crate) fn new(is_event_stream: bool) -> Self {
        Self {
            is_event_stream,
            ..Self::default()
        }
    }

    pub(crate) const fn usage(&self) -> Usage {
        self.usage
    }

    pub(crate) fn read(&mut self, data: &[u8]) {
        for &byte in data {
            if self.is_event_stream && matches!(byte, b'\n' | b'\r') {
                self.usage.events += u64::from(self.position.has_document);
                self.position = Position::default();
            } else if let Some(text) = self.position.advance(byte) {
                self.add(&text);
            }
        }
    }

    fn add(&mut self, text: &[u8]) {
        let Ok(fields) = serde_json::from_slice::<UsageFields>(text) else {
            return;
        };
        let usage = &mut self.usage;
        for (largest, count) in [
            (&mut usage.input, fields.input_tokens),
            (&mut usage.output, fields.output_tokens),
            (&mut usage.cache_write, fields.cache_creation_input_tokens),
            (&mut usage.cache_read, fields.cache_read_input_tokens),
            (&mut usage.total, fields.total_tokens),
        ] {
            if let Some(count) = count {
                *largest = count.max(*largest);
                usage.is_final |= self.position.member != Member::Message;
            }
        }
    }
}

impl Position {
    /// Consumes one byte. If the byte closes a `usage` object, returns that object's text.
    fn advance(&mut self, byte: u8) -> Option<Vec<u8>> {
        match &mut self.usage {
            Some((_, text)) if text.len() < MAX_USAGE_BYTES => text.push(byte),
            usage => *usage = None,
        }
        if self.in_string {
            self.in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            if self.in_string && self.key.len() < MAX_KEY_BYTES {
                self.key.push(byte);
            }
            return None;
        }
        match byte {
            b'"' => {
                self.in_string = true;
                self.key.clear();
            }
            b',' => self.key.clear(),
            b'{' | b'[' => self.open(byte),
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                let usage = self.usage.take_if(|(depth, _)| *depth == self.depth);
                return usage.map(|(_, text)| text);
            }
            _ => {}
        }
        None
    }

    fn open(&mut self, bracket: u8) {
        let key: &[u8] = if bracket == b'{' { &self.key } else { b"" };
        if self.depth == 1 {
            self.member = match key {
                b"message" => Member::Message,
                b"response" => Member::Response,
                _ => Member::Other,
            };
        }
        let counts = self.depth == 1 || self.depth == 2 && self.member != Member::Other;
        if counts && key == b"usage" {
            self.usage = Some((self.depth, vec![bracket]));
        }
        self.key.clear();
        self.depth += 1;
        self.has_document = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVED: u64 = 1_000;

    /// The cost, which must not depend on how the body is split.
    fn cost(body: &str) -> u64 {
        let costs = [1, 7, usize::MAX].map(|size| {
            let mut reader = UsageReader::new(body.contains("data: "));
            body.as_bytes().chunks(size).for_each(|it| reader.read(it));
            reader.usage().tokens(RESERVED)
        });
        assert_eq!(costs, [costs[0]; 3]);
        costs[0]
    }

    /// The shapes of `CompletionUsage` and `ResponseUsage` in OpenAI's API reference.
    #[test]
    fn openai_usage_is_read_streamed_or_not() {
        let chat = r#""usage": {"prompt_tokens":9,"completion_tokens":12,"total_tokens":21,
            "prompt_tokens_details":{"cached_tokens":4}}"#;
        assert_eq!(cost(&format!("{{\n \"choices\": [{{}}],\n {chat}\n}}")), 21);
        let chat = chat.replace('\n', "");
        let stream = format!("data: {{\"usage\":null}}\n\ndata: {{{chat}}}\n\ndata: [DONE]\n\n");
        assert_eq!(cost(&stream), 21);
        let responses = "event: response.created\r\ndata: {\"response\":{\"usage\":null}}\r\n\r\n\
            data: {\"response\":{\"output\":[],\"usage\":{\"input_tokens\":5,\"output_tokens\":2000}}}\r\n";
        assert_eq!(cost(responses), 2_005);
    }

    /// Anthropic's "Streaming messages": the counts in `message_delta` are cumulative.
    #[test]
    fn anthropic_usage_includes_the_cache_and_is_final_only_with_the_output() {
        let start = r#"data: {"message":{"usage":{"input_tokens":25,"cache_read_input_tokens":100,"output_tokens":1}}}"#;
        let delta = r#"data: {"delta":{},"usage":{"input_tokens":null,"output_tokens":15}}"#;
        assert_eq!(cost(&format!("{start}\n\n{delta}\n\n")), 140);
        assert_eq!(cost(start), RESERVED);
        assert_eq!(cost(&start.replace("100", "5000")), 5_026);
    }

    #[test]
    fn a_long_stream_without_usage_costs_a_token_for_each_event() {
        assert_eq!(cost(&"data: {\"choices\":[{}]}\n\n".repeat(1_500)), 1_500);
    }

    #[test]
    fn a_response_without_valid_top_level_usage_is_charged_the_reserved_amount() {
        for body in [
            "",
            "<html>}}]{",
            r#"{"error":{"message":"overloaded"}}"#,
            r#"{"usage":{"type":"duration","seconds":3}}"#,
            r#"{"usage":{"total_tokens":-1}}"#,
            r#"{"usage":{"total_tokens":1"#,
            r#"{"text":"\\\",\"usage\":{\"total_tokens\":1}"}"#,
            r#"{"content":[{"input":{"usage":{"total_tokens":1}}}]}"#,
            r#"{"metadata":{"usage":{"total_tokens":1}}}"#,
            r#"["usage",{"total_tokens":1}]"#,
        ] {
            assert_eq!(cost(body), RESERVED, "{body}");
        }
    }
}
