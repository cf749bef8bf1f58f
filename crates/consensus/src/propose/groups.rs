//! Batches items that arrive while the previous batch is being processed.

use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;

/// Spawns `work` for each batch of at most `most` items, until all senders are dropped. A partial
/// batch waits for the previous batch to finish, for at most `longest_wait`. A full batch does not
/// wait.
pub(super) async fn in_groups<T, F: Future<Output = ()> + Send + 'static>(
    mut items: UnboundedReceiver<T>,
    most: usize,
    longest_wait: Duration,
    work: impl Fn(Vec<T>) -> F,
) {
    let mut group = Vec::new();
    while items.recv_many(&mut group, most).await > 0 {
        let working = tokio::spawn(work(std::mem::take(&mut group)));
        if items.len() < most {
            let _ = tokio::time::timeout(longest_wait, working).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{
        mpsc::{UnboundedSender, unbounded_channel},
        oneshot,
    };

    use super::*;

    /// A group that has begun, and that ends when the sender is dropped.
    type Begun = (Vec<u8>, oneshot::Sender<()>);

    fn grouping(longest_wait: Duration) -> (UnboundedSender<u8>, UnboundedReceiver<Begun>) {
        let ((sender, items), (begin, begun)) = (unbounded_channel(), unbounded_channel());
        tokio::spawn(in_groups(items, 3, longest_wait, move |group| {
            let (end, ended) = oneshot::channel();
            begin.send((group, end)).unwrap();
            async move { drop(ended.await) }
        }));
        (sender, begun)
    }

    #[tokio::test]
    async fn the_first_item_starts_alone_and_later_items_are_batched() {
        let (items, mut begun) = grouping(Duration::MAX);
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
    async fn a_group_that_never_ends_does_not_hold_up_the_next() {
        let (items, mut begun) = grouping(Duration::from_millis(1));
        items.send(1).unwrap();
        let _stuck = begun.recv().await.unwrap();
        items.send(2).unwrap();
        assert_eq!(begun.recv().await.unwrap().0, [2]);
    }
}
