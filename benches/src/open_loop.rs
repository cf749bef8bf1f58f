//! An open-loop load generator: it starts calls at a set rate, regardless of the server's answers.
//! Benchmarks use it to find a server's capacity, and to overload the server.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_load::offer;

/// The rate at which a rising load begins, in calls a second.
const FIRST_RATE: f64 = 400.0;
/// How long the search for the capacity holds each rate, and the factor by which it then raises the
/// rate.
const STEP: (Duration, f64) = (Duration::from_millis(2_500), 1.25);

/// Calls a second during one period.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// The rate at which calls were started.
    pub offered: f64,
    /// The rate at which calls succeeded, including calls that were started in an earlier period.
    pub served: f64,
}

/// Starts calls at a set rate. Calls that are in flight when a period ends continue into the next
/// period.
pub struct OpenLoop<C> {
    call: C,
    begun: Cell<usize>,
    served: Arc<AtomicU64>,
}

impl<C: Fn(usize) -> F, F: Future<Output = bool> + Send + 'static> OpenLoop<C> {
    /// Creates a load that runs `call` with each call's sequence number. Its future returns whether
    /// the call succeeded.
    pub fn new(call: C) -> Self {
        Self {
            call,
            begun: Cell::new(0),
            served: Arc::default(),
        }
    }

    /// Starts `rate` calls per second for the duration `span`. Returns the rates at which calls
    /// were started and succeeded.
    pub async fn offer(&self, rate: f64, span: Duration) -> Rates {
        let (began, before) = (Instant::now(), self.served.load(Ordering::Relaxed));
        let begin = |_| {
            let (call, served) = (
                (self.call)(self.begun.replace(self.begun.get() + 1)),
                self.served.clone(),
            );
            tokio::spawn(async move { served.fetch_add(call.await.into(), Ordering::Relaxed) });
            std::future::ready(())
        };
        let offered = offer(
            rate as u32,
            usize::MAX,
            || began.elapsed() >= span,
            begin,
            drop,
        )
        .await;
        let seconds = began.elapsed().as_secs_f64();
        Rates {
            offered: offered.sent as f64 / seconds,
            served: (self.served.load(Ordering::Relaxed) - before) as f64 / seconds,
        }
    }

    /// Finds the server's capacity: raises the load step by step, and returns the highest rate of
    /// successful calls. A server can get faster as its queues fill, so the search ends only when
    /// the load exceeds twice the best rate so far.
    pub async fn capacity(&self) -> f64 {
        let (mut rate, mut highest) = (FIRST_RATE, 0.0_f64);
        loop {
            let Rates { offered, served } = self.offer(rate, STEP.0).await;
            println!("    offered {offered:.0}/s, served {served:.0}/s");
            highest = highest.max(served);
            if rate > 2.0 * highest {
                return highest;
            }
            rate *= STEP.1;
        }
    }
}
