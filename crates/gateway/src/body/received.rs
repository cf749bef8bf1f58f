//! A body from the network that ends cleanly only if its sender finished it.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::Version;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;

use super::Cut;

/// hyper reports an HTTP/2 reset or shutdown with the code `NO_ERROR` as the end of the body.
pub(crate) struct Received {
    body: Incoming,
    is_http2: bool,
}

impl Received {
    pub(crate) fn new(body: Incoming, version: Version) -> Self {
        let is_http2 = version == Version::HTTP_2;
        Self { body, is_http2 }
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            None if self.is_http2 && !self.body.is_end_stream() => Some(Err(Cut::Failed)),
            frame => frame.map(|frame| frame.map_err(|_| Cut::Failed)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::upstream::tests::{DATA, HEADERS, RST_STREAM, answered, frame};

    #[tokio::test]
    async fn a_reset_without_an_error_code_does_not_complete_a_body() {
        const END_STREAM: u8 = 1;
        const END_HEADERS: u8 = 4;
        const STATUS_200: u8 = 0x88;
        for (flags, is_complete) in [(0, false), (END_STREAM, true)] {
            let frames = [
                frame(HEADERS, END_HEADERS, 1, &[STATUS_200]),
                frame(DATA, flags, 1, b"part"),
                frame(RST_STREAM, 0, 1, &[0; 4]),
            ];
            let body = answered(&frames.concat()).await.unwrap().into_body();
            let read = Received::new(body, Version::HTTP_2).collect().await;
            assert_eq!(read.is_ok(), is_complete);
        }
    }
}
