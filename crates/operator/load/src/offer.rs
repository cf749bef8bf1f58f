//! A sender that does not wait for responses.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::schedule::Schedule;

/// One request of a load.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The request's sequence number, from 0.
    pub number: usize,
    /// When it was due. It may have been sent later, on a machine that is too slow.
    pub due: Instant,
}

/// The numbers of sent and skipped requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offered {
    /// Requests that were sent.
    pub sent: usize,
    /// Requests that were due and not sent, since too many were waiting for an answer.
    pub skipped: usize,
}

/// Sends `rate` requests per second until `is_over`, each on a task of its own and at most
/// `in_flight` at a time, and then waits for the last answers. `answered` gets each of them.
pub async fn offer<F>(
    rate: u32,
    in_flight: usize,
    is_over: impl Fn() -> bool,
    mut request: impl FnMut(Turn) -> F,
    mut answered: impl FnMut(F::Output),
) -> Offered
where
    F: Future<Output: Send> + Send + 'static,
{
    let began = Instant::now();
    let schedule = Schedule::begin(Some(rate.into()), Duration::MAX);
    let mut waiting = JoinSet::new();
    let mut offered = Offered::default();
    while let Some(due) = schedule.next().await {
        while let Some(answer) = waiting.try_join_next() {
            answered(finished(answer));
        }
        if is_over() {
            break;
        }
        if waiting.len() >= in_flight {
            offered.skipped += 1;
            continue;
        }
        waiting.spawn(request(Turn {
            number: offered.sent,
            due: began + due,
        }));
        offered.sent += 1;
    }
    while let Some(answer) = waiting.join_next().await {
        answered(finished(answer));
    }
    offered
}

/// Returns a request task's result, or propagates its panic.
fn finished<T>(answer: Result<T, tokio::task::JoinError>) -> T {
    match answer {
        Ok(answer) => answer,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, sync::Arc};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn requests_are_sent_on_schedule_and_skipped_at_the_in_flight_limit() {
        let answer = Arc::new(Semaphore::new(0));
        let due = Cell::new(0);
        let mut answers = Vec::new();
        let is_over = || {
            due.set(due.get() + 1);
            if due.get() > 9 {
                answer.add_permits(3);
            }
            due.get() > 9
        };
        let request = |turn: Turn| {
            let answer = answer.clone();
            async move {
                answer.acquire().await.unwrap().forget();
                turn.number
            }
        };
        let offered = offer(1_000, 3, is_over, request, |number| answers.push(number)).await;
        assert_eq!(
            offered,
            Offered {
                sent: 3,
                skipped: 6
            }
        );
        answers.sort_unstable();
        assert_eq!(answers, [0, 1, 2]);
    }
}
