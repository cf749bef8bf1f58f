//! Response bodies. A relayed body is scrubbed, and ends with an error unless it is complete.
//!
//! ```text
//! upstream ─► decompress ─► meter ─► scrub ─► trim to the range ─► agent
//! ```

mod decoded;
mod hang_up;
pub(crate) mod links;
mod messages;
mod range;
#[cfg(test)]
mod tests;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use chancery_connection::Refusal;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Either, Full};
use tokio::time::{Sleep, sleep_until};

pub(crate) use self::{
    decoded::{AcceptedCodings, Decoded, Decoder},
    hang_up::{LingeringBody, LingeringRequest, MustFinish},
    range::{RangeRequest, Trim},
};
use crate::{
    body::{Cut, Stream},
    budgets::Funds,
    hygiene,
    metering::{BodyMeter, Meter},
    recording::{OpenRecord, OutcomeReader},
    scrub::Held,
    upstream::Lease,
};

/// A body that the gateway generated, or an upstream server's body.
pub(crate) type ResponseBody = Either<Full<Bytes>, LingeringBody>;

pub(crate) struct Relayed {
    body: Decoded,
    trim: Option<Trim>,
    lease: Lease,
    stream: Arc<Stream>,
    held: Held,
    /// Set until the response of a model call has ended.
    meter: Option<Box<(BodyMeter, OpenRecord)>>,
    /// Set while the body may still say that a change failed.
    outcome: Option<Box<OutcomeReader>>,
    /// Fires at the maximum stream age. Created only when the body first has to wait for data.
    timer: Option<Pin<Box<Sleep>>>,
    /// The trailers or the error to return after the last data frame.
    ending: Option<Ending>,
    /// Wakes the reader of a stream whose reservations grow.
    reader: Option<Waker>,
}

enum Ending {
    Complete(Option<Box<HeaderMap>>),
    Cut(Cut),
    /// The gateway has ended a model's stream, and this is the rest.
    Stopped(Bytes),
}

impl Relayed {
    pub(crate) const fn new(
        body: Decoded,
        trim: Option<Trim>,
        lease: Lease,
        stream: Arc<Stream>,
        meter: Option<Box<(BodyMeter, OpenRecord)>>,
        outcome: Option<Box<OutcomeReader>>,
    ) -> Self {
        Self {
            body,
            trim,
            lease,
            stream,
            held: Held::new(),
            meter,
            outcome,
            timer: None,
            ending: None,
            reader: None,
        }
    }

    /// How long to read on for the usage if the agent hangs up now.
    pub(crate) fn read_on_for(&self) -> Option<Duration> {
        self.meter.as_ref()?.1.meter.as_ref()?.read_on_for()
    }

    /// The meter, if its reservations grow with the response.
    fn growing_meter(&mut self) -> Option<&mut Meter> {
        self.meter
            .as_mut()?
            .1
            .meter
            .as_deref_mut()
            .filter(|it| it.grows())
    }

    /// Keeps the reservations ahead while nothing is read. Returns whether they still grow.
    fn fund(&mut self) -> bool {
        let Some(meter) = self.growing_meter() else {
            return false;
        };
        let was_paused = meter.is_paused();
        match meter.fund() {
            Funds::Refused(refusal) => self.stop(&refusal),
            _ if was_paused => {}
            _ => return true,
        }
        self.reader.take().into_iter().for_each(Waker::wake);
        true
    }

    /// Cancels the upstream request, and ends the stream with the API's own error.
    fn stop(&mut self, refusal: &Refusal) {
        self.body.close();
        let event = self.meter.take().and_then(|mut metered| {
            metered.1.fail(&refusal.reason);
            metered.0.ending(refusal)
        });
        self.stream.connection.meters.count_refusal(refusal);
        self.ending = Some(match event {
            Some(event) => {
                Ending::Stopped(self.stream.scrubber().chunk(&mut self.held, event, true))
            }
            None => Ending::Cut(Cut::Failed),
        });
    }

    /// Polls the next scrubbed chunk, which may be empty. Sets `ending` after the last chunk.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Cut>> {
        let funds = self.growing_meter().map(Meter::fund_if_due);
        if funds.is_some()
            && self
                .reader
                .as_ref()
                .is_none_or(|it| !it.will_wake(cx.waker()))
        {
            self.reader = Some(cx.waker().clone());
        }
        let polled = match funds {
            Some(Funds::Refused(refusal)) => {
                self.stop(&refusal);
                return Poll::Ready(Ok(Bytes::new()));
            }
            Some(Funds::Paused) => Poll::Pending,
            _ => Pin::new(&mut self.body).poll_frame(cx),
        };
        if let Some(ended) = self.lease.socket().ended() {
            return Poll::Ready(Err(Cut::Ended(ended)));
        }
        if self.stream.is_too_old() {
            return Poll::Ready(Err(Cut::TooOld));
        }
        let Poll::Ready(frame) = polled else {
            let deadline = self.stream.deadline;
            let timer = self
                .timer
                .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            return timer.as_mut().poll(cx).map(|()| Err(Cut::TooOld));
        };
        let scrubber = self.stream.scrubber();
        let frame = frame.transpose()?;
        let mut data = match frame.map(Frame::into_data) {
            Some(Ok(data)) => {
                self.ending = self.body.is_end_stream().then_some(Ending::Complete(None));
                data
            }
            last => {
                let mut trailers = last.and_then(|frame| frame.err()?.into_trailers().ok());
                if let Some(trailers) = &mut trailers {
                    hygiene::clean_response(trailers);
                    scrubber.headers(trailers);
                }
                self.ending = Some(Ending::Complete(trailers.map(Box::new)));
                Bytes::new()
            }
        };
        if let Some(outcome) = &mut self.outcome
            && (!outcome.push(&data) || self.ending.is_some())
        {
            self.outcome = None;
        }
        if let Some((body, record)) = self.meter.as_deref_mut()
            && let Some(meter) = &mut record.meter
        {
            data = body.pass(meter, data, self.ending.is_some());
        }
        // Settle the charge before the agent sees the end of the response, so that the unused part
        // of the reservation is available to its next call.
        if self.ending.is_some() {
            self.meter = None;
        }
        let is_last = self.ending.is_some() || self.body.is_between_messages();
        let mut data = scrubber.chunk(&mut self.held, data, is_last);
        if let Some(trim) = &mut self.trim {
            data = trim.apply(data);
        }
        Poll::Ready(Ok(data))
    }
}

impl Body for Relayed {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        let this = self.get_mut();
        loop {
            match &mut this.ending {
                Some(Ending::Complete(trailers)) => {
                    return Poll::Ready(trailers.take().map(|it| Ok(Frame::trailers(*it))));
                }
                Some(Ending::Cut(cut)) => {
                    return Poll::Ready(Some(Err(std::mem::replace(cut, Cut::Failed))));
                }
                Some(Ending::Stopped(rest)) => {
                    let rest = std::mem::take(rest);
                    this.ending = Some(Ending::Complete(None));
                    return Poll::Ready(Some(Ok(Frame::data(rest))));
                }
                None => {}
            }
            match std::task::ready!(this.poll_data(cx)) {
                Ok(data) if data.is_empty() => {}
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(cut) => {
                    this.stream.count(&cut);
                    (this.meter, this.outcome) = (None, None);
                    this.ending = Some(Ending::Cut(cut));
                    // At an error hyper discards what it has buffered, so let it write first.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.ending {
            Some(ending) => matches!(ending, Ending::Complete(None)),
            None => self.held.len() == 0 && self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        if let Some(trim) = &self.trim {
            return SizeHint::with_exact(trim.remaining());
        }
        if self.meter.as_ref().is_some_and(|it| it.0.changes_length())
            || matches!(self.ending, Some(Ending::Stopped(_)))
        {
            return SizeHint::default();
        }
        let rest = self.body.size_hint().exact();
        let exact = rest.map(|rest| rest.saturating_add(self.held.len() as u64));
        exact.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
