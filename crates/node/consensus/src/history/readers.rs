//! Limits how many pages of the audit log are read at a time. A page reads the disk for a while and
//! blocks a thread, so few are read at once, and none for a caller that no longer waits.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::sync::Semaphore;

use crate::disk_work::run_blocking;

/// How many pages are read at once, each on a thread of its own.
const AT_ONCE: usize = 4;

/// The permits to read the audit log.
#[derive(Clone, Debug)]
pub(crate) struct Readers(Arc<Semaphore>);

impl Default for Readers {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

impl Readers {
    /// Runs `read` on a blocking thread, once there is a permit. `read` must call the function that
    /// it is given every now and then, and end when that returns false: because this future was
    /// dropped, or [`close`](Self::close) was called. The permit is freed only when `read` has
    /// ended.
    ///
    /// # Errors
    /// Those of `read`, or that the node stops.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permits = self.0.clone();
        let permit = permits.acquire_owned().await.map_err(|_| stopping())?;
        let wanted = CancelGuard(Arc::new(AtomicBool::new(true)));
        let (is_awaited, permits) = (wanted.0.clone(), self.0.clone());
        let reading = move || {
            let _permit = permit;
            read(&|| is_awaited.load(Ordering::Relaxed) && !permits.is_closed())
        };
        let done = run_blocking(reading).await;
        drop(wanted);
        done?
    }

    /// Starts no more reads, and makes the running ones end.
    pub(crate) fn close(&self) {
        self.0.close();
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        AT_ONCE - self.0.available_permits()
    }
}

/// Cancels an audit log read when dropped, by clearing the flag that the reader polls.
struct CancelGuard(Arc<AtomicBool>);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

pub(crate) fn stopping() -> io::Error {
    io::Error::other("this node is stopping")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::atomic::AtomicUsize, time::Duration};

    /// Counts the reads: those that run, the most that ran at once, and those that were begun.
    #[derive(Default)]
    struct Reading {
        now: AtomicUsize,
        most: AtomicUsize,
        begun: AtomicUsize,
    }

    impl Reading {
        /// Reads until the caller no longer waits.
        fn until_left(&self, is_awaited: &dyn Fn() -> bool) -> io::Result<()> {
            let now = self.now.fetch_add(1, Ordering::SeqCst) + 1;
            self.most.fetch_max(now, Ordering::SeqCst);
            self.begun.fetch_add(1, Ordering::SeqCst);
            while is_awaited() {
                std::thread::park_timeout(Duration::from_millis(1));
            }
            self.now.fetch_sub(1, Ordering::SeqCst);
            Err(io::ErrorKind::Interrupted.into())
        }
    }

    async fn until(what: &str, condition: impl Fn() -> bool) {
        let waiting = async {
            while !condition() {
                tokio::task::yield_now().await;
            }
        };
        let within = Duration::from_secs(60);
        let waited = tokio::time::timeout(within, waiting).await;
        assert!(waited.is_ok(), "it was never so that {what}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_reads_are_limited_and_stop_when_cancelled() {
        let (readers, reading) = (Readers::default(), Arc::new(Reading::default()));
        let asked: Vec<_> = (0..100)
            .map(|_| {
                let (readers, reading) = (readers.clone(), reading.clone());
                tokio::spawn(async move {
                    let read = move |is_awaited: &dyn Fn() -> bool| reading.until_left(is_awaited);
                    readers.read(read).await
                })
            })
            .collect();
        let now = |count| reading.now.load(Ordering::SeqCst) == count;
        until("as many read as may", || now(AT_ONCE)).await;
        for one in &asked {
            one.abort();
        }
        until("all have ended", || now(0) && readers.count() == 0).await;
        assert_eq!(reading.most.load(Ordering::SeqCst), AT_ONCE);
        for one in asked {
            assert!(one.await.unwrap_err().is_cancelled());
        }
        // Reads that waited for a permit were given up, too.
        let begun = reading.begun.load(Ordering::SeqCst);
        assert_eq!(readers.read(|_| Ok(7)).await.unwrap(), 7);
        assert_eq!(reading.begun.load(Ordering::SeqCst), begun);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn shutdown_interrupts_running_reads() {
        let (readers, reading) = (Readers::default(), Arc::new(Reading::default()));
        let asked: Vec<_> = (0..2 * AT_ONCE)
            .map(|_| {
                let (readers, reading) = (readers.clone(), reading.clone());
                let read = move |is_awaited: &dyn Fn() -> bool| reading.until_left(is_awaited);
                tokio::spawn(async move { readers.read(read).await })
            })
            .collect();
        let now = |count| reading.now.load(Ordering::SeqCst) == count;
        until("as many read as may", || now(AT_ONCE)).await;
        readers.close();
        for one in asked {
            assert!(one.await.unwrap().is_err());
        }
        assert!(now(0));
        assert!(readers.read(|_| Ok(7)).await.is_err());
    }
}
