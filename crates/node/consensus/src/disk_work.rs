//! Runs work that waits for the disk where it does not block the async tasks.

use std::{io, sync::mpsc};

use tokio::runtime::Handle;

/// Runs `work` on a thread that may block.
///
/// # Errors
/// `work` panicked.
#[cfg(not(simulation))]
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
}

/// Runs `work` inline after a short simulated delay, because the simulator has only one thread.
///
/// # Errors
/// None.
#[cfg(simulation)]
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    Ok(work())
}

/// Like `items.map(prepare).try_for_each(consume)`, but one of the runtime's blocking threads produces
/// the items. That thread also prepares them whenever it is ahead, so that both threads stay busy.
/// `items` is dropped before this returns.
pub(crate) fn read_ahead<T: Send + 'static, U: Send + 'static, E: From<io::Error>>(
    items: impl Iterator<Item = T> + Send + 'static,
    prepare: fn(T) -> U,
    mut consume: impl FnMut(U) -> Result<(), E>,
) -> Result<(), E> {
    let Some(runtime) = Handle::try_current().ok().filter(|_| !cfg!(simulation)) else {
        return items.map(prepare).try_for_each(consume);
    };
    let ((sender, batches), (finish, finished)) = (mpsc::sync_channel(AHEAD), mpsc::channel());
    runtime.spawn_blocking(move || {
        produce(items.fuse(), prepare, &sender);
        finish.send(())
    });
    let outcome = batches.into_iter().try_for_each(|batch| match batch {
        Batch::Raw(items) => items.into_iter().map(prepare).try_for_each(&mut consume),
        Batch::Prepared(items) => items.into_iter().try_for_each(&mut consume),
    });
    (finished.recv()).map_err(|_| io::Error::other("reading from the disk was interrupted"))?;
    outcome
}

const BATCH_ITEMS: usize = 1_024;
/// The maximum number of batches that the producer thread may queue for the consumer.
const AHEAD: usize = 4;

enum Batch<T, U> {
    Raw(Vec<T>),
    Prepared(Vec<U>),
}

fn produce<T, U>(
    mut items: impl Iterator<Item = T>,
    prepare: fn(T) -> U,
    sender: &mpsc::SyncSender<Batch<T, U>>,
) {
    loop {
        let batch: Vec<T> = items.by_ref().take(BATCH_ITEMS).collect();
        if batch.is_empty() {
            return;
        }
        let is_sent = match sender.try_send(Batch::Raw(batch)) {
            Err(mpsc::TrySendError::Full(Batch::Raw(batch))) => {
                let prepared = batch.into_iter().map(prepare).collect();
                sender.send(Batch::Prepared(prepared)).is_ok()
            }
            outcome => outcome.is_ok(),
        };
        if !is_sent {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn items_arrive_in_order_and_an_error_stops_an_endless_producer() {
        let mut expected = 1..10_000;
        let outcome = read_ahead(
            0_u64..,
            |item| item + 1,
            |item| {
                assert_eq!(item, expected.next().ok_or(io::ErrorKind::InvalidData)?);
                Ok::<_, io::Error>(())
            },
        );
        assert!(outcome.is_err() && expected.is_empty());
    }

    #[tokio::test]
    async fn the_producer_prepares_items_while_the_consumer_is_behind() {
        let (count, (sender, prepared)) = (3 * AHEAD * BATCH_ITEMS, mpsc::channel());
        let items = (0..count).map(move |item| (item, sender.clone()));
        let prepare = |(item, sender): (_, mpsc::Sender<_>)| sender.send(item).map(|()| item);
        let mut consumed = Vec::new();
        let outcome = read_ahead(items, prepare, |item| {
            let timeout = std::time::Duration::from_secs(30);
            while consumed.is_empty() && prepared.recv_timeout(timeout).unwrap() < BATCH_ITEMS {}
            consumed.push(item.unwrap());
            Ok::<_, io::Error>(())
        });
        assert!(outcome.is_ok() && consumed.into_iter().eq(0..count));
    }
}
