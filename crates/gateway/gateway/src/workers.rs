//! One single-threaded runtime for each CPU core. An agent's connection and the upstream sockets
//! that it uses stay on one thread, so a request never has to wake another.

use std::{io, num::NonZero, thread};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The threads end when this is dropped.
pub(crate) struct Workers {
    runtimes: Vec<Handle>,
    _stop: DropGuard,
}

impl Workers {
    pub(crate) fn start() -> io::Result<Self> {
        let stop = CancellationToken::new().drop_guard();
        let start = |_| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (handle, stopped) = (runtime.handle().clone(), stop.token().clone());
            let thread = thread::Builder::new().name("gateway".to_owned());
            thread.spawn(move || {
                runtime.block_on(stopped.cancelled());
                runtime.shutdown_background();
            })?;
            Ok(handle)
        };
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        Ok(Self {
            runtimes: (0..cores).map(start).collect::<io::Result<_>>()?,
            _stop: stop,
        })
    }

    /// An endless round-robin iterator over the runtimes.
    pub(crate) fn rotation(&self) -> impl Iterator<Item = Handle> + use<> {
        self.runtimes.clone().into_iter().cycle()
    }
}
