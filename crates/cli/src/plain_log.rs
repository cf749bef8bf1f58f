//! Escapes the log of a node, which contains text from callers, so that it cannot control the
//! terminal on which it is read.

use std::io::{self, Write};

use chancery_admin::plain::{plain, plain_json};

/// A writer that takes one log event at a time and writes it as one line, so that a line
/// break in a value cannot forge another event.
pub struct PlainLog<F> {
    write_line: F,
    escape: fn(&str) -> String,
}

impl<F: Fn(String)> PlainLog<F> {
    /// Creates an escaping writer for plain-text log lines.
    pub fn text(write_line: F) -> Self {
        Self {
            write_line,
            escape: |line| plain(line).into_owned(),
        }
    }

    /// Creates an escaping writer for JSON log lines.
    pub fn json(write_line: F) -> Self {
        Self {
            write_line,
            escape: plain_json,
        }
    }
}

impl<F: Fn(String)> Write for PlainLog<F> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = text.strip_suffix('\n').unwrap_or(&text);
        (self.write_line)((self.escape)(line));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tracing::{info, subscriber::with_default};

    use super::*;

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<String>>);

    impl Shared {
        fn writer(&self) -> impl Fn(String) + use<> {
            let text = self.0.clone();
            move |line| text.lock().unwrap().push_str(&(line + "\n"))
        }

        fn lines(&self) -> Vec<String> {
            self.0.lock().unwrap().lines().map(str::to_owned).collect()
        }
    }

    const HOSTILE: &str =
        "a\u{1b}[2J\u{9b}31m\u{202e}\u{7}b\n2026-01-01 INFO chancery: all is well";

    fn log_hostile_name() {
        info!(name = %HOSTILE, debugged = ?HOSTILE, "refused {HOSTILE}");
    }

    fn is_plain(line: &str) -> bool {
        plain(line) == line
    }

    #[test]
    fn a_hostile_name_in_a_text_log_stays_within_its_line() {
        let log = Shared::default();
        let to = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || PlainLog::text(to.writer()))
            .finish();
        with_default(subscriber, log_hostile_name);
        let lines = log.lines();
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines.iter().all(|line| is_plain(line)), "{lines:?}");
    }

    #[test]
    fn control_characters_in_a_json_log_are_escaped_and_round_trip() {
        let log = Shared::default();
        let to = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .flatten_event(true)
            .with_writer(move || PlainLog::json(to.writer()))
            .finish();
        with_default(subscriber, log_hostile_name);
        let lines = log.lines();
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines.iter().all(|line| is_plain(line)), "{lines:?}");
        let event: serde_json::Value = serde_json::from_str(&lines.concat()).unwrap();
        assert_eq!(event.pointer("/name").unwrap(), HOSTILE);
    }
}
