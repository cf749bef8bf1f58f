//! Some reason codes have several possible causes. This module puts the specific cause, a second
//! reason code, into a refusal's message, and extracts it again.
//!
//! The SDK's `Refusal` cannot gain a field, so the code has a fixed position in the message:
//! `summary (CAUSE): detail`. The words around it can change.

use std::fmt::Display;

/// A message with the reason code `cause`. `summary` must not contain a colon.
#[must_use]
pub fn message(summary: &str, cause: &str, detail: impl Display) -> String {
    format!("{summary} ({cause}): {detail}")
}

/// Extracts the cause's reason code from a [`message`]. The detail is not searched, because it can
/// quote text from the caller.
#[must_use]
pub fn of(message: &str) -> Option<&str> {
    let (summary, _) = message.split_once(':')?;
    Some(summary.strip_suffix(')')?.rsplit_once('(')?.1)
}

/// Returns the part after the colon in a message of the form `summary (CAUSE): detail`, or the
/// whole message if it has no such prefix. Use the result only for display.
#[must_use]
pub fn detail(message: &str) -> &str {
    message.split_once(": ").map_or(message, |it| it.1)
}
