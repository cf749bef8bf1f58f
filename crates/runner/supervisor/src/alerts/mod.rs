//! Tells the user when the sandbox or the proxy blocks or undoes something that the program did.
//!
//! Alerts are printed on the terminal, and saved in the run's history for `chancery refusals`. If a
//! full-screen program is using the terminal, the user gets a notification.

mod notification;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chancery_admin::{Notes, local_runs::Intervention};
use chancery_client::reasons;
use chancery_proxy::{Alert, RefusedCall, SharedTraffic};
use chancery_sandbox::outside::Writable;
use parking_lot::Mutex;

use crate::local_run::LocalRunWriter;

/// The time window for rate-limiting the messages (notes) printed to the user. Within one window,
/// no message is repeated, and at most [`MAX_PER_REASON`] messages have the same reason code.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
const MAX_PER_REASON: usize = 10;
const MAX_RECENT: usize = 100;

/// Reports one run's interventions: refused calls, blocked hosts and sandbox warnings. Clones share
/// one rate limit.
#[derive(Clone)]
pub(crate) struct Alerts {
    run: String,
    /// Writes the run's local history, which `chancery refusals` reads. `None` if this run keeps no
    /// history.
    history: Option<LocalRunWriter>,
    traffic: SharedTraffic,
    /// The time, the reason code and the text of each recent note.
    recent: Arc<Mutex<Vec<(Instant, String, String)>>>,
    notes: Notes,
}

impl Alerts {
    pub(crate) fn new(
        run: String,
        history: Option<LocalRunWriter>,
        traffic: SharedTraffic,
        notes: Notes,
    ) -> Self {
        Self {
            run,
            history,
            traffic,
            recent: Arc::default(),
            notes,
        }
    }

    /// Sends notifications until the future is dropped. It never runs a notification program from
    /// `writable`, the paths that agents can write to.
    pub(crate) async fn notify(self, writable: Writable) {
        notification::announce(self.traffic, self.run, writable, self.notes).await;
    }

    /// Reports a warning from the sandbox. No rate limit applies here, because the sandbox limits
    /// its own warnings.
    pub(crate) fn warning(&self, is_hidden_file: bool, what: &str, fix: &str) {
        let mut sentence = what.to_owned();
        if let Some(first) = sentence.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        self.record(Intervention {
            what: sentence,
            fix: fix.to_owned(),
            ..Intervention::default()
        });
        let alert = Alert::Sandbox(match is_hidden_file {
            true => "a hidden file was replaced",
            false => "git settings or hooks were changed",
        });
        self.announce(alert, Some(&format!("warning: {what}. {fix}")));
    }

    pub(crate) fn refused_call(&self, alert: Alert, call: RefusedCall) {
        let RefusedCall {
            reason,
            message,
            connection,
            operation,
            grant,
        } = call;
        let note = format!("a call was refused: {message}");
        let is_due = self.admit(&reason, &note, Instant::now());
        let to = connection.map(|it| format!(" to {it}")).unwrap_or_default();
        let named = operation.as_ref().filter(|it| !it.is_empty());
        let named = named.map(|it| format!(": {it:.200}")).unwrap_or_default();
        let (what, fix) = (
            format!("Refused call{to}{named} ({reason:.60})"),
            format!("{message:.2000}"),
        );
        // Store only ordinary refusals in the run's history. Exhausted budgets, held calls and
        // rejected API keys are not stored, because `chancery refusals` asks the cluster about
        // those.
        let is_new = alert == Alert::Call
            && self.record(Intervention {
                what,
                fix,
                reason,
                operation,
                grant,
            });
        if is_due || is_new {
            self.announce(alert, is_due.then_some(&note));
        }
    }

    /// Tells the user that `host` was blocked. Call it the first time that the host is blocked.
    ///
    /// `option` is the command-line option that would allow the host. `why` gives the reason, as a
    /// clause without a final period. Pass it if the user would expect the host to be allowed.
    pub(crate) fn blocked_host(&self, host: &str, option: &str, why: Option<&str>) {
        if let Some(history) = &self.history {
            why.inspect(|why| history.explain_block(host, why));
            history.add_blocked(host, option);
        }
        let (run, why) = (
            &self.run,
            why.map(|it| format!(": {it}")).unwrap_or_default(),
        );
        // A name lookup does not show the port.
        let port = match option.ends_with(host) && !host.contains(':') {
            true => ", with :PORT for a port other than 80 and 443",
            false => "",
        };
        let note = format!(
            "blocked {host}{why}. To allow it, run `chancery refusals`. During the run, `chancery agent update-run {run} {option}` works too{port}"
        );
        let is_due = !why.is_empty() || self.admit(reasons::HOST_BLOCKED, &note, Instant::now());
        self.announce(Alert::Host(host.to_owned()), is_due.then_some(&note));
    }

    /// Adds the intervention to the run's history. Returns true if it is new and was stored.
    fn record(&self, intervention: Intervention) -> bool {
        self.history.as_ref().is_some_and(|it| it.add(intervention))
    }

    fn announce(&self, alert: Alert, note: Option<&str>) {
        self.traffic.lock().alerts.insert(alert);
        note.inspect(|it| self.notes.note_always(it));
    }

    /// Whether the rate limit allows `note` to be printed. If so, the note is counted against the
    /// limit.
    fn admit(&self, reason: &str, note: &str, now: Instant) -> bool {
        let mut recent = self.recent.lock();
        recent.retain(|it| now.saturating_duration_since(it.0) < QUIET_PERIOD);
        let is_due = recent.len() < MAX_RECENT
            && recent.iter().all(|it| it.2 != note)
            && recent.iter().filter(|it| it.1 == reason).count() < MAX_PER_REASON;
        recent.extend(is_due.then(|| (now, reason.to_owned(), note.to_owned())));
        is_due
    }
}

#[cfg(test)]
mod tests {
    use chancery_admin::Silent;

    use super::*;

    #[test]
    fn a_flood_of_refusals_is_limited_and_hides_no_other_reason() {
        let alerts = Alerts::new(String::new(), None, SharedTraffic::default(), &Silent);
        let now = Instant::now();
        let shown = (0..1_000).filter(|it| alerts.admit("CALL_NOT_GRANTED", &it.to_string(), now));
        assert_eq!(shown.count(), MAX_PER_REASON);
        for (at, expected) in [(now, true), (now, false), (now + QUIET_PERIOD, true)] {
            assert_eq!(alerts.admit("BUDGET_EXHAUSTED", "exhausted", at), expected);
        }
    }
}
