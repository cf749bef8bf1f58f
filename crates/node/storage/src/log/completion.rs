//! Callbacks and futures that report when a change is on the disk.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::sync::oneshot;

/// Called when a change is on the disk, or has failed to get there.
///
/// Called exactly once, even when the call that took it returns an error, and in the order in which
/// the changes were requested. It runs on the group-commit thread, or on the caller's thread when
/// the change is refused at once. It must neither block nor panic: the next sync waits for it.
pub type OnFlushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A callback, and the future that resolves with the result that the callback receives.
pub fn completion() -> (OnFlushed, Completion) {
    let (sender, receiver) = oneshot::channel();
    // The future may have been dropped.
    (
        Box::new(move |result| drop(sender.send(result))),
        Completion { receiver },
    )
}

/// Resolves when its callback is called.
#[derive(Debug)]
#[must_use = "a change is on the disk only once this has resolved"]
pub struct Completion {
    receiver: oneshot::Receiver<io::Result<()>>,
}

impl Future for Completion {
    type Output = io::Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(context).map(|called| {
            called.unwrap_or_else(|_| {
                Err(io::Error::other(
                    "the callback was dropped without being called",
                ))
            })
        })
    }
}
