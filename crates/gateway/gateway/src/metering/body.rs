//! Reads an HTTP response into its call's meter.

use bytes::{Bytes, BytesMut};
use chancery_connection::Refusal;
use http::{header, response::Parts};

use super::{Meter, reader::Reader, stream_usage::Filter};

/// A longer line is passed on before it is complete.
const MAX_HELD_BYTES: usize = 64 << 10;

pub(crate) struct BodyMeter {
    reader: Reader,
    filter: Option<Filter>,
    /// Set if the gateway may have to end the stream with an event of its own.
    lines: Option<WholeLines>,
}

/// Passes a stream on line by line, so that another event can follow at any time.
#[derive(Default)]
struct WholeLines {
    held: BytesMut,
    is_in_line: bool,
    /// Whether the last line was data, which only a blank line completes.
    is_in_event: bool,
}

impl WholeLines {
    fn apply(&mut self, mut data: Bytes, is_last: bool) -> Bytes {
        if self.held.is_empty() && data.ends_with(b"\n\n") {
            (self.is_in_line, self.is_in_event) = (false, false);
            return data;
        }
        let whole = memchr::memrchr2(b'\n', b'\r', &data).map_or(0, |at| at + 1);
        let is_too_long =
            whole == 0 && (self.is_in_line || self.held.len() + data.len() > MAX_HELD_BYTES);
        let rest = data.split_off(if is_last || is_too_long {
            data.len()
        } else {
            whole
        });
        if !self.held.is_empty() && (is_last || !data.is_empty()) {
            self.held.extend_from_slice(&data);
            data = self.held.split().freeze();
        }
        self.held.extend_from_slice(&rest);
        if let Some(line) = data.strip_suffix(b"\n") {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            let start = memchr::memrchr2(b'\n', b'\r', line).map_or(0, |at| at + 1);
            let is_data = line.get(start..).is_some_and(|it| it.starts_with(b"data"));
            self.is_in_event = is_data || start == 0 && self.is_in_line;
        }
        if !data.is_empty() {
            self.is_in_line = !data.ends_with(b"\n");
        }
        data
    }
}

impl BodyMeter {
    /// `hides_usage` says that the gateway asked for the usage, and the agent did not.
    pub(crate) fn new(meter: &mut Meter, head: &mut Parts, hides_usage: bool) -> Self {
        meter.report.read_head(head.status, &head.headers);
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let reader = Reader::new(content_type.map(|it| it.as_bytes()).unwrap_or_default());
        let has_events = reader.has_server_sent_events();
        let body = Self {
            reader,
            filter: (hides_usage && has_events).then(Filter::default),
            lines: (meter.grows() && has_events).then(WholeLines::default),
        };
        if body.changes_length() {
            head.headers.remove(header::CONTENT_LENGTH);
        }
        body
    }

    pub(crate) const fn changes_length(&self) -> bool {
        self.filter.is_some() || self.lines.is_some()
    }

    /// Reads the next part of the body, and returns what the agent gets of it.
    pub(crate) fn pass(&mut self, meter: &mut Meter, mut data: Bytes, is_last: bool) -> Bytes {
        self.reader.read(&data, &mut meter.report);
        if is_last {
            meter.report.complete();
        }
        meter.advance();
        if let Some(filter) = &mut self.filter {
            data = filter.apply(&data, is_last);
        }
        match &mut self.lines {
            Some(lines) => lines.apply(data, is_last),
            None => data,
        }
    }

    /// What ends the stream with this error. `None` if the client could not read it at this point.
    pub(crate) fn ending(&self, refusal: &Refusal) -> Option<Bytes> {
        let lines = self.lines.as_ref().filter(|it| !it.is_in_line)?;
        let separator = if lines.is_in_event { "\n" } else { "" };
        Some(format!("{separator}{}", refusal.stream_event()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_pass_and_nothing_is_lost_however_the_stream_is_split() {
        let stream = "event: a\r\ndata: {}\r\n\r\n: ping\n\ndata: {}\n\ndata: [DONE]";
        for size in 1..=stream.len() {
            let (mut lines, mut passed) = (WholeLines::default(), String::new());
            for chunk in stream.as_bytes().chunks(size) {
                passed +=
                    str::from_utf8(&lines.apply(Bytes::copy_from_slice(chunk), false)).unwrap();
                assert!(passed.is_empty() || passed.ends_with(['\r', '\n']));
                if !lines.is_in_line && passed.trim_end_matches(['\r', '\n']).ends_with("{}") {
                    let is_complete = passed.ends_with("\n\n") || passed.ends_with("\n\r\n");
                    assert!(is_complete || lines.is_in_event, "{passed:?}");
                }
            }
            passed += str::from_utf8(&lines.apply(Bytes::new(), true)).unwrap();
            assert_eq!(passed, stream);
        }
    }
}
