//! Prints notes without disturbing a full-screen program.

use std::{collections::VecDeque, convert::Infallible, io, time::Duration};

use chancery_admin::{Notes, Reporter};
use parking_lot::Mutex;
use rustix::{
    process::{getpgrp, getppid},
    termios::{LocalModes, tcgetattr, tcgetpgrp},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Older notes are dropped.
const MAX_HELD: usize = 20;

/// Holds notes back while the program has the terminal in raw mode.
pub(crate) struct SharedTerminal {
    notes: Notes,
    /// `None` unless the program is running.
    held: Mutex<Option<VecDeque<String>>>,
}

impl SharedTerminal {
    /// The result lives as long as the process, which runs one program.
    pub(crate) fn new(notes: Notes) -> &'static Self {
        Box::leak(Box::new(Self {
            notes,
            held: Mutex::new(None),
        }))
    }

    /// Leaves the terminal to the program until `running` ends, and then prints what was held.
    pub(crate) async fn share<T>(&self, running: impl Future<Output = T>) -> T {
        *self.held.lock() = Some(VecDeque::new());
        let outcome = tokio::select! {
            outcome = running => outcome,
            never = self.flush_periodically() => match never {},
        };
        let held = self.held.lock().take();
        for note in held.into_iter().flatten() {
            self.notes.note_always(&note);
        }
        outcome
    }

    async fn flush_periodically(&self) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(held) = &mut *self.held.lock() {
                self.flush(held);
            }
        }
    }

    fn flush(&self, held: &mut VecDeque<String>) {
        if !held.is_empty() && !is_raw() {
            for note in held.drain(..) {
                self.notes.note_always(&note);
            }
        }
    }
}

impl Reporter for SharedTerminal {
    fn note(&self, text: &str) {
        if self.held.lock().is_none() || !is_raw() {
            self.notes.note(text);
        }
    }

    fn note_always(&self, text: &str) {
        let mut held = self.held.lock();
        let Some(held) = &mut *held else {
            return self.notes.note_always(text);
        };
        held.retain(|note| note != text);
        if held.len() == MAX_HELD {
            held.pop_front();
        }
        held.push_back(text.to_owned());
        self.flush(held);
    }
}

pub(crate) fn is_raw() -> bool {
    tcgetattr(io::stderr()).is_ok_and(|it| !it.local_modes.contains(LocalModes::ICANON))
        && !is_behind_prompt()
}

/// Whether this is a background job whose shell has the terminal. A line editor uses raw mode too.
fn is_behind_prompt() -> bool {
    // A shell with job control leads its group.
    tcgetpgrp(io::stderr()).is_ok_and(|group| Some(group) == getppid() && group != getpgrp())
}
