//! The bodies of a request and of its response. The caller's authorization is checked at every
//! frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use super::{
    authorization::{Authorization, Revalidator},
    quota_counter::QuotaSlots,
    refusal::Refusal,
};
use crate::request_log::{CURRENT, RequestLog};

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// When the caller's authorization is checked.
enum Guard {
    /// For a unary request: at each frame.
    Frames(Arc<Authorization>),
    /// For a stream of mints: at each frame, as fully as for a new call. The response body ends an
    /// idle stream.
    Mints(Arc<Authorization>),
    /// For another stream: at each frame, and also while no frame comes.
    Always(Revalidator),
}

impl Guard {
    fn poll_refusal(&mut self, cx: &mut Context<'_>) -> Poll<Refusal> {
        match self {
            Self::Always(revalidator) => revalidator.poll_refusal(cx),
            Self::Frames(authorization) | Self::Mints(authorization) => match authorization.check()
            {
                Ok(()) => Poll::Pending,
                Err(refusal) => Poll::Ready(refusal),
            },
        }
    }
}

/// The body that a service reads. It fails with the refusal once the caller is no longer
/// authorized, and the service never sees a later message.
pub(super) struct CheckedRequestBody {
    inner: Body,
    guard: Guard,
    has_ended: bool,
}

impl CheckedRequestBody {
    pub(super) fn single(inner: Body, authorization: Arc<Authorization>) -> Body {
        Body::new(Self {
            inner,
            guard: Guard::Frames(authorization),
            has_ended: false,
        })
    }

    pub(super) fn stream(inner: Body, authorization: Arc<Authorization>) -> Body {
        let guard = if authorization.route().is_mint_stream() {
            Guard::Mints(authorization)
        } else {
            Guard::Always(Revalidator::new(authorization))
        };
        Body::new(Self {
            inner,
            guard,
            has_ended: false,
        })
    }

    fn refuse(&mut self, refusal: Refusal) -> Polled {
        self.has_ended = true;
        self.inner = Body::empty();
        Poll::Ready(Some(Err(refusal.into())))
    }
}

impl HttpBody for CheckedRequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(refusal) = self.guard.poll_refusal(cx) {
            return self.refuse(refusal);
        }
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        // The empty frame that closes a stream is no use of the key.
        if let (Guard::Mints(authorization), Poll::Ready(Some(Ok(frame)))) = (&self.guard, &polled)
            && frame.data_ref().is_some_and(|data| !data.is_empty())
            && let Err(refusal) = authorization.check_run()
        {
            return self.refuse(refusal);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// The body that a client reads. It holds the request's slots until it ends. The body of a
/// stream ends, with the refusal in its trailers, once the caller is no longer authorized: the
/// service's own body is dropped, with everything that it has not sent yet.
pub(super) struct CheckedResponseBody {
    inner: Body,
    revalidator: Option<Revalidator>,
    slots: Option<QuotaSlots>,
    log: Option<Arc<RequestLog>>,
    has_ended: bool,
}

impl CheckedResponseBody {
    pub(super) fn wrap(
        inner: Body,
        revalidator: Option<Revalidator>,
        slots: Option<QuotaSlots>,
        log: Option<Arc<RequestLog>>,
    ) -> Body {
        Body::new(Self {
            inner,
            revalidator,
            slots,
            log,
            has_ended: false,
        })
    }

    fn poll_checked(&mut self, cx: &mut Context<'_>) -> Polled {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if let Some(revalidator) = &mut self.revalidator
            && let Poll::Ready(refusal) = revalidator.poll_refusal(cx)
        {
            self.end();
            super::layer::record(&refusal);
            return Poll::Ready(Some(Ok(Frame::trailers(trailers(refusal)))));
        }
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        match &polled {
            Poll::Ready(None | Some(Err(_))) => self.end(),
            Poll::Ready(Some(Ok(frame))) if frame.is_trailers() => self.end(),
            _ => {}
        }
        polled
    }

    fn end(&mut self) {
        self.has_ended = true;
        self.inner = Body::empty();
        self.revalidator = None;
        self.slots = None;
    }
}

impl HttpBody for CheckedResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match self.log.clone() {
            None => self.poll_checked(cx),
            log => CURRENT.sync_scope(log, || self.poll_checked(cx)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // A stream may end early, so it promises no length.
        match self.revalidator {
            Some(_) => SizeHint::default(),
            None => self.inner.size_hint(),
        }
    }
}

fn trailers(refusal: Refusal) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let code = refusal.code;
    if Status::from(refusal).add_header(&mut trailers).is_err() {
        trailers.clear();
        // The texts did not fit a header; the code always does.
        drop(Status::new(code, "").add_header(&mut trailers));
    }
    trailers
}
