//! Asks for usage in a stream of completions, and hides the result from a client that did not ask.
//! Such a client may read `choices[0]` of every event, and the event with the usage has no choices.

use std::sync::LazyLock;

use bytes::Bytes;
use chancery_connection::{
    Refusal,
    operations::models::{Metered, Metering},
    sse,
};
use memchr::memmem::Finder;

use super::{
    apis::openai,
    object::{LazyObject, Object},
    uncountable,
};

/// A longer line passes unchanged.
const MAX_LINE_BYTES: usize = 64 << 10;
static USAGE_KEY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"usage\":"));

/// Whether a stream of this operation has usage only on request.
pub(crate) fn is_opt_in(operation: Metered<'_>, host: &str) -> bool {
    operation.metering == Metering::Completion && !openai::always_streams_usage(host)
}

/// Whether the host is OpenAI's own, and not a compatible server.
pub(crate) fn is_openai(host: &str) -> bool {
    host == "api.openai.com" || host.ends_with(".api.openai.com")
}

/// The body with `stream_options.include_usage`, if it asks for a stream without that.
pub(crate) fn request(body: &LazyObject<'_>) -> Result<Option<Vec<u8>>, Refusal> {
    let body = body.get()?;
    if body.flag("stream")? != Some(true)
        || body.flag("stream_options.include_usage")? == Some(true)
    {
        return Ok(None);
    }
    let options = body.raw("stream_options")?.unwrap_or(b"{}");
    if options.len() > MAX_LINE_BYTES {
        return Err(uncountable("`stream_options` may have at most 64 KiB"));
    }
    let options = Object::parse(options)?.with("include_usage", b"true")?;
    body.with("stream_options", &options).map(Some)
}

/// Removes the event with the usage, and `"usage":null` from the other events.
#[derive(Default)]
pub(crate) struct Filter {
    lines: sse::Splitter,
    /// The beginning of an incomplete line.
    line: Vec<u8>,
    is_line_too_long: bool,
    /// Whether the last line was removed, so that the blank line after it must be too.
    has_removed: bool,
}

impl Filter {
    pub(crate) fn apply(&mut self, data: &[u8], is_last: bool) -> Bytes {
        let mut output = Vec::with_capacity(self.line.len() + data.len());
        for (part, ends_line) in self.lines.split(data) {
            if self.is_line_too_long || self.line.len() + part.len() > MAX_LINE_BYTES {
                output.append(&mut self.line);
                output.extend_from_slice(part);
                (self.is_line_too_long, self.has_removed) = (!ends_line, false);
                continue;
            }
            self.line.extend_from_slice(part);
            if ends_line {
                self.end_line(&mut output);
            }
        }
        if is_last {
            self.end_line(&mut output);
        }
        output.into()
    }

    fn end_line(&mut self, output: &mut Vec<u8>) {
        let (line, follows_removed) = (self.line.as_slice(), std::mem::take(&mut self.has_removed));
        match USAGE_KEY.find(line).map(|at| around_null(line, at)) {
            Some(Some((before, after))) => {
                output.extend_from_slice(before);
                output.extend_from_slice(after);
            }
            Some(None) if has_only_usage(line) => self.has_removed = true,
            None if follows_removed && line.trim_ascii().is_empty() => {}
            _ => output.extend_from_slice(line),
        }
        self.line.clear();
    }
}

/// The text before and after the `usage` member at `at` and its comma, if its value is null.
fn around_null(line: &[u8], at: usize) -> Option<(&[u8], &[u8])> {
    let (before, member) = line.split_at_checked(at)?;
    let after = member
        .strip_prefix(USAGE_KEY.needle())?
        .trim_ascii_start()
        .strip_prefix(b"null")?;
    match before.trim_ascii_end() {
        [before @ .., b','] => Some((before, after)),
        [.., b'{'] => Some((before, after.strip_prefix(b",")?)),
        _ => None,
    }
}

fn has_only_usage(line: &[u8]) -> bool {
    let Some(Ok(event)) = sse::data(line).map(Object::parse) else {
        return false;
    };
    matches!(
        (event.raw("usage"), event.raw("choices"), event.raw("error")),
        (Ok(Some(_)), Ok(None | Some(b"[]")), Ok(None))
    )
}
