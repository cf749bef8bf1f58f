//! Batches items that arrive while the previous batch is being processed.

use std::time::Duration;

use chancery_revocation::BootTime;
use tokio::sync::mpsc::UnboundedReceiver;

/// A batch of at least this many items shows that several callers are busy.
const BUSY: usize = 4;

/// Spawns `work` for each batch of at most `most` items, until all senders are dropped. A partial
/// batch waits for the previous batch to finish, for at most `longest_wait`. A full batch does not
/// wait.
///
/// After a busy batch, the wait is half as long again, so that its callers' next items can join.
pub(super) async fn in_groups<T, F: Future<Output = ()> + Send + 'static>(
    mut items: UnboundedReceiver<T>,
    most: usize,
    longest_wait: Duration,
    now: impl Fn() -> BootTime,
    work: impl Fn(Vec<T>) -> F,
) {
    let mut group = Vec::new();
    while items.recv_many(&mut group, most).await > 0 {
        let (is_busy, began) = (group.len() >= BUSY, now());
        let working = tokio::spawn(work(std::mem::take(&mut group)));
        if items.len() < most {
            let _ = tokio::time::timeout(longest_wait, working).await;
        }
        if is_busy && items.len() < most {
            let waited = now().since(began).unwrap_or_default();
            tokio::time::sleep(waited.min(longest_wait) / 2).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::{
        mpsc::{UnboundedSender, unbounded_channel},
        oneshot,
    };

    use super::*;

    /// A group that has begun, and that ends when the sender is dropped.
    type Begun = (Vec<u8>, oneshot::Sender<()>);

    fn grouping(
        most: usize,
        longest_wait: Duration,
    ) -> (UnboundedSender<u8>, UnboundedReceiver<Begun>) {
        let ((sender, items), (begin, begun)) = (unbounded_channel(), unbounded_channel());
        // Every group seems to take an hour.
        let clock = AtomicU64::new(0);
        let now = move || BootTime(clock.fetch_add(3_600_000_000_000, Ordering::Relaxed));
        tokio::spawn(in_groups(items, most, longest_wait, now, move |group| {
            let (end, ended) = oneshot::channel();
            begin.send((group, end)).unwrap();
            async move { drop(ended.await) }
        }));
        (sender, begun)
    }

    #[tokio::test]
    async fn the_first_item_starts_alone_and_later_items_are_batched() {
        let (items, mut begun) = grouping(3, Duration::MAX);
        items.send(1).unwrap();
        let (first, end) = begun.recv().await.unwrap();
        assert_eq!(first, [1]);
        for item in 2..=7 {
            items.send(item).unwrap();
            tokio::task::yield_now().await;
        }
        drop(end);
        let (second, _in_progress) = begun.recv().await.unwrap();
        assert_eq!(second, [2, 3, 4]);
        assert_eq!(begun.recv().await.unwrap().0, [5, 6, 7], "it is full");
    }

    #[tokio::test]
    async fn only_a_busy_group_delays_the_next() {
        for (size, is_delayed) in [(BUSY - 1, false), (BUSY, true)] {
            let (items, mut begun) = grouping(2 * BUSY, Duration::MAX);
            (0..size).for_each(|_| items.send(1).unwrap());
            assert_eq!(begun.recv().await.unwrap().0.len(), size);
            items.send(2).unwrap();
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            assert_eq!(begun.try_recv().is_err(), is_delayed);
        }
    }

    #[tokio::test]
    async fn a_group_that_never_ends_does_not_hold_up_the_next() {
        let (items, mut begun) = grouping(3, Duration::from_millis(1));
        items.send(1).unwrap();
        let _stuck = begun.recv().await.unwrap();
        items.send(2).unwrap();
        assert_eq!(begun.recv().await.unwrap().0, [2]);
    }
}
