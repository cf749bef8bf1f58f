//! The framing of server-sent events. A line ends with CRLF, LF or CR.

/// Whether a `Content-Type` is that of an event stream.
#[must_use]
pub fn is_event_stream(content_type: &[u8]) -> bool {
    let media_type = content_type.split(|byte| *byte == b';').next();
    media_type.is_some_and(|name| name.trim_ascii().eq_ignore_ascii_case(b"text/event-stream"))
}

/// The value of a `data` line, with the white space around it.
#[must_use]
pub fn data(line: &[u8]) -> Option<&[u8]> {
    line.strip_prefix(b"data:")
}

/// The lines of a complete text, with their line endings.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    Splitter::default().split(text).map(|(line, _)| line)
}

/// Splits a stream into lines, however it is cut into chunks. It copies nothing.
#[derive(Debug, Default)]
pub struct Splitter {
    /// Whether the last chunk ended with a CR, which an LF may follow.
    is_after_return: bool,
}

impl Splitter {
    /// The parts of `chunk`, with their line endings, and whether each completes a line.
    pub fn split<'a>(
        &mut self,
        mut chunk: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], bool)> + use<'a> {
        let ends_earlier_line =
            self.is_after_return && chunk.first().is_some_and(|byte| *byte != b'\n');
        if let Some(last) = chunk.last() {
            self.is_after_return = *last == b'\r';
        }
        let parts = std::iter::from_fn(move || {
            let end =
                memchr::memchr2(b'\n', b'\r', chunk).and_then(|at| match chunk.get(at..)? {
                    [b'\r'] => None,
                    [b'\r', b'\n', ..] => Some(at + 2),
                    _ => Some(at + 1),
                });
            let part = chunk.split_off(..end.unwrap_or(chunk.len()))?;
            (!part.is_empty()).then_some((part, end.is_some()))
        });
        ends_earlier_line
            .then_some((&[][..], true))
            .into_iter()
            .chain(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_do_not_depend_on_the_chunks() {
        let expected = ["a\r\n", "\r\n", "b\r", "\r", "c\n", "\n", "rest"];
        let text = expected.concat();
        for size in 1..=text.len() {
            let (mut splitter, mut found) = (Splitter::default(), vec![String::new()]);
            for chunk in text.as_bytes().chunks(size) {
                for (part, ends_line) in splitter.split(chunk) {
                    *found.last_mut().unwrap() += str::from_utf8(part).unwrap();
                    found.extend(ends_line.then(String::new));
                }
            }
            assert_eq!(found, expected, "{size}");
        }
    }
}
