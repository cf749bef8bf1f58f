//! A request body that can be sent again while little of it has been read. It streams: a request
//! does not wait for the end of its body.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// How many bytes of a body are kept so that it can be sent again.
pub const MAX_REPLAY_BYTES: usize = 1 << 20;
/// The memory that each kept chunk takes in addition to its bytes.
const CHUNK_OVERHEAD: usize = size_of::<Bytes>();
/// A shorter chunk is copied, because it would keep a much larger read buffer alive.
const MIN_SHARED_BYTES: usize = 8 << 10;

/// A request's body. Dropping it stops the recording, and lets the last attempt finish.
pub struct Replay(Arc<Mutex<Recording>>);

struct Recording {
    source: UnsyncBoxBody<Bytes, BoxError>,
    length: Option<u64>,
    /// Everything that was read from the source. `None` once something was not kept.
    chunks: Option<Vec<Bytes>>,
    bytes: usize,
    /// Nothing more is kept once `bytes` exceeds this.
    limit: usize,
    is_complete: bool,
    /// The number of the only attempt that may read.
    attempt: u32,
    waker: Option<Waker>,
}

impl Replay {
    /// Records `source` as it is read.
    pub fn new<B>(source: B) -> Self
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(Arc::new(Mutex::new(Recording {
            length: source.size_hint().exact(),
            is_complete: source.is_end_stream(),
            source: source.map_err(Into::into).boxed_unsync(),
            chunks: Some(Vec::new()),
            bytes: 0,
            limit: MAX_REPLAY_BYTES,
            attempt: 0,
            waker: None,
        })))
    }

    /// The body from its beginning, or `None` if too much of it was sent. The previous attempt ends
    /// with an error.
    pub fn attempt(&self) -> Option<Attempt> {
        let mut recording = self.0.lock();
        recording.chunks.as_ref()?;
        recording.attempt += 1;
        if let Some(waker) = recording.waker.take() {
            waker.wake();
        }
        Some(Attempt {
            recording: self.0.clone(),
            number: recording.attempt,
            position: 0,
            remaining: recording.length,
        })
    }

    /// Reads the whole body, unless it is larger than [`MAX_REPLAY_BYTES`]. It can be sent
    /// afterwards in either case.
    pub async fn peek(&self) -> Option<Vec<u8>> {
        let mut attempt = self.attempt()?;
        let mut bytes = Vec::new();
        while self.0.lock().bytes <= MAX_REPLAY_BYTES {
            match attempt.frame().await {
                Some(frame) => bytes.extend_from_slice(frame.ok()?.data_ref()?),
                None => return Some(bytes),
            }
        }
        None
    }

    /// Whether there is no body.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let recording = self.0.lock();
        recording.is_complete && recording.bytes == 0
    }

    /// Reads about `wanted` bytes from the beginning, even beyond [`MAX_REPLAY_BYTES`], and returns
    /// them and whether they are the whole body. It can be sent afterwards. A whole body is copied at most
    /// once: later calls and attempts share that copy.
    pub async fn read_ahead(&self, wanted: usize) -> (Bytes, bool) {
        let limit = self.0.lock().limit.max(wanted);
        self.0.lock().limit = limit;
        let Some(mut attempt) = self.attempt() else {
            return (Bytes::new(), false);
        };
        let (mut chunks, mut length) = (Vec::new(), 0);
        let is_complete = loop {
            if length >= wanted || length + attempt.position * CHUNK_OVERHEAD > limit {
                break attempt.is_end_stream();
            }
            let frame = attempt.frame().await;
            match frame.map(|frame| frame.ok()?.into_data().ok()) {
                Some(Some(data)) => {
                    length += data.len();
                    // The recording's chunk, unlike a short `data`, keeps no read buffer alive.
                    let kept = self.0.lock().chunk(chunks.len()).cloned();
                    chunks.push(kept.unwrap_or(data));
                }
                end => break end.is_none(),
            }
        };
        if let [only] = chunks.as_slice() {
            return (only.clone(), is_complete);
        }
        let (bytes, mut recording) = (Bytes::from(chunks.concat()), self.0.lock());
        if is_complete
            && recording.attempt == attempt.number
            && let Some(kept) = recording.chunks.as_mut().filter(|it| !it.is_empty())
        {
            *kept = vec![bytes.clone()];
        }
        (bytes, is_complete)
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        self.0.lock().bytes = usize::MAX;
    }
}

/// One transmission of a [`Replay`].
pub struct Attempt {
    recording: Arc<Mutex<Recording>>,
    number: u32,
    /// The number of chunks that were returned.
    position: usize,
    remaining: Option<u64>,
}

impl Recording {
    fn poll_source(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.waker = Some(cx.waker().clone());
        let frame = ready!(Pin::new(&mut self.source).poll_frame(cx));
        match frame
            .as_ref()
            .map(|frame| frame.as_ref().map(Frame::data_ref))
        {
            None => self.is_complete = true,
            Some(Ok(Some(data))) if self.bytes <= self.limit => {
                self.bytes += data.len() + CHUNK_OVERHEAD;
                if let Some(chunks) = &mut self.chunks {
                    chunks.push(match data.len() < MIN_SHARED_BYTES {
                        true => Bytes::copy_from_slice(data),
                        false => data.clone(),
                    });
                }
                self.is_complete = self.source.is_end_stream();
            }
            // The body is too large, has trailers or has failed, so it cannot be sent again.
            Some(_) => self.chunks = None,
        }
        Poll::Ready(frame)
    }

    fn chunk(&self, position: usize) -> Option<&Bytes> {
        self.chunks.as_ref()?.get(position)
    }
}

impl Body for Attempt {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let mut recording = this.recording.lock();
        if recording.attempt != this.number {
            return Poll::Ready(Some(Err("the request is being sent again".into())));
        }
        let frame = match recording.chunk(this.position) {
            Some(chunk) => Some(Ok(Frame::data(chunk.clone()))),
            None if recording.is_complete => None,
            None => ready!(recording.poll_source(cx)),
        };
        if let Some(data) = frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref()) {
            this.position += 1;
            this.remaining = (this.remaining).map(|it| it.saturating_sub(data.len() as u64));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let recording = self.recording.lock();
        let is_current = recording.attempt == self.number;
        is_current && recording.is_complete && recording.chunk(self.position).is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A body of unknown length. `None` is an error.
    struct Chunks(VecDeque<Option<Bytes>>);

    impl Body for Chunks {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            let frame = |chunk: Option<Bytes>| chunk.map(Frame::data).ok_or_else(|| "cut".into());
            Poll::Ready(self.0.pop_front().map(frame))
        }
    }

    fn replay(chunks: &[Option<&[u8]>]) -> Replay {
        let chunks = chunks.iter().map(|it| it.map(Bytes::copy_from_slice));
        Replay::new(Chunks(chunks.collect()))
    }

    async fn read(attempt: Option<Attempt>) -> Bytes {
        attempt.unwrap().collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn a_second_attempt_gets_the_whole_body_and_the_first_an_error() {
        let body = replay(&[Some(b"a"), Some(b"b")]);
        let mut first = body.attempt().unwrap();
        first.frame().await.unwrap().unwrap();
        assert_eq!(read(body.attempt()).await, "ab");
        assert!(!first.is_end_stream() && first.frame().await.unwrap().is_err());
        assert_eq!(body.peek().await.unwrap(), b"ab");
    }

    #[tokio::test]
    async fn a_large_body_is_sent_whole_once_and_is_not_kept() {
        let chunk = vec![7; MAX_REPLAY_BYTES / 2];
        let body = replay(&[Some(&*chunk); 5]);
        assert!(body.peek().await.is_none());
        assert_eq!(read(body.attempt()).await.len(), 5 * chunk.len());
        assert!(body.attempt().is_none());
    }

    #[tokio::test]
    async fn a_body_that_was_read_ahead_is_copied_once() {
        let body = replay(&[Some(b"a"), Some(b"b"), Some(b"c")]);
        assert_eq!(body.read_ahead(2).await, ("ab".into(), false));
        let (first, is_complete) = body.read_ahead(10).await;
        assert!(first == "abc" && is_complete);
        let (second, is_complete) = body.read_ahead(10).await;
        assert!(second.as_ptr() == first.as_ptr() && is_complete);
        assert_eq!(read(body.attempt()).await, "abc");
        assert_eq!(read(body.attempt()).await, "abc");
    }

    #[tokio::test]
    async fn a_truncated_body_is_not_read_as_complete() {
        let body = replay(&[Some(b"a"), Some(b"b"), None]);
        assert_eq!(body.read_ahead(10).await, ("ab".into(), false));
        assert!(body.attempt().is_none());
    }

    #[tokio::test]
    async fn a_truncated_body_is_never_sent_as_complete() {
        let body = replay(&[Some(b"a"), None]);
        assert!(body.peek().await.is_none());
        assert!(body.attempt().is_none());
    }
}
