//! An upstream server's body, in the form that the meter and the scrubber can read.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use chancery_connection::Received;
use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};

use super::messages::Messages;
use crate::{
    body::Cut,
    hygiene,
    inflate::{Coding, Inflater},
};

/// The codings that the agent would decompress itself. Only for those does it get the same data if
/// the gateway does so.
#[derive(Clone, Copy)]
pub(crate) struct AcceptedCodings {
    gzip: bool,
    deflate: bool,
}

impl AcceptedCodings {
    pub(crate) fn of(request: &HeaderMap) -> Self {
        let accepts = |name: &[u8]| {
            hygiene::members(request, &header::ACCEPT_ENCODING).any(|it| it.starts_with(name))
        };
        Self {
            gzip: accepts(b"gzip"),
            deflate: accepts(b"deflate"),
        }
    }
}

pub(crate) enum Decoder {
    Content(Inflater),
    Messages(Messages),
}

impl Decoder {
    /// A decoder for a body that is compressed in an accepted coding. Adjusts the headers.
    pub(crate) fn for_content(headers: &mut HeaderMap, accepted: AcceptedCodings) -> Option<Self> {
        let mut codings = headers.get_all(header::CONTENT_ENCODING).iter();
        let coding = Coding::named(codings.next()?.as_bytes())?;
        let is_accepted = match coding {
            Coding::Gzip => accepted.gzip,
            Coding::Deflate => accepted.deflate,
        };
        if !is_accepted || codings.next().is_some() {
            return None;
        }
        for name in [
            "content-encoding",
            "content-length",
            "content-digest",
            "content-md5",
            "x-goog-hash",
        ] {
            headers.remove(name);
        }
        Some(Self::Content(Inflater::new(coding)))
    }

    /// A decoder for a body of length-prefixed messages. Adjusts the headers.
    pub(crate) fn for_messages(headers: &mut HeaderMap, max_inflated_bytes: usize) -> Option<Self> {
        let messages = Messages::of(headers, max_inflated_bytes)?;
        headers.remove(header::CONTENT_LENGTH);
        Some(Self::Messages(messages))
    }

    /// Consumes at least one byte of `input`, and returns a bounded amount of output.
    pub(crate) fn step(&mut self, input: &mut Bytes) -> io::Result<Vec<u8>> {
        match self {
            Self::Content(inflater) => inflater.step(input),
            Self::Messages(messages) => messages.step(input),
        }
    }

    /// Fails if the input was incomplete.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        match self {
            Self::Content(inflater) => inflater.finish(),
            Self::Messages(messages) if messages.is_between_messages() => Ok(()),
            Self::Messages(_) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

pub(crate) struct Decoded {
    /// `None` once it has been closed.
    body: Option<Received>,
    decoder: Option<Box<Decoder>>,
    /// What the decoder has yet to read. `None` until data arrives.
    input: Option<Bytes>,
}

impl Decoded {
    pub(crate) fn new(body: Received, decoder: Option<Decoder>) -> Self {
        Self {
            body: Some(body),
            decoder: decoder.map(Box::new),
            input: None,
        }
    }

    /// Cancels the upstream request.
    pub(super) fn close(&mut self) {
        self.body = None;
    }

    /// Whether the data so far ends with a whole message. The server may now wait for a reply to it.
    pub(super) fn is_between_messages(&self) -> bool {
        matches!(self.decoder.as_deref(), Some(Decoder::Messages(it)) if it.is_between_messages())
    }
}

impl Body for Decoded {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(Some(Err(Cut::Failed)));
        };
        let mut poll = || Pin::new(&mut *body).poll_frame(cx).map_err(|_| Cut::Failed);
        let Some(decoder) = &mut this.decoder else {
            return poll();
        };
        let undecodable = |error: io::Error| {
            tracing::warn!(%error, "cannot decode a response to check it for the secret");
            Cut::Failed
        };
        loop {
            if let Some(input) = this.input.as_mut().filter(|it| !it.is_empty()) {
                let output = decoder.step(input).map_err(undecodable)?;
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
            match ready!(poll()).transpose()?.map(Frame::into_data) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => this.input = Some(data),
                last => {
                    if this.input.is_some() {
                        decoder.finish().map_err(undecodable)?;
                    }
                    return Poll::Ready(last.and_then(Result::err).map(Ok));
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.decoder.is_none() && self.body.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        match self.decoder {
            Some(_) => SizeHint::default(),
            None => self.body.as_ref().map(Body::size_hint).unwrap_or_default(),
        }
    }
}
