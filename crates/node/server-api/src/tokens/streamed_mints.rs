//! Records metrics and traces for each mint of a stream, as if it were a separate request.

use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use chancery_server_listener::{
    caller::{Identity, record_duration},
    spans::StreamedRequest,
};
use chancery_wire::v1::{MintStreamRequest, MintStreamResponse, mint_stream_response::Outcome};
use tonic::{Code, Status};

const MINT_STREAM: &str = "/chancery.v1.TokenService/MintStream";

pub(super) type Answer = Result<MintStreamResponse, Status>;

/// The timer of a batch, and the spans of its requests.
pub(super) struct Observation {
    began: BootTime,
    spans: Vec<Option<StreamedRequest>>,
}

impl Observation {
    pub(super) fn begin(caller: &Identity, requests: &[Result<MintStreamRequest, Status>]) -> Self {
        let spans = StreamedRequest::now().map_or_else(Vec::new, |arrived| {
            let spans = requests.iter().map(|request| {
                let traceparent = request.as_ref().map_or("", |request| &request.traceparent);
                StreamedRequest::begin(MINT_STREAM, caller, traceparent, arrived)
            });
            spans.collect()
        });
        let began = SystemClock::boot();
        Self { began, spans }
    }

    /// Records the outcomes, and returns `answers` unchanged.
    pub(super) fn end(self, answers: Vec<Answer>) -> Vec<Answer> {
        let took = SystemClock::boot().since(self.began).unwrap_or_default();
        record_duration(MINT_STREAM, took, answers.len());
        for (span, answer) in self.spans.into_iter().zip(&answers) {
            if let Some(span) = span {
                span.end(code_of(answer));
            }
        }
        answers
    }
}

fn code_of(answer: &Answer) -> Code {
    match answer {
        Ok(MintStreamResponse {
            outcome: Some(Outcome::Refusal(refusal)),
            ..
        }) => Code::from_i32(refusal.code),
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}
