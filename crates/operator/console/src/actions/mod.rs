//! Runs the commands that operators submit from the pages, and tracks their progress. A command
//! continues after its page is closed: a suspension is retried until it succeeds.

mod access;
mod order;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use chancery_client::{Client, reasons};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::info;

pub(crate) use self::{
    access::budget_of,
    order::{APPROVAL_DURATIONS_S, OperatorAction, THROTTLE_DURATIONS_S},
};
use crate::problem::Problem;

/// The number of submitted actions that are remembered.
const KEPT: usize = 100;
/// How long a page waits for an action before showing it as in progress.
const TIMEOUT: Duration = Duration::from_secs(2);

const PENDING: &str =
    "Nothing has changed yet: another operator must approve this, under Approvals.";

/// The progress of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Sent,
    /// The action is being retried after this error.
    Waits(Problem),
    Done(String),
    /// The action awaits two-person approval, or it was applied but the user should read this
    /// message. For example, its enforcement is unconfirmed, the suspended agent is unregistered or
    /// was already resumed, or the action reported warnings.
    Warning(String),
    Failed(Problem),
}

/// An action and its progress.
#[derive(Clone)]
pub(crate) struct SubmittedAction {
    pub(crate) order: OperatorAction,
    progress: watch::Receiver<Progress>,
}

#[derive(Default)]
pub(crate) struct Actions(Mutex<BTreeMap<u64, SubmittedAction>>);

impl Progress {
    const fn is_final(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Warning(_) | Self::Failed(_))
    }
}

impl SubmittedAction {
    /// The action's progress. Waits briefly if it was just submitted.
    pub(crate) async fn progress(&self) -> Progress {
        let mut progress = self.progress.clone();
        if *progress.borrow() == Progress::Sent {
            let ended = progress.wait_for(Progress::is_final);
            let _ = tokio::time::timeout(TIMEOUT, ended).await;
        }
        self.progress.borrow().clone()
    }
}

impl Actions {
    /// Starts an action, and returns its number.
    pub(crate) fn send(&self, client: &Client, order: OperatorAction, reason: String) -> u64 {
        let (sender, progress) = watch::channel(Progress::Sent);
        let sender = Arc::new(sender);
        let mut orders = self.0.lock();
        let number = orders.last_key_value().map_or(1, |(last, _)| last + 1);
        let ordered = SubmittedAction {
            order: order.clone(),
            progress,
        };
        orders.insert(number, ordered);
        while orders.len() > KEPT {
            orders.pop_first();
        }
        let client = client.clone();
        tokio::spawn(async move {
            let begun = Instant::now();
            let outcome = order.send(&client, &reason, |error| {
                sender.send_replace(Progress::Waits(Problem::from(error.clone())));
                begun.elapsed()
            });
            let outcome = outcome
                .await
                .unwrap_or_else(|problem| match &*problem.reason {
                    reasons::SECOND_PERSON_NEEDED => Progress::Warning(PENDING.to_owned()),
                    _ => Progress::Failed(problem),
                });
            info!(order = order.title(), ?outcome, "ended");
            sender.send_replace(outcome);
        });
        number
    }

    pub(crate) fn get(&self, number: u64) -> Option<SubmittedAction> {
        self.0.lock().get(&number).cloned()
    }

    /// The actions that are waiting for the cluster, with their numbers.
    pub(crate) fn waiting(&self) -> Vec<(u64, String)> {
        let orders = self.0.lock();
        let waiting = orders.iter();
        let waiting = waiting.filter(|(_, ordered)| !ordered.progress.borrow().is_final());
        waiting
            .map(|(number, ordered)| (*number, ordered.order.title()))
            .collect()
    }
}
