//! Sends the buffered calls to the cluster. Each batch is repeated unchanged until a node answers,
//! which lets the cluster count it once.

use std::{sync::Arc, time::Duration};

use chancery_wire::v1::{self, call_service_client::CallServiceClient};
use prost::Message;
use tonic::Code;

use super::{Calls, Phase, now_ms};
use crate::{call::Idempotence, client::Client, error::Error};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a node has refused reports as such, as a node of an earlier release does.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// How long the reporter keeps trying after its verifier was dropped.
const GRACE: Duration = Duration::from_secs(5);
/// A node reads messages of up to 64 KiB. The rest is for the batch's own fields.
const BATCH_BYTES: usize = 63 * 1024;
/// The most bytes that a field's tag and length add to it.
const FIELD_BYTES: usize = 4;

impl Calls {
    /// Reports calls until the verifier is dropped.
    pub(crate) async fn report(self: Arc<Self>, client: Client) {
        self.reached(Phase::Enforcing).await;
        let Ok(process) = getrandom::u64() else {
            tracing::error!("cannot report calls: the system provides no random numbers");
            return;
        };
        let mut reporter = Reporter {
            client,
            process,
            sequence: 0,
            dropped: 0,
            last_warning: String::new(),
        };
        let giving_up = async {
            self.reached(Phase::Closed).await;
            tokio::time::sleep(GRACE).await;
        };
        tokio::select! {
            () = reporter.run(&self) => {}
            () = giving_up => {}
        }
    }
}

struct Reporter {
    client: Client,
    process: u64,
    sequence: u64,
    /// The calls that were lost, and that no node has been told about.
    dropped: u64,
    last_warning: String,
}

impl Reporter {
    async fn run(&mut self, calls: &Calls) {
        let mut pause = INTERVAL;
        loop {
            let is_last = tokio::select! {
                () = calls.reached(Phase::Closed) => true,
                () = calls.send_now.notified() => false,
                () = tokio::time::sleep(pause) => false,
            };
            let taken = calls.buffer.lock().take();
            self.dropped = self.dropped.saturating_add(taken.dropped);
            let mut batches = batches(taken.tokens);
            if batches.is_empty() && taken.dropped > 0 {
                batches.push(Vec::new());
            }
            pause = INTERVAL;
            for tokens in batches {
                let records = tokens.iter().flat_map(|token| &token.calls);
                let count: u64 = records.map(|it| u64::from(it.count)).sum();
                let refusal = match pause {
                    INTERVAL => self.send(tokens).await.err(),
                    _ => Some(Code::Unimplemented),
                };
                if let Some(code) = refusal {
                    self.dropped = self.dropped.saturating_add(count);
                    if code != Code::InvalidArgument {
                        pause = REFUSED_PAUSE;
                    }
                }
            }
            calls.rounds_sent.send_replace(taken.round);
            if is_last {
                return;
            }
        }
    }

    /// Sends one batch until a node stores or refuses it.
    async fn send(&mut self, tokens: Vec<v1::TokenCalls>) -> Result<(), Code> {
        self.sequence += 1;
        let batch = v1::ReportCallsRequest {
            process: self.process,
            sequence: self.sequence,
            time_ms: now_ms(),
            tokens,
            dropped: self.dropped,
        };
        loop {
            let answer = self.client.call(Idempotence::Repeatable, |attempt| {
                let batch = batch.clone();
                async move { CallServiceClient::new(attempt).report_calls(batch).await }
            });
            match answer.await {
                Ok(stored) => {
                    self.dropped = 0;
                    if let Some(audience) = stored.refused_audiences.first() {
                        self.warn(format!(
                            "this identity may not report calls to {audience}: use the profile of \
                             a service that is registered with that audience"
                        ));
                    }
                    return Ok(());
                }
                Err(Error::Refused(refusal))
                    if !matches!(refusal.code, Code::ResourceExhausted | Code::Unavailable) =>
                {
                    self.warn(refusal.to_string());
                    return Err(refusal.code);
                }
                Err(error) => tracing::debug!(%error, "cannot report calls; trying again"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn warn(&mut self, why: String) {
        if why != self.last_warning {
            tracing::warn!(why, "the cluster did not record calls");
            self.last_warning = why;
        }
    }
}

/// Splits calls into batches that a node accepts.
fn batches(tokens: Vec<v1::TokenCalls>) -> Vec<Vec<v1::TokenCalls>> {
    let (mut full, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for v1::TokenCalls { token, calls } in tokens {
        let token_bytes = token.as_ref().map_or(0, Message::encoded_len) + 2 * FIELD_BYTES;
        let mut part = Vec::with_capacity(calls.len());
        bytes += token_bytes;
        for record in calls {
            let record_bytes = record.encoded_len() + FIELD_BYTES;
            if bytes + record_bytes > BATCH_BYTES {
                if !part.is_empty() {
                    let (token, calls) = (token.clone(), std::mem::take(&mut part));
                    batch.push(v1::TokenCalls { token, calls });
                }
                full.push(std::mem::take(&mut batch));
                bytes = token_bytes;
            }
            bytes += record_bytes;
            part.push(record);
        }
        batch.push(v1::TokenCalls { token, calls: part });
    }
    if !batch.is_empty() {
        full.push(batch);
    }
    full
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_fit_in_a_message_and_keep_each_record_with_its_token() {
        let token = |(number, records): (u64, usize)| v1::TokenCalls {
            token: Some(v1::CallToken {
                subject: "s".repeat(300),
                instance: number,
                ..v1::CallToken::default()
            }),
            calls: vec![
                v1::CallCount {
                    time_ms: number,
                    tool: "t".repeat(128),
                    ..v1::CallCount::default()
                };
                records
            ],
        };
        let sizes = [1, 3_000, 2].into_iter().chain([1; 1_000]);
        let mut records = 0;
        for tokens in batches((1..).zip(sizes).map(token).collect()) {
            for part in &tokens {
                let number = part.token.as_ref().unwrap().instance;
                assert!(!part.calls.is_empty());
                assert!(part.calls.iter().all(|it| it.time_ms == number));
                records += part.calls.len();
            }
            let batch = v1::ReportCallsRequest {
                tokens,
                ..v1::ReportCallsRequest::default()
            };
            assert!(batch.encoded_len() <= BATCH_BYTES);
        }
        assert_eq!(records, 4_003);
    }
}
