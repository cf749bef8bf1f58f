//! Finds the JSON documents in a response's body, according to its content type.

use chancery_connection::sse;

use super::{apis::bedrock::EventStream, report::Report, scanner::Scanner};

pub(crate) struct Reader {
    framing: Framing,
    scanner: Scanner,
}

enum Framing {
    /// One document, or an array or sequence of them.
    Json,
    /// Server-sent events, with one document in a line.
    Lines(sse::Splitter),
    Aws(EventStream),
}

impl Reader {
    pub(crate) fn new(content_type: &[u8]) -> Self {
        let media_type = content_type
            .split(|byte| *byte == b';')
            .next()
            .unwrap_or_default();
        let framing = match media_type.trim_ascii().to_ascii_lowercase().as_slice() {
            _ if sse::is_event_stream(content_type) => Framing::Lines(sse::Splitter::default()),
            b"application/vnd.amazon.eventstream" => Framing::Aws(EventStream::default()),
            _ => Framing::Json,
        };
        Self {
            framing,
            scanner: Scanner::default(),
        }
    }

    pub(super) const fn has_server_sent_events(&self) -> bool {
        matches!(self.framing, Framing::Lines(_))
    }

    pub(crate) fn read(&mut self, data: &[u8], report: &mut Report) {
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
            Framing::Lines(lines) => lines
                .split(data)
                .for_each(|(part, ends_line)| scan(part, ends_line)),
        }
    }
}
