//! Records metrics and traces for each mint of a stream, as if it were a separate request.

use chancery_machine::SystemClock;
use chancery_server_listener::{
    caller::{Identity, record_duration},
    spans::StreamedRequest,
};
use chancery_wire::v1::{MintStreamRequest, MintStreamResponse, mint_stream_response::Outcome};
use tonic::{Code, Status};

use super::request_batch::RequestBatch;

const MINT_STREAM: &str = "/chancery.v1.TokenService/MintStream";

type Answer = Result<MintStreamResponse, Status>;

/// Runs `answer` on a batch, and records metrics and a span for each request.
pub(super) async fn observed<F: Future<Output = Vec<Answer>>>(
    caller: &Identity,
    request_batch: RequestBatch<MintStreamRequest>,
    answer: impl FnOnce(RequestBatch<MintStreamRequest>) -> F,
) -> Vec<Answer> {
    let began = SystemClock::boot();
    let spans = StreamedRequest::now().map(|arrived| {
        let requests = request_batch.requests.iter();
        let spans = requests.map(|request| {
            let traceparent = request.as_ref().map_or("", |request| &request.traceparent);
            StreamedRequest::begin(MINT_STREAM, caller, traceparent, arrived)
        });
        spans.collect::<Vec<_>>()
    });
    let answers = answer(request_batch).await;
    record_duration(
        MINT_STREAM,
        SystemClock::boot().since(began).unwrap_or_default(),
        answers.len(),
    );
    for (span, answer) in spans.into_iter().flatten().zip(&answers) {
        if let Some(span) = span {
            span.end(code_of(answer));
        }
    }
    answers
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
