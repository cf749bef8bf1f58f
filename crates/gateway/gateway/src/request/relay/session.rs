//! The responses in progress on a WebSocket. Budgets are looked up at each use, so a new one applies too.
//!
//! In the Responses API, each `response.create` is a call with its own reservation. The server
//! answers those with the same `stream_id` in order.

use std::{io, time::Duration};

use bytes::Bytes;
use chancery_connection::{Refusal, WEBSOCKET, operations::Operation};
use parking_lot::Mutex;

use crate::{
    agents::Reservation,
    budgets::{Charge, CoveringBudgets, Funds},
    metering::{
        Endpoint, Estimate, FUNDING_INTERVAL, Meter,
        object::Object,
        scanner::{Document, Field},
    },
    recording::{OpenRecord, Summary},
    refusals::{BODY_TOO_LARGE, BUDGET_EXHAUSTED, TOO_MANY_STREAMS},
    request::stages::Socket,
};

const MAX_OPEN_RESPONSES: usize = 128;

pub(super) struct Session {
    pub(super) socket: Socket,
    responses: Mutex<Responses>,
}

#[derive(Default)]
struct Responses {
    /// In the order in which they were requested.
    open: Vec<OpenResponse>,
    /// The estimate of the latest request, for a response that the server starts by itself.
    latest: Estimate,
    /// Whether a response has been cut, which ends the socket.
    is_stopped: bool,
}

struct OpenResponse {
    stream_id: String,
    has_started: bool,
    record: OpenRecord,
}

impl Responses {
    fn find(&self, stream_id: &str, has_started: bool) -> Option<usize> {
        self.open
            .iter()
            .position(|it| it.stream_id == stream_id && it.has_started == has_started)
    }
}

fn generate(model: &str) -> Operation {
    match model {
        "" => Operation::new("generate").with_any("model"),
        model => Operation::new("generate").with("model", model),
    }
}

impl Session {
    pub(super) fn new(socket: Socket) -> Self {
        Self {
            socket,
            responses: Mutex::default(),
        }
    }

    fn budgets(&self) -> CoveringBudgets {
        let budgets = &self.socket.shared.connections.budgets;
        budgets
            .covering(&self.socket.stream.connection.spec.name, &self.socket.token)
            .at_host(&self.socket.host)
    }

    /// Fails if a budget has been set under which the handshake would have been refused.
    pub(super) fn check_countable(&self) -> io::Result<()> {
        match self.socket.is_uncountable && self.budgets().counts_tokens() {
            true => Err(io::ErrorKind::PermissionDenied.into()),
            false => Ok(()),
        }
    }

    /// Takes buffer memory for the next frame of an agent's message.
    pub(super) async fn buffer(
        &self,
        mut memory: Reservation,
        read: usize,
        next: usize,
    ) -> Result<Reservation, Refusal> {
        let limit = self.socket.shared.limits.model_request_bytes();
        if read.saturating_add(next) > limit {
            return Err(BODY_TOO_LARGE.because(format!(
                "a message may have at most {limit} bytes: send less, or raise `--max-buffered-body-bytes`"
            )));
        }
        self.socket.agent.wait_for_memory(&mut memory, next).await?;
        Ok(memory)
    }

    /// Takes an agent's message through the stages. The error is the event to answer with instead.
    pub(super) async fn admit(&self, payload: &mut Vec<u8>) -> Result<(), String> {
        let message = Bytes::from(std::mem::take(payload));
        let envelope = Object::parse(&message).and_then(|object| {
            // This copy only labels the call. Rules and budgets read the model in `Socket::admit`.
            let model = object.string("model").unwrap_or_default();
            Ok((object.string("type")?, object.string("stream_id")?, model))
        });
        let endpoint = match envelope.as_ref().map(|(kind, ..)| kind.as_str()) {
            Ok("response.create") => Endpoint::Countable(Endpoint::RESPONSE),
            // If this leads to a response, as steering does, that reserves when it starts.
            Ok(kind) if kind.starts_with("response.") => Endpoint::Free,
            // The server may read it as a request, so it is counted as a call.
            Err(_) if !self.budgets().counts_tokens() => Endpoint::Countable(Endpoint::RESPONSE),
            _ => Endpoint::Uncountable,
        };
        let (_, stream_id, model) = envelope.unwrap_or_default();
        let mut summary = self.summary();
        let admitted = self
            .socket
            .admit(message.clone(), endpoint, &mut summary)
            .await;
        *payload = message.into();
        // A connection without built-in operations has none for it.
        if summary.operations.is_empty() {
            summary.operations.push(generate(&model));
        }
        let opened = admitted.and_then(|(charge, mut estimate)| match endpoint {
            Endpoint::Countable(_) => {
                estimate.usage.model = model;
                self.open(&stream_id, charge, estimate, &summary)
            }
            _ => Ok(()),
        });
        opened.map_err(|refusal| self.refuse(&refusal, &stream_id, summary))
    }

    /// Begins to meter a response that has been reserved for.
    fn open(
        &self,
        stream_id: &str,
        charge: Charge,
        estimate: Estimate,
        summary: &Summary,
    ) -> Result<(), Refusal> {
        let mut responses = self.responses.lock();
        if responses.open.len() >= MAX_OPEN_RESPONSES {
            return Err(TOO_MANY_STREAMS.because(format!(
                "this WebSocket has {MAX_OPEN_RESPONSES} unfinished responses: wait for one, or open another WebSocket"
            )));
        }
        let (shared, connection) = (&self.socket.shared, &self.socket.stream.connection);
        let mut record = self.record(summary);
        record.accept();
        record.set_status(http::StatusCode::OK);
        let prices = shared.connections.budgets.prices(&connection.spec.name);
        responses.latest = estimate.continued();
        let mut meter = Meter::new(Endpoint::RESPONSE.format, estimate, charge, prices);
        if responses.open.iter().any(|it| it.stream_id == stream_id) {
            meter.queue();
        }
        record.meter = Some(Box::new(meter));
        responses.open.push(OpenResponse {
            stream_id: stream_id.to_owned(),
            has_started: false,
            record,
        });
        Ok(())
    }

    /// Keeps the reservations of the running responses ahead of them. Returns only if one is cut, with
    /// the event that says why.
    pub(super) async fn keep_funded(&self) -> String {
        loop {
            tokio::time::sleep(FUNDING_INTERVAL).await;
            let mut responses = self.responses.lock();
            let cut = responses.open.iter_mut().find_map(|response| {
                match response.record.meter.as_mut()?.fund() {
                    Funds::Refused(refusal) => Some((refusal, response.stream_id.clone())),
                    _ => None,
                }
            });
            if let Some((refusal, stream_id)) = cut {
                responses.is_stopped = true;
                for mut response in responses.open.drain(..) {
                    response.record.fail(&refusal.reason);
                }
                self.socket.stream.connection.meters.count_refusal(&refusal);
                return error_event(&refusal, &stream_id);
            }
        }
    }

    /// Whether a response has outrun its reservations, so that no more must be read for now.
    pub(super) fn is_paused(&self) -> bool {
        let mut responses = self.responses.lock();
        let mut meters = responses
            .open
            .iter_mut()
            .filter_map(|it| it.record.meter.as_mut());
        meters.any(|meter| matches!(meter.fund_if_due(), Funds::Paused | Funds::Refused(_)))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.responses.lock().is_stopped
    }

    /// Reads a server's event, and settles the response that it ends. Fails if the server has
    /// started a response that the budgets cannot pay for.
    pub(super) async fn observe(&self, event: &Document) -> Result<(), Refusal> {
        let (kind, stream_id) = (
            event.kind(),
            event.string(Field::StreamId).unwrap_or_default(),
        );
        if kind == b"response.created" {
            let unrequested = {
                let mut responses = self.responses.lock();
                responses
                    .open
                    .retain(|it| !it.has_started || it.stream_id != stream_id);
                responses
                    .find(&stream_id, false)
                    .is_none()
                    .then(|| responses.latest.clone())
            };
            if let Some(mut estimate) = unrequested {
                estimate.usage.input = estimate.usage.input.max(1);
                estimate.usage.model = event.string(Field::Model).unwrap_or(estimate.usage.model);
                let charge = self.budgets().reserve(Some(&mut estimate)).await?;
                let mut summary = self.summary();
                summary.operations.push(generate(&estimate.usage.model));
                self.open(&stream_id, charge, estimate, &summary)?;
            }
        }
        let mut responses = self.responses.lock();
        let (running, waiting) = (
            responses.find(&stream_id, true),
            responses.find(&stream_id, false),
        );
        // An agent can provoke an error with another message, so an error that may be the agent's
        // fault never ends a running response.
        let (index, is_last) = match kind {
            b"response.completed" | b"response.incomplete" | b"response.failed" => {
                (running.or(waiting), true)
            }
            b"error" if waiting.is_some() => (waiting, true),
            b"error" => (running, event.raw(Field::Status).starts_with(b"5")),
            _ => (running.or(waiting), false),
        };
        if let Some(index) = index
            && let Some(response) = responses.open.get_mut(index)
            && let Some(meter) = &mut response.record.meter
        {
            if kind == b"response.created" {
                response.has_started = true;
                meter.start();
            }
            meter.report.read(event);
            meter.advance();
            if is_last {
                meter.report.complete();
                responses.open.remove(index);
                let next = responses
                    .open
                    .iter_mut()
                    .find(|it| it.stream_id == stream_id && !it.has_started);
                next.and_then(|it| it.record.meter.as_mut())
                    .into_iter()
                    .for_each(|it| it.start());
            }
        }
        Ok(())
    }

    /// How long to read on if the agent hangs up now. `None` if no budget waits for usage.
    pub(super) fn read_on_for(&self) -> Option<Duration> {
        self.responses
            .lock()
            .open
            .iter()
            .filter_map(|it| it.record.meter.as_ref()?.read_on_for())
            .max()
    }

    /// What the records of all messages have in common.
    pub(super) fn summary(&self) -> Summary {
        Summary {
            method: WEBSOCKET.to_owned(),
            host: self.socket.host.clone(),
            issued: self.socket.stream.issued.get().cloned(),
            ..Summary::default()
        }
    }

    fn record(&self, summary: &Summary) -> OpenRecord {
        let Socket {
            shared,
            token,
            stream,
            ..
        } = &self.socket;
        OpenRecord::new(&shared.verifier, token, Some(&stream.connection), summary)
    }

    /// Records a refusal, and returns it as an `error` event of the Responses API.
    pub(super) fn refuse(
        &self,
        refusal: &Refusal,
        stream_id: &str,
        mut summary: Summary,
    ) -> String {
        if summary.operations.is_empty() {
            summary.operations.push(generate(""));
        }
        self.socket.stream.connection.meters.count_refusal(refusal);
        self.record(&summary).fail(&refusal.reason);
        error_event(refusal, stream_id)
    }
}

fn error_event(refusal: &Refusal, stream_id: &str) -> String {
    let (status, kind) = match refusal.status.as_u16() {
        // Codex does not show the message of a 429.
        _ if refusal.reason == BUDGET_EXHAUSTED.as_str() => (402, "invalid_request_error"),
        429 => (429, "rate_limit_error"),
        status @ 500.. => (status, "api_error"),
        status => (status, "invalid_request_error"),
    };
    refusal.socket_event(status, kind, stream_id)
}
