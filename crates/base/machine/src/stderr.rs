//! Standard error of a server, whose reader may stop reading.
//!
//! After [`detach`], lines go through a bounded queue to a thread that writes them. If the queue is
//! full or a write fails, the line is dropped and counted, so no other thread waits for the reader.

use std::{
    io::{self, ErrorKind, Write},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

/// The most text that waits for the reader.
const CAPACITY_BYTES: usize = 4 << 20;
/// How long [`flush`] waits for the reader.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a full pipe is tried again if another process has made it non-blocking.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

/// Starts the writing thread. Once it can write again after lines were dropped, it calls
/// `report_dropped` with their number.
///
/// # Errors
/// The thread cannot be started.
pub fn detach(report_dropped: fn(u64)) -> io::Result<()> {
    let queue = Queue::start(io::stderr(), CAPACITY_BYTES, report_dropped)?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Writes a line. After [`detach`], this never blocks.
pub fn write_line(mut line: String) {
    line.push('\n');
    match QUEUE.get() {
        Some(queue) => queue.push(line),
        // A failure to write to standard error cannot be reported anywhere.
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Waits until the queued lines are written, but not for a reader that has stopped. Call it before
/// the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// The number of lines that were dropped since the process started.
#[must_use]
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.state.lock().dropped)
}

struct Queue {
    state: Mutex<State>,
    capacity_bytes: usize,
    has_lines: Condvar,
    is_written: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<String>,
    /// The size of `lines`, and of those that the thread has taken and not yet written.
    bytes: usize,
    dropped: u64,
}

impl Queue {
    fn start(
        output: impl Write + Send + 'static,
        capacity_bytes: usize,
        report_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            state: Mutex::default(),
            capacity_bytes,
            has_lines: Condvar::new(),
            is_written: Condvar::new(),
        });
        let shared = queue.clone();
        thread::Builder::new()
            .name("stderr".to_owned())
            .spawn(move || shared.write_forever(output, report_dropped))?;
        Ok(queue)
    }

    fn push(&self, line: String) {
        let mut state = self.state.lock();
        if state.bytes >= self.capacity_bytes {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push(line);
        self.has_lines.notify_one();
    }

    fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        self.is_written
            .wait_while_for(&mut state, |state| state.bytes > 0, timeout);
    }

    fn write_forever(&self, mut output: impl Write, report_dropped: impl Fn(u64)) {
        let mut reported = 0;
        loop {
            let lines = {
                let mut state = self.state.lock();
                self.has_lines
                    .wait_while(&mut state, |state| state.lines.is_empty());
                std::mem::take(&mut state.lines)
            };
            let mut is_working = false;
            // One write for each line, so that processes that share a pipe do not split their lines.
            for line in lines {
                is_working = write_waiting(&mut output, line.as_bytes()).is_ok();
                let mut state = self.state.lock();
                state.bytes -= line.len();
                state.dropped += u64::from(!is_working);
            }
            let dropped = self.state.lock().dropped;
            if is_working && dropped > reported {
                report_dropped(dropped - reported);
                reported = dropped;
            }
            self.is_written.notify_all();
        }
    }
}

/// Like `write_all`, but also waits for a non-blocking output.
fn write_waiting(output: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match output.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => bytes = bytes.get(written..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_INTERVAL),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const FOREVER: Duration = Duration::from_secs(600);

    /// An output whose writes each wait for the test to choose their result.
    struct Scripted(Receiver<io::Result<usize>>, Arc<Mutex<String>>);

    impl Write for Scripted {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let written = self.0.recv().unwrap_or(Ok(0))?.min(bytes.len());
            let text = std::str::from_utf8(&bytes[..written]).unwrap();
            self.1.lock().push_str(text);
            Ok(written)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Fixture {
        queue: Arc<Queue>,
        results: Sender<io::Result<usize>>,
        written: Arc<Mutex<String>>,
        reports: Receiver<u64>,
    }

    /// A queue with room for two of `lines`.
    fn queued(lines: &[&str]) -> Fixture {
        let ((results, script), (report, reports)) = (channel(), channel());
        let written = Arc::<Mutex<String>>::default();
        let output = Scripted(script, written.clone());
        let queue = Queue::start(output, 4, move |lines| report.send(lines).unwrap()).unwrap();
        for line in lines {
            queue.push(format!("{line}\n"));
        }
        Fixture {
            queue,
            results,
            written,
            reports,
        }
    }

    #[test]
    fn a_stalled_reader_blocks_neither_logging_nor_exit_and_learns_what_it_missed() {
        let log = queued(&["a", "b", "c", "d", "e"]);
        log.queue.flush(Duration::from_millis(1));
        assert_eq!(log.queue.state.lock().dropped, 3);

        (0..3).for_each(|_| log.results.send(Ok(2)).unwrap());
        assert_eq!(log.reports.recv().unwrap(), 3);
        log.queue.flush(FOREVER);
        log.queue.push("f\n".to_owned());
        log.queue.flush(FOREVER);
        assert_eq!(*log.written.lock(), "a\nb\nf\n");
    }

    #[test]
    fn a_failed_write_is_counted_and_later_lines_are_written() {
        let log = queued(&["a", "b"]);
        let full = Err(ErrorKind::StorageFull.into());
        for result in [full, Ok(2)] {
            log.results.send(result).unwrap();
        }
        assert_eq!(log.reports.recv().unwrap(), 1);
        assert_eq!(*log.written.lock(), "b\n");
    }

    #[test]
    fn a_full_non_blocking_pipe_loses_no_part_of_a_line() {
        let log = queued(&["a"]);
        for result in [Ok(1), Err(ErrorKind::WouldBlock.into()), Ok(1)] {
            log.results.send(result).unwrap();
        }
        log.queue.flush(FOREVER);
        assert_eq!(*log.written.lock(), "a\n");
        assert_eq!(log.queue.state.lock().dropped, 0);
    }
}
