//! A progress line for long commands, shown only when standard error is a terminal.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use chancery_backup::Progress;

/// The minimum interval between redraws of the progress line.
const EVERY: Duration = Duration::from_millis(200);

/// A progress line on the terminal, which is redrawn in place.
pub struct ProgressLine {
    began: Instant,
    written: Option<Instant>,
    is_shown: bool,
}

impl ProgressLine {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            written: None,
            is_shown: io::stderr().is_terminal(),
        }
    }

    pub fn show(&mut self, progress: Progress) {
        let now = Instant::now();
        let is_early = self
            .written
            .is_some_and(|at| now.duration_since(at) < EVERY);
        if !self.is_shown || is_early {
            return;
        }
        self.written = Some(now);
        let line = line(progress, now.duration_since(self.began));
        let _ = write!(io::stderr(), "\r{line:<60}");
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.written.is_some() {
            let _ = write!(io::stderr(), "\r{:<60}\r", "");
        }
    }
}

fn line(Progress { rows, of }: Progress, passed: Duration) -> String {
    let rate = rows.saturating_mul(1_000) / u64::try_from(passed.as_millis()).unwrap_or(1).max(1);
    let of = of.max(rows);
    let percent = rows.saturating_mul(100).checked_div(of).unwrap_or(100);
    let left = of.saturating_sub(rows).checked_div(rate);
    let left = left.map_or_else(String::new, |seconds| format!(", {seconds} s left"));
    format!("{percent} %: {rows} of {of} rows, {rate} per second{left}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_line_shows_percentage_rate_and_remaining_time() {
        let progress = |rows, of| line(Progress { rows, of }, Duration::from_secs(2));
        assert_eq!(
            progress(1_000, 4_000),
            "25 %: 1000 of 4000 rows, 500 per second, 6 s left"
        );
        // The number of rows is an estimate, and there may be none.
        assert_eq!(
            progress(10, 4),
            "100 %: 10 of 10 rows, 5 per second, 0 s left"
        );
        assert_eq!(progress(0, 0), "100 %: 0 of 0 rows, 0 per second");
    }
}
