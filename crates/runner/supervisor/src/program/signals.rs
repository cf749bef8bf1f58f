//! The signals that are forwarded to the program.

use std::{
    fs,
    future::poll_fn,
    task::{Context, Poll},
};

use chancery_admin::Failure;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that are forwarded to the program. Job control signals already reach its whole
/// group.
const FORWARDED: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::POWER,
    Signal::WINCH,
];

/// Handlers for the forwarded signals.
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Handles the signals that would terminate this process. An ignored signal, such as SIGHUP
    /// under `nohup`, stays ignored, so that the program inherits that.
    pub fn listen() -> Result<Self, Failure> {
        let mut signals = Self(Vec::new());
        signals.add(|signal| signal != Signal::WINCH && !is_ignored(signal))?;
        Ok(signals)
    }

    /// Installs handlers for all forwarded signals, even ignored ones, which the program may choose
    /// to handle.
    pub(super) fn listen_to_all(&mut self) -> Result<(), Failure> {
        self.add(|_| true)
    }

    fn add(&mut self, is_wanted: impl Fn(Signal) -> bool) -> Result<(), Failure> {
        for signal in FORWARDED {
            if self.0.iter().all(|(known, _)| *known != signal) && is_wanted(signal) {
                let handler = unix::signal(SignalKind::from_raw(signal.as_raw()));
                self.0.push((signal, handler.map_err(Failure::local)?));
            }
        }
        Ok(())
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut handlers = self.0.iter_mut();
            let arrived = handlers
                .find_map(|(signal, handler)| has_arrived(handler, context).then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Whether the signal with this number has arrived since it was last taken.
    pub(super) async fn take(&mut self, number: i32) -> bool {
        poll_fn(|context| {
            let found = self.0.iter_mut().find(|(it, _)| it.as_raw() == number);
            Poll::Ready(found.is_some_and(|(_, handler)| has_arrived(handler, context)))
        })
        .await
    }
}

fn has_arrived(handler: &mut unix::Signal, context: &mut Context<'_>) -> bool {
    handler.poll_recv(context) == Poll::Ready(Some(()))
}

/// Whether this process ignores `signal`. Call it before installing a handler, which overrides
/// that.
pub fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| (mask >> (signal.as_raw() - 1)) & 1 != 0)
}
