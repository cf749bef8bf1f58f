//! Serves one `/lease` connection.
//!
//! A process reads lines in order, so it cannot use a lease without knowing every revocation that
//! was written before it. A revoked token's hold is dropped when the process releases it, or when
//! the last lease that was written before the revocation has expired.

use std::{future::pending, io, pin::pin, time::Duration};

use bytes::{Buf as _, BufMut as _, BytesMut};
use chancery_check_api::{ClaimsBody, Problem, Stated, VerifyParameters, problem};
use chancery_client::{Accepted, Rejected, Verifier};
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use serde::Serialize;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{holds::Holds, message::Message};
use crate::http::verify::validate;

/// The longest lease, and so the longest time by which a blocked process delays a suspension.
const LEASE: Duration = Duration::from_millis(500);
/// A token is verified again after this time, so that a corrected clock or a lower cap on
/// lifetimes applies to it.
const MAX_REUSE: Duration = Duration::from_secs(30);
const MAX_LINE: usize = 64 * 1024;
const MAX_HOLDS: usize = 65_536;
/// Backpressure limits: reading pauses while the unsent bytes or the pending verifications exceed
/// them.
const MAX_UNSENT: usize = 1 << 20;
const MAX_VERIFYING: usize = 4_096;

struct Session<'a> {
    verifier: &'a Verifier,
    /// What applies to every token of the connection.
    stated: Stated,
    holds: Holds,
    throttles: watch::Receiver<()>,
    /// When all leases written so far will have expired.
    leased_until: Instant,
    unsent: BytesMut,
}

struct Admitted {
    token: Accepted,
    method: String,
    has_proof: bool,
}

#[derive(Serialize)]
struct AcceptedLine<'a> {
    id: u64,
    status: u16,
    lease_ms: u128,
    reuse_ms: u128,
    body: ClaimsBody<'a>,
}

#[derive(Serialize)]
struct RefusedLine<T> {
    id: u64,
    #[serde(flatten)]
    response: T,
}

pub(super) async fn serve(
    connection: impl AsyncRead + AsyncWrite,
    verifier: &Verifier,
    stated: Stated,
    stop: &CancellationToken,
) {
    let mut session = Session {
        verifier,
        stated,
        holds: Holds::new(),
        throttles: verifier.throttles_added(),
        leased_until: Instant::now(),
        unsent: BytesMut::new(),
    };
    if let Err(error) = session.run(connection, stop).await {
        tracing::debug!(%error, "a /lease connection ended");
    }
    // Keep the holds until the lease expires, because the process may not have noticed that the
    // connection is closed.
    sleep_until(session.leased_until).await;
}

impl Session<'_> {
    async fn run(
        &mut self,
        connection: impl AsyncRead + AsyncWrite,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(connection);
        let (mut input, mut searched, mut last_id) = (BytesMut::new(), 0, 0);
        let (mut verifying, mut stopped) = (FuturesUnordered::new(), pin!(stop.cancelled()));
        let violation = 'serving: loop {
            let has_capacity = self.unsent.len() < MAX_UNSENT && verifying.len() < MAX_VERIFYING;
            let deadline = self.holds.next_deadline();
            input.reserve(16 * 1024);
            tokio::select! {
                biased;
                () = &mut stopped => return Ok(()),
                Some(id) = self.holds.ended.recv() => self.announce_end(id),
                Ok(()) = self.throttles.changed() => self.announce_throttle(),
                Some((id, verdict)) = verifying.next() => self.answer(id, verdict),
                written = writer.write(&self.unsent), if !self.unsent.is_empty() => {
                    self.unsent.advance(written?);
                }
                () = until(deadline) => self.holds.drop_due(Instant::now()),
                read = reader.read_buf(&mut input), if has_capacity => if read? == 0 {
                    return Ok(());
                },
            }
            while let Some(at) = input.iter().skip(searched).position(|it| *it == b'\n') {
                let line = input.split_to(std::mem::take(&mut searched) + at);
                input.advance(1);
                match Message::parse(&line) {
                    _ if line.len() > MAX_LINE => break 'serving "a line is longer than 64 KiB",
                    Some(Message::Verify(id, body)) if id > last_id => {
                        last_id = id;
                        let verdict = verify(self.verifier, self.stated, body.to_owned());
                        verifying.push(verdict.map(move |verdict| (id, verdict)));
                    }
                    Some(Message::Verify(..)) => break 'serving "ids must increase, from 1",
                    Some(Message::Release(id)) => self.holds.release(id),
                    None => break 'serving "expected `verify ID JSON` or `release ID`",
                }
            }
            searched = input.len();
            if searched > MAX_LINE {
                break "a line is longer than 64 KiB";
            }
        };
        self.write(&json!({ "error": violation }));
        tokio::time::timeout(LEASE, writer.write_all(&self.unsent)).await?
    }

    fn answer(&mut self, id: u64, verdict: Result<Admitted, Problem>) {
        // Read the verifier's freshness first, so that every revocation known by then is written
        // before the lease.
        let lease = self.verifier.fresh_for().min(LEASE);
        while let Ok(ended) = self.holds.ended.try_recv() {
            self.announce_end(ended);
        }
        if self.throttles.borrow_and_update().has_changed() {
            self.announce_throttle();
        }
        match verdict.and_then(|admitted| self.hold(id, admitted)) {
            Ok(admitted) => {
                let reuse = match admitted.has_proof {
                    true => Duration::ZERO,
                    false => self.verifier.reusable_for(&admitted.token).min(MAX_REUSE),
                };
                self.leased_until = self.leased_until.max(Instant::now() + lease);
                self.write(&AcceptedLine {
                    id,
                    status: 200,
                    lease_ms: lease.as_millis(),
                    reuse_ms: reuse.as_millis(),
                    body: ClaimsBody::of(admitted.token.claims()),
                });
            }
            Err(problem) => {
                let response = problem.to_message();
                self.write(&RefusedLine { id, response });
            }
        }
    }

    /// Tracks a verified token for this connection, so that its revocation is announced. Fails if
    /// the token was revoked since its verification, or the connection holds too many tokens.
    fn hold(&mut self, id: u64, admitted: Admitted) -> Result<Admitted, Problem> {
        let refusal = if self.holds.len() >= MAX_HOLDS {
            let why = format!("this connection holds {MAX_HOLDS} tokens: release some");
            Problem::unavailable(LEASE, why)
        } else {
            let hold = self.verifier.hold(&admitted.token);
            if hold.is_ok_and(|hold| self.holds.insert(id, hold)) {
                return Ok(admitted);
            }
            problem(&Rejected::Unsure)
        };
        let reason = Some(Rejected::Unsure.code());
        self.verifier
            .record(&admitted.token, &admitted.method, "", reason);
        Err(refusal)
    }

    fn announce_end(&mut self, id: u64) {
        if let Some(ended) = self.holds.drop_at(id, self.leased_until) {
            self.write(&json!({ "id": id, "ended": ended.code() }));
        }
    }

    /// Tells the process to forget its cached tokens, because only calls that reach the workload
    /// agent count against a throttle, or follow a change of the service's registration.
    fn announce_throttle(&mut self) {
        self.write(&json!({ "forget": true }));
    }

    fn write(&mut self, line: &impl Serialize) {
        // Strings, numbers and lists of them can always be written.
        let _ = serde_json::to_writer((&mut self.unsent).writer(), line);
        self.unsent.put_u8(b'\n');
    }
}

async fn verify(verifier: &Verifier, stated: Stated, body: String) -> Result<Admitted, Problem> {
    let request = VerifyParameters::parse(body.as_bytes())?;
    let (presented, call) = (request.presented(), request.call(stated));
    let token = validate(
        verifier,
        request.token(),
        &request.expected,
        &presented,
        &call,
    )
    .await?;
    Ok(Admitted {
        token,
        method: call.method.to_owned(),
        has_proof: presented.key_proof.is_some(),
    })
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
