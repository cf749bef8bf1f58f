//! Applies budgets to an open WebSocket. They are looked up at each use, so a new one applies too.
//!
//! In the Responses API, each `response.create` is a call with its own reservation. The server
//! answers those with the same `stream_id` in order.

use std::{io, sync::Arc, time::Duration};

use chancery_client::Accepted;
use chancery_connection::{Refusal, WEBSOCKET, operations};
use parking_lot::Mutex;
use serde_json::json;

use crate::{
    agents::{Agent, Reservation},
    budgets::CoveringBudgets,
    connections::Connection,
    metering::{
        Estimate, Meter, Operation,
        object::Object,
        scanner::{Document, Field},
        uncountable,
    },
    providers::Issued,
    recording::OpenRecord,
    refusals::{BODY_TOO_LARGE, BUDGET_EXHAUSTED, TOO_MANY_STREAMS},
    request::Summary,
    shared::Shared,
};

const MAX_OPEN_RESPONSES: usize = 128;

pub(crate) struct Session {
    pub(crate) shared: Arc<Shared>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) agent: Arc<Agent>,
    pub(crate) token: Accepted,
    pub(crate) issued: Option<Arc<Issued>>,
    pub(crate) host: String,
    /// Whether a token or money budget would have refused the handshake.
    pub(crate) is_uncountable: bool,
    /// Whether this is the Responses API.
    pub(crate) has_responses: bool,
    /// Set if an operation rule allowed the handshake.
    pub(crate) rules: Option<super::MessageRules>,
    pub(crate) responses: Mutex<Responses>,
}

#[derive(Default)]
pub(crate) struct Responses {
    /// In the order in which they were requested.
    open: Vec<OpenResponse>,
    /// The estimate of the latest request, for a response that the server starts by itself.
    latest: Estimate,
}

struct OpenResponse {
    stream_id: String,
    has_started: bool,
    meter: Meter,
}

impl Responses {
    fn find(&self, stream_id: &str, has_started: bool) -> Option<usize> {
        self.open
            .iter()
            .position(|it| it.stream_id == stream_id && it.has_started == has_started)
    }
}

impl Session {
    fn budgets(&self) -> CoveringBudgets<'_> {
        let budgets = &self.shared.connections.budgets;
        budgets
            .covering(&self.connection.spec.name, &self.token)
            .at_host(&self.host)
    }

    /// Fails if a budget has been set under which the handshake would have been refused.
    pub(super) fn check_countable(&self) -> io::Result<()> {
        match self.is_uncountable && self.budgets().counts_tokens() {
            true => Err(io::ErrorKind::PermissionDenied.into()),
            false => Ok(()),
        }
    }

    /// Takes buffer memory for the next part of an agent's message.
    pub(super) fn buffer(
        &self,
        memory: &mut Reservation,
        read: usize,
        next: usize,
    ) -> Result<(), Refusal> {
        let limit = self.shared.limits.model_request_bytes();
        if read + next > limit {
            return Err(BODY_TOO_LARGE.because(format!(
                "a message may have at most {limit} bytes: send less, or raise `--max-buffered-body-bytes`"
            )));
        }
        self.agent.reserve(memory, next)
    }

    /// Reserves for an agent's message that is about to be sent. The error is the event to answer
    /// with instead.
    pub(super) async fn admit(&self, message: &[u8]) -> Result<(), String> {
        let permitted = self
            .rules
            .as_ref()
            .map(|it| it.check(&self.connection, &self.token, message));
        let message = Object::parse(message);
        let stream_id = message
            .as_ref()
            .ok()
            .and_then(|it| it.string("stream_id").ok());
        let stream_id = stream_id.unwrap_or_default();
        let model = message.as_ref().ok().and_then(|it| it.string("model").ok());
        let model = model.unwrap_or_default();
        if let Some(Err(refusal)) = permitted {
            return Err(self.refuse(&refusal, &stream_id, &model));
        }
        let kind = message.as_ref().ok().and_then(|it| it.string("type").ok());
        let estimate = match kind.as_deref() {
            Some("response.create") | None => message.and_then(|message| {
                message.string("type")?;
                message.string("stream_id")?;
                Estimate::of_object(Operation::RESPONSE, &message)
            }),
            // If this leads to a response, as steering does, that reserves when it starts.
            Some(kind) if kind.starts_with("response.") => return Ok(()),
            Some(_) if !self.budgets().counts_tokens() => return Ok(()),
            Some(_) => Err(uncountable(
                "a message must be an event of the Responses API",
            )),
        };
        self.open(&stream_id, estimate)
            .await
            .map_err(|refusal| self.refuse(&refusal, &stream_id, &model))
    }

    async fn open(
        &self,
        stream_id: &str,
        estimate: Result<Estimate, Refusal>,
    ) -> Result<(), Refusal> {
        let budgets = self.budgets();
        let estimate = match budgets.counts_tokens() {
            true => estimate?,
            false => estimate.unwrap_or_default(),
        };
        if self.responses.lock().open.len() >= MAX_OPEN_RESPONSES {
            return Err(TOO_MANY_STREAMS.because(format!(
                "this WebSocket has {MAX_OPEN_RESPONSES} unfinished responses: wait for one, or open another WebSocket"
            )));
        }
        let mut charge = budgets.reserve(Some(&estimate.usage)).await?;
        charge.sent();
        let mut record = self.record(&estimate.usage.model);
        record.accept();
        record.set_status(http::StatusCode::OK);
        record.expect_usage(
            self.shared
                .connections
                .budgets
                .prices(&self.connection.spec.name),
            charge.reserved_money(),
        );
        let mut responses = self.responses.lock();
        responses.open.push(OpenResponse {
            stream_id: stream_id.to_owned(),
            has_started: false,
            meter: Meter::new(
                Operation::RESPONSE,
                self.connection.clone(),
                charge,
                estimate.is_bounded,
                record,
            ),
        });
        responses.latest = Estimate {
            is_bounded: false,
            ..estimate
        };
        Ok(())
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
                self.open(&stream_id, Ok(estimate)).await?;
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
        {
            response.has_started |= kind == b"response.created";
            response.meter.report.read(event);
            if is_last {
                response.meter.report.complete();
                responses.open.remove(index);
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
            .filter_map(|it| it.meter.read_on_for())
            .max()
    }

    /// The record of one response.
    fn record(&self, model: &str) -> OpenRecord {
        let generate = operations::Operation::new("generate");
        let operation = if model.is_empty() {
            generate.with_any("model")
        } else {
            generate.with("model", model)
        };
        let summary = Summary {
            method: WEBSOCKET.to_owned(),
            host: self.host.clone(),
            operations: vec![operation],
            issued: self.issued.clone(),
            ..Summary::default()
        };
        OpenRecord::new(
            &self.shared.verifier,
            &self.token,
            Some(&self.connection),
            &summary,
        )
    }

    /// Records a refusal, and returns it as an `error` event of the Responses API.
    pub(super) fn refuse(&self, refusal: &Refusal, stream_id: &str, model: &str) -> String {
        self.connection.meters.count_refusal(refusal);
        self.record(model).fail(&refusal.reason);
        let (status, kind) = match refusal.status.as_u16() {
            // Codex does not show the message of a 429.
            _ if refusal.reason == BUDGET_EXHAUSTED.as_str() => (402, "invalid_request_error"),
            429 => (429, "rate_limit_error"),
            status @ 500.. => (status, "api_error"),
            status => (status, "invalid_request_error"),
        };
        let (code, message) = (
            refusal.reason.to_ascii_lowercase(),
            format!("Chancery: {}", refusal.message),
        );
        let error = json!({ "type": kind, "code": code, "message": message, "param": null });
        let mut event = json!({ "type": "error", "status": status, "error": error });
        if let Some(event) = event.as_object_mut().filter(|_| !stream_id.is_empty()) {
            event.insert("stream_id".to_owned(), stream_id.into());
        }
        event.to_string()
    }
}
