//! Tells when nothing keeps the storage open any more, so that a shutdown can wait until the data
//! directory is closed.

use tokio::sync::mpsc;

/// Owned by everything that keeps the storage open.
#[derive(Clone, Debug)]
pub(crate) struct Hold(#[allow(dead_code, reason = "its drop is what counts")] mpsc::Sender<()>);

/// Waits until the last [`Hold`] is dropped.
#[derive(Debug)]
pub(crate) struct Released(mpsc::Receiver<()>);

pub(crate) fn pair() -> (Hold, Released) {
    let (sender, receiver) = mpsc::channel(1);
    (Hold(sender), Released(receiver))
}

impl Released {
    /// Resolves when nothing keeps the storage open any more.
    pub(crate) async fn wait(mut self) {
        // Nothing is ever sent: the channel closes when the last [`Hold`] is dropped.
        while self.0.recv().await.is_some() {}
    }
}
