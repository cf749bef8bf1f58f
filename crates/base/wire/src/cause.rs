//! Some reason codes have several possible causes. A refusal then names the cause with a second
//! reason code, in the metadata of its `google.rpc.ErrorInfo`.

use std::{collections::HashMap, fmt::Display};

use chancery_reasons::ReasonCode;

/// The key of the cause in `ErrorInfo.metadata`.
pub const KEY: &str = "cause";

/// The `ErrorInfo.metadata` of a refusal. An empty `cause` is omitted.
#[must_use]
pub fn metadata(cause: &str) -> HashMap<String, String> {
    let entry = (!cause.is_empty()).then(|| (KEY.to_owned(), cause.to_owned()));
    HashMap::from_iter(entry)
}

/// The cause in an `ErrorInfo.metadata`; empty if there is none.
#[must_use]
pub fn of(metadata: &HashMap<String, String>) -> &str {
    metadata.get(KEY).map_or("", String::as_str)
}

/// A message that also shows the cause. Clients of release 0.12.0 read the cause from this form.
/// `summary` must not contain a colon.
#[must_use]
pub fn message(summary: &str, cause: ReasonCode, detail: impl Display) -> String {
    format!("{summary} ({cause}): {detail}")
}
