//! Sends the buffered calls to the cluster. Each batch is repeated unchanged until a node answers,
//! which lets the cluster count it once.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use chancery_wire::v1;
use prost::Message;
use tonic::Code;

use super::{Calls, Phase, batch::Batch, now_ms};
use crate::{admin::Call, client::Client, error::Error};

const INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay when a node does not accept call reports at all, as in older releases.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// How long the reporter keeps trying after its verifier was dropped.
const GRACE: Duration = Duration::from_secs(5);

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
            let taken = {
                let mut buffer = calls.buffer.lock();
                calls.lost.fetch_add(buffer.dropped(), Ordering::Relaxed);
                buffer.take()
            };
            self.dropped = self.dropped.saturating_add(taken.dropped);
            let mut batches = taken.batches();
            if batches.is_empty() && taken.dropped > 0 {
                batches.push(Batch::default());
            }
            pause = INTERVAL;
            for batch in batches {
                let refusal = match pause {
                    INTERVAL => self.send(batch.encoded).await.err(),
                    _ => Some(Code::Unimplemented),
                };
                if let Some(code) = refusal {
                    self.dropped = self.dropped.saturating_add(batch.calls);
                    calls.lost.fetch_add(batch.calls, Ordering::Relaxed);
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
    async fn send(&mut self, mut batch: Vec<u8>) -> Result<(), Code> {
        self.sequence += 1;
        let head = v1::ReportCallsRequest {
            process: self.process,
            sequence: self.sequence,
            time_ms: now_ms(),
            tokens: Vec::new(),
            dropped: self.dropped,
        };
        head.encode_raw(&mut batch);
        loop {
            let answer = Call::new(
                self.client.clone(),
                "/chancery.v1.CallService/ReportCalls",
                Ok(batch.clone()),
                v1::ReportCallsResponse::decode,
            );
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
