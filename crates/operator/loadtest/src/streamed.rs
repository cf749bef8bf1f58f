//! Requests over a stream: credential checks, and echoes of the same size.

use chancery_client::{
    Client, reasons,
    v1::{
        self, check_stream_response::Outcome, revocation_service_client::RevocationServiceClient,
    },
};
use prost::Message as _;
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, ServerReflectionResponse,
    server_reflection_client::ServerReflectionClient, server_reflection_request::MessageRequest,
};

use crate::pipeline::Pipeline;

pub(crate) type Checks = Pipeline<v1::CheckStreamRequest, v1::CheckStreamResponse>;
pub(crate) type Echoes = Pipeline<ServerReflectionRequest, ServerReflectionResponse>;

pub(crate) fn checks(client: Client) -> Checks {
    Pipeline::over(client, |channel, requests| {
        Box::pin(async move {
            RevocationServiceClient::new(channel)
                .check_stream(requests)
                .await
        })
    })
}

/// Checks a batch. Returns its size if all credentials are valid, or else the first failure's
/// reason.
pub(crate) async fn check(checks: &Checks, batch: &[v1::Credential]) -> Result<u64, String> {
    let answer = checks.send(request(batch)).await?;
    match answer.outcome {
        None => Err(reasons::NO_OUTCOME.to_owned()),
        Some(Outcome::Refusal(refusal)) => Err(refusal.reason),
        Some(Outcome::Batch(batch)) => match batch.results.iter().find(|result| !result.in_force) {
            None => Ok(batch.results.len() as u64),
            Some(result) => Err(result.reason.clone()),
        },
    }
}

/// Uses gRPC reflection as an echo service: its response for an unknown type contains little but
/// the request.
pub(crate) fn echoes(client: Client) -> Echoes {
    Pipeline::over(client, |channel, requests| {
        Box::pin(async move {
            ServerReflectionClient::new(channel)
                .server_reflection_info(requests)
                .await
        })
    })
}

/// Has the node echo a message as large as the encoded batch. Returns the number of credentials in
/// the batch.
pub(crate) async fn echo(echoes: &Echoes, batch: &[v1::Credential]) -> Result<u64, String> {
    let text = "x".repeat(request(batch).encoded_len());
    let sent = ServerReflectionRequest {
        message_request: Some(MessageRequest::AllExtensionNumbersOfType(text)),
        ..ServerReflectionRequest::default()
    };
    let answer = echoes.send(sent.clone()).await?;
    if answer.original_request == Some(sent) {
        Ok(batch.len() as u64)
    } else {
        Err(reasons::NO_ECHO.to_owned())
    }
}

fn request(batch: &[v1::Credential]) -> v1::CheckStreamRequest {
    v1::CheckStreamRequest {
        credentials: batch.to_vec(),
        ..v1::CheckStreamRequest::default()
    }
}
