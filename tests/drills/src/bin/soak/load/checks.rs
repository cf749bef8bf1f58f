//! Services that verify and check tokens, all of which must be valid.

use std::time::Duration;

use chancery_client::v1;
use chancery_tests::agent::AUDIENCE;
use futures::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use v1::{check_stream_response::Outcome, revocation_service_client::RevocationServiceClient};

use super::{Load, MintedToken, each};

const VERIFY_EVERY: Duration = Duration::from_millis(15);
const CHECK_EVERY: Duration = Duration::from_millis(15);
const BATCH_EVERY: Duration = Duration::from_millis(200);
/// The number of credentials in each `CheckStream` message.
const BATCH: usize = 40;
const BATCHES: u64 = 60;

/// Calls `Verify` on valid tokens until the load ends, and counts refusals as failures.
pub async fn verify(load: &Load<'_>) {
    let mut pace = each(VERIFY_EVERY);
    for turn in 0.. {
        pace.tick().await;
        if load.is_over() {
            return;
        }
        let Some(token) = load.choose() else { continue };
        let shop = &load.shops[turn % load.shops.len()];
        let verifying = async { shop.verify_token(verification(token)).await };
        if let Some(answer) = load.ask("verify", verifying).await {
            let valid = answer.verdict() == v1::verify_response::Verdict::Valid;
            load.must("verify: valid", valid, answer.reason);
        }
    }
}

pub fn verification(token: MintedToken) -> v1::VerifyRequest {
    v1::VerifyRequest {
        token: token.token,
        audience: AUDIENCE.to_owned(),
        certificate_sha256: token.certificate,
        min_revision: token.min_revision,
    }
}

/// Calls `Check` on valid tokens until the load ends, and counts refusals as failures.
pub async fn check(load: &Load<'_>) {
    let mut pace = each(CHECK_EVERY);
    for turn in 0.. {
        pace.tick().await;
        if load.is_over() {
            return;
        }
        let Some(token) = load.choose() else { continue };
        let request = v1::CheckRequest {
            credential: Some(v1::check_request::Credential::Token(token.token)),
            min_revision: token.min_revision,
        };
        let shop = &load.shops[turn % load.shops.len()];
        let checking = async { shop.check_token(request).await };
        if let Some(answer) = load.ask("check", checking).await {
            load.must("check: in force", answer.in_force, answer.reason);
        }
    }
}

/// Checks tokens in batches, at one node after the other.
pub async fn check_streams(load: &Load<'_>) {
    for turn in 0.. {
        if load.is_over() {
            return;
        }
        match check_stream(load, turn % 3).await {
            Err(status) if status.code() == Code::Unavailable => {
                load.skip("check stream");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            outcome => drop(load.ask("check stream", async { outcome }).await),
        }
    }
}

async fn check_stream(load: &Load<'_>, position: usize) -> Result<(), tonic::Status> {
    let (asking, asked) = tokio::sync::mpsc::channel(1);
    let channel = load.shops[position].channel().unwrap();
    let mut client = RevocationServiceClient::new(channel);
    let answers = client.check_stream(ReceiverStream::new(asked)).await?;
    let mut answers = answers.into_inner();
    let mut pace = each(BATCH_EVERY);
    for sequence in 0..BATCHES {
        pace.tick().await;
        if load.is_over() {
            break;
        }
        let tokens: Vec<MintedToken> = (0..BATCH).filter_map(|_| load.choose()).collect();
        let Some(newest) = tokens.last() else {
            continue;
        };
        let request = v1::CheckStreamRequest {
            sequence,
            min_revision: newest.min_revision.clone(),
            credentials: tokens.iter().map(credential).collect(),
        };
        if asking.send(request).await.is_err() {
            break;
        }
        let answer = answers.next().await;
        count_results(
            load,
            answer.ok_or_else(|| tonic::Status::aborted("it ended"))??,
        );
    }
    drop(asking);
    Ok(())
}

fn credential(token: &MintedToken) -> v1::Credential {
    v1::Credential {
        credential: Some(v1::credential::Credential::Token(token.token.clone())),
    }
}

fn count_results(load: &Load<'_>, answer: v1::CheckStreamResponse) {
    match answer.outcome {
        Some(Outcome::Batch(batch)) => {
            for checked in batch.results {
                if checked.refusal.is_some() {
                    load.skip("check stream: in force");
                    continue;
                }
                load.must("check stream: in force", checked.in_force, checked.reason);
            }
        }
        Some(Outcome::Refusal(refusal)) => load.must("check stream: batch", false, refusal.reason),
        None => load.must("check stream: batch", false, "no outcome"),
    }
}
