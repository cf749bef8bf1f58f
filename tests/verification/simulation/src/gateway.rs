//! A gateway that spends the budget through the real account. Its reports and their responses are
//! lost, late or repeated, and its process ends and starts again.

use std::time::Duration;

use chancery_budget::{LocalBudget, Reservation, Shortage};
use chancery_wire::v1::{SliceLease, SliceReport};
use tokio::{
    sync::mpsc::{self, UnboundedReceiver, UnboundedSender},
    time::Instant,
};

use crate::{budgets, client::Client};

/// Further calls are refused while this many wait for a lease.
const MAX_WAITING: u32 = 8;
/// Each message fault (loss, duplication or delay) has a chance of one in this number.
const FAULT_ODDS: u8 = 8;

/// Runs one process of a gateway after another, until the fault phase is over.
pub async fn run(mut client: Client, gateway: usize) {
    while client.board.is_before_healing() {
        let lifetime = Duration::from_millis(client.random.u64(2_000..20_000) * client.pace);
        let mut process = Process::new(client.another(), gateway);
        while process.now() < lifetime && client.board.is_before_healing() {
            client.rest(30..150).await;
            process.step();
        }
        if client.random.bool() {
            process.shut_down();
        }
        client
            .oracle
            .lock()
            .note(format_args!("gateway {gateway} ends"));
        client.rest(10..1_000).await;
    }
}

struct Process {
    client: Client,
    gateway: usize,
    started: Instant,
    account: LocalBudget,
    /// The last budget limit that this simulated gateway process saw, in calls.
    limit: u64,
    /// The slice of the latest report, and the responses to that report.
    awaited: Option<(u64, UnboundedReceiver<SliceLease>)>,
    next_report_at: Duration,
    /// The end of the period and the slice of the latest response, to which calls belong.
    leased: (u64, u64),
    is_busy: bool,
    waiting: u32,
    in_flight: Vec<Reservation>,
}

impl Process {
    fn new(client: Client, gateway: usize) -> Self {
        Self {
            client,
            gateway,
            started: Instant::now(),
            account: LocalBudget::default(),
            limit: 0,
            awaited: None,
            next_report_at: Duration::ZERO,
            leased: (0, 0),
            is_busy: true,
            waiting: 0,
            in_flight: Vec::new(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn step(&mut self) {
        let Some((budget, limit)) = self.client.oracle.lock().spending.budget() else {
            return;
        };
        match limit.checked_sub(std::mem::replace(&mut self.limit, limit)) {
            Some(raise) => self.account.raise(raise),
            None => self.account.recall(),
        }
        self.take_response();
        self.end_calls();
        self.begin_calls();
        let now = self.now();
        if now >= self.next_report_at && self.account.urgency(now).is_some() {
            self.report(budget);
        }
    }

    fn end_calls(&mut self) {
        let ended = self.client.random.usize(0..=self.in_flight.len());
        for reservation in self.in_flight.drain(..ended) {
            self.account.settle(reservation, 1);
        }
    }

    /// Starts new calls and retries waiting ones against the budget. Calls come in bursts, so that
    /// slices are returned partly unused and then needed again.
    fn begin_calls(&mut self) {
        let random = &mut self.client.random;
        self.is_busy ^= random.u8(0..if self.is_busy { 3 } else { 25 }) == 0;
        let arrived = if self.is_busy { random.u32(0..8) } else { 0 };
        for _ in 0..self.waiting {
            self.account.stop_waiting(1);
        }
        for _ in 0..std::mem::take(&mut self.waiting) + arrived {
            let now = self.now();
            match self.account.reserve(1, now) {
                Ok(reservation) => {
                    self.in_flight.push(reservation);
                    self.client.oracle.lock().called(self.gateway, self.leased);
                }
                Err(Shortage::Slice) if self.waiting < MAX_WAITING => {
                    self.waiting += 1;
                    self.account.start_waiting(1);
                }
                Err(_) => {}
            }
        }
    }

    /// Sends a report. Responses to earlier ones are no longer read, as after a timeout.
    fn report(&mut self, budget: u64) {
        let (random, now) = (self.client.random.u64(..), self.now());
        let report = self.account.report(budget, random, now);
        self.client
            .oracle
            .lock()
            .note(format_args!("gateway {} sends {report:?}", self.gateway));
        let copies = match self.client.random.u8(0..FAULT_ODDS) {
            0 => 0,
            1 => 2,
            _ => 1,
        };
        let (sender, responses) = mpsc::unbounded_channel();
        for _ in 0..copies {
            let client = self.client.another();
            tokio::spawn(deliver(
                client,
                self.gateway,
                report.clone(),
                sender.clone(),
            ));
        }
        self.awaited = Some((report.slice, responses));
        self.next_report_at = now + Duration::from_secs(self.client.pace);
    }

    fn take_response(&mut self) {
        let Some((slice, responses)) = &mut self.awaited else {
            return;
        };
        let Ok(lease) = responses.try_recv() else {
            return;
        };
        self.leased = (lease.resets_ms, *slice);
        self.awaited = None;
        self.account.leased(&lease);
        self.client
            .oracle
            .lock()
            .note(format_args!("gateway {} receives {lease:?}", self.gateway));
        // Sooner than a real gateway, so that a short run has many reports.
        let pause_ms = self.client.random.u64(100..500) * self.client.pace;
        self.next_report_at = self.now() + Duration::from_millis(pause_ms);
    }

    /// Sends a final report that gives the unused part of the budget slice back to the cluster.
    fn shut_down(&mut self) {
        self.account.recall();
        let budget = self.client.oracle.lock().spending.budget();
        if let Some((budget, _)) = budget {
            self.report(budget);
        }
    }
}

/// Carries one copy of a report to a node, and the response back.
async fn deliver(
    mut client: Client,
    gateway: usize,
    report: SliceReport,
    responses: UnboundedSender<SliceLease>,
) {
    delay_sometimes(&mut client).await;
    let lease = budgets::lease(&mut client, gateway, report).await;
    delay_sometimes(&mut client).await;
    if let Some(lease) = lease.filter(|_| client.random.u8(0..FAULT_ODDS) > 0) {
        // The process may have ended, or made another report.
        let _ = responses.send(lease);
    }
}

async fn delay_sometimes(client: &mut Client) {
    if client.random.u8(0..FAULT_ODDS) == 0 {
        client.rest(100..3_000).await;
    }
}
