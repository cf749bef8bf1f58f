//! Per-agent limits on streams, buffers and sockets, so that one agent cannot starve another.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chancery_connection::{Refusal, mcp::Cancellations};
use chancery_credential::{Claims, InstanceNumber, SpiffeId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    Limits,
    budgets::Budgets,
    refusals::{BUFFERS_FULL, TOO_MANY_STREAMS},
    upstream::Pool,
};

const MIN_BUFFER_BYTES_PER_AGENT: usize = 16 << 20;
/// The gateway's total buffer memory, as a multiple of one agent's limit.
const BUFFER_SHARES: usize = 16;
/// How long a body waits for memory. A model request holds its own until the response begins.
const MEMORY_WAIT: Duration = Duration::from_secs(5 * 60);

/// An agent, and its instance if that runs for a person.
type Key = (SpiffeId, Option<InstanceNumber>);

/// The agents that have open streams or pooled sockets.
pub(crate) struct Agents {
    all: Mutex<HashMap<Key, Arc<Agent>>>,
    streams_each: usize,
    buffer_bytes_each: usize,
    buffers: Arc<Semaphore>,
}

pub(crate) struct Agent {
    max_streams: usize,
    /// The most that one body takes of `own_buffers`. A model request may be larger than the
    /// agent's whole limit, and this lets it have one such request at a time.
    max_share: usize,
    streams: Arc<Semaphore>,
    own_buffers: Arc<Semaphore>,
    /// Lets one partly read body grow past `own_buffers`, so that such bodies never wait for each other.
    overflow: Arc<Semaphore>,
    all_buffers: Arc<Semaphore>,
    pub(crate) pool: Arc<Pool>,
    /// The agent's MCP calls that may wait for approval.
    pub(crate) cancellations: Cancellations,
}

/// Bytes of request bodies that are held in memory.
#[derive(Default)]
pub(crate) struct Reservation {
    own: Option<OwnedSemaphorePermit>,
    all: Option<OwnedSemaphorePermit>,
    overflow: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Returns what exceeds this many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in self.own.iter_mut().chain(&mut self.all) {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

fn add(held: &mut Option<OwnedSemaphorePermit>, more: OwnedSemaphorePermit) {
    match held {
        Some(held) => held.merge(more),
        None => *held = Some(more),
    }
}

fn permits(bytes: usize) -> u32 {
    bytes.try_into().unwrap_or(u32::MAX)
}

fn buffers_full() -> Refusal {
    BUFFERS_FULL.because("too many large requests are open: try again")
}

impl Agents {
    pub(crate) fn new(limits: &Limits) -> Self {
        let each = MIN_BUFFER_BYTES_PER_AGENT.max(4 * limits.buffered_body_bytes);
        Self {
            all: Mutex::default(),
            streams_each: limits.streams_per_agent,
            buffer_bytes_each: each,
            buffers: Arc::new(Semaphore::new(each * BUFFER_SHARES)),
        }
    }

    /// The caller's limits and sockets. Many people share one agent, so each of their runs has its own.
    pub(crate) fn of(&self, token: &Claims, budgets: &Budgets) -> Arc<Agent> {
        let run = (budgets.is_for_person(token)).then(|| token.instance());
        self.get((token.acting_agent().clone(), run.flatten()))
    }

    fn get(&self, key: Key) -> Arc<Agent> {
        let mut all = self.all.lock();
        if let Some(agent) = all.get(&key) {
            return agent.clone();
        }
        let agent = Arc::new(Agent {
            max_streams: self.streams_each,
            max_share: self.buffer_bytes_each / 4 * 3,
            streams: Arc::new(Semaphore::new(self.streams_each)),
            own_buffers: Arc::new(Semaphore::new(self.buffer_bytes_each)),
            overflow: Arc::new(Semaphore::new(1)),
            all_buffers: self.buffers.clone(),
            pool: Arc::new(Pool::new(self.streams_each)),
            cancellations: Cancellations::default(),
        });
        all.insert(key, agent.clone());
        agent
    }

    pub(crate) fn open_streams(&self) -> usize {
        self.all
            .lock()
            .values()
            .map(|agent| agent.open_streams())
            .sum()
    }

    /// Closes idle sockets, and forgets the agents that use nothing.
    pub(crate) fn sweep(&self) {
        let agents: Vec<_> = self.all.lock().values().cloned().collect();
        agents.into_iter().for_each(|agent| agent.pool.sweep());
        self.all.lock().retain(|_, agent| {
            Arc::strong_count(agent) > 1 || agent.open_streams() > 0 || !agent.pool.is_empty()
        });
    }
}

impl Agent {
    /// Counts a stream until the permit is dropped.
    pub(crate) fn open_stream(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        self.streams.clone().try_acquire_owned().map_err(|_| {
            TOO_MANY_STREAMS.because(format!(
                "the agent has {} open requests and streams at this gateway, which is the limit: \
                 close some, or raise `--max-streams-per-agent`",
                self.max_streams
            ))
        })
    }

    /// Reserves buffer memory for more bytes, within both the agent's and the gateway's limit.
    pub(crate) fn reserve(
        &self,
        reservation: &mut Reservation,
        bytes: usize,
    ) -> Result<(), Refusal> {
        let take = |from: &Arc<Semaphore>, count| {
            from.clone()
                .try_acquire_many_owned(count)
                .map_err(|_| buffers_full())
        };
        let own = take(&self.own_buffers, self.own_share(reservation, bytes))?;
        add(
            &mut reservation.all,
            take(&self.all_buffers, permits(bytes))?,
        );
        add(&mut reservation.own, own);
        Ok(())
    }

    /// Like [`reserve`](Self::reserve), but waits in turn until the bytes fit.
    pub(crate) async fn wait_for_memory(
        &self,
        reservation: &mut Reservation,
        bytes: usize,
    ) -> Result<(), Refusal> {
        if self.reserve(reservation, bytes).is_ok() {
            return Ok(());
        }
        let waiting = async {
            let share = self.own_share(reservation, bytes);
            tokio::select! {
                biased;
                own = self.own_buffers.clone().acquire_many_owned(share) => add(&mut reservation.own, own.ok()?),
                turn = self.overflow.clone().acquire_owned(), if reservation.own.is_some() => reservation.overflow = turn.ok(),
            }
            add(
                &mut reservation.all,
                self.all_buffers
                    .clone()
                    .acquire_many_owned(permits(bytes))
                    .await
                    .ok()?,
            );
            Some(())
        };
        let waited = Box::pin(tokio::time::timeout(MEMORY_WAIT, waiting)).await;
        waited.ok().flatten().ok_or_else(buffers_full)
    }

    /// How much of the agent's own limit these further bytes take.
    fn own_share(&self, reservation: &Reservation, bytes: usize) -> u32 {
        let held = reservation
            .own
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        match reservation.overflow {
            Some(_) => 0,
            None => permits(bytes.min(self.max_share - held)),
        }
    }

    fn open_streams(&self) -> usize {
        self.max_streams - self.streams.available_permits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_at_its_stream_and_buffer_limits_does_not_block_other_agents() {
        let agents = Agents::new(&Limits {
            streams_per_agent: 1,
            ..Limits::default()
        });
        let agent =
            |name: &str| agents.get((format!("spiffe://test/{name}").parse().unwrap(), None));
        let stream = agent("a").open_stream().unwrap();
        let buffered = [
            MIN_BUFFER_BYTES_PER_AGENT * 2,
            MIN_BUFFER_BYTES_PER_AGENT / 4,
        ]
        .map(|bytes| {
            let mut reservation = Reservation::default();
            for _ in 0..2 {
                agent("a").reserve(&mut reservation, bytes / 2).unwrap();
            }
            reservation
        });
        agents.sweep();
        assert!(agent("a").open_stream().is_err());
        assert!(agent("a").reserve(&mut Reservation::default(), 1).is_err());
        assert!(agent("b").open_stream().is_ok());
        assert!(agent("b").reserve(&mut Reservation::default(), 1).is_ok());

        drop((stream, buffered));
        agents.sweep();
        assert!(agents.all.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_waits_for_memory_that_another_returns() {
        let agent = Agents::new(&Limits::default()).get(("spiffe://test/a".parse().unwrap(), None));
        let half = MIN_BUFFER_BYTES_PER_AGENT / 2;
        let [mut first, mut second, mut third]: [Reservation; 3] = Default::default();
        for body in [&mut first, &mut second] {
            agent.wait_for_memory(body, half).await.unwrap();
        }
        assert!(agent.wait_for_memory(&mut third, 1).await.is_err());
        // One of two partly read bodies goes on, and the other follows it.
        agent.wait_for_memory(&mut first, half).await.unwrap();
        let (waited, ()) = tokio::join!(agent.wait_for_memory(&mut second, half), async {
            drop(first)
        });
        assert!(waited.is_ok());
    }
}
