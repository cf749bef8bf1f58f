//! Runs work that waits for the disk where it does not block the async tasks.

use std::{io, sync::mpsc};

use tokio::runtime::Handle;

/// Runs `work` on a thread that may block.
///
/// # Errors
/// `work` panicked.
#[cfg(not(simulation))]
pub(crate) async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
}

/// A simulation has one thread, and disks that answer at once: what would have waited
/// is done a moment later instead.
///
/// # Errors
/// None.
#[cfg(simulation)]
pub(crate) async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    Ok(work())
}

/// Like `items.try_for_each(consume)`, but one of the runtime's blocking threads produces the items.
/// `items` is dropped before this returns.
pub(crate) fn read_ahead<T: Send + 'static, E: From<io::Error>>(
    mut items: impl Iterator<Item = T> + Send + 'static,
    consume: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    let Some(runtime) = Handle::try_current().ok().filter(|_| !cfg!(simulation)) else {
        return items.try_for_each(consume);
    };
    let ((sender, batches), (finish, finished)) = (mpsc::sync_channel(4), mpsc::channel());
    runtime.spawn_blocking(move || {
        let mut items = items.fuse();
        loop {
            let batch: Vec<T> = items.by_ref().take(1_024).collect();
            if batch.is_empty() || sender.send(batch).is_err() {
                drop(items);
                return finish.send(());
            }
        }
    });
    let outcome = batches.into_iter().flatten().try_for_each(consume);
    (finished.recv()).map_err(|_| io::Error::other("reading from the disk was interrupted"))?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn items_arrive_in_order_and_an_error_stops_an_endless_producer() {
        let mut expected = 0..10_000;
        let outcome = read_ahead(0_u64.., |item| {
            assert_eq!(item, expected.next().ok_or(io::ErrorKind::InvalidData)?);
            Ok::<_, io::Error>(())
        });
        assert!(outcome.is_err() && expected.is_empty());
    }
}
