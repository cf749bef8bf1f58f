//! Finds the JSON documents in a response's body, according to its content type.

use super::{apis::bedrock::EventStream, report::Report, scanner::Scanner};

pub(crate) struct Reader {
    framing: Framing,
    scanner: Scanner,
}

enum Framing {
    /// One document, or an array or sequence of them.
    Json,
    /// Server-sent events, with one document in a line.
    Lines,
    Aws(EventStream),
}

impl Reader {
    pub(crate) fn new(content_type: &[u8]) -> Self {
        let media_type = content_type
            .split(|byte| *byte == b';')
            .next()
            .unwrap_or_default();
        let framing = match media_type.trim_ascii().to_ascii_lowercase().as_slice() {
            b"text/event-stream" => Framing::Lines,
            b"application/vnd.amazon.eventstream" => Framing::Aws(EventStream::default()),
            _ => Framing::Json,
        };
        Self {
            framing,
            scanner: Scanner::default(),
        }
    }

    pub(super) const fn has_server_sent_events(&self) -> bool {
        matches!(self.framing, Framing::Lines)
    }

    pub(crate) fn read(&mut self, mut data: &[u8], report: &mut Report) {
        let mut scan = |mut text: &[u8], is_end: bool| {
            while let Some(document) = self.scanner.scan(&mut text) {
                report.read(document);
            }
            if is_end {
                self.scanner.reset();
            }
        };
        match &mut self.framing {
            Framing::Json => scan(data, false),
            Framing::Aws(events) => events.read(data, |event| scan(event, true)),
            Framing::Lines => {
                while let Some(end) = memchr::memchr2(b'\n', b'\r', data) {
                    let (line, rest) = data.split_at(end + 1);
                    scan(line, true);
                    data = rest;
                }
                scan(data, false);
            }
        }
    }
}
