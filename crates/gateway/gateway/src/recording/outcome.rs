//! Notices the failures that git, GraphQL, MCP, Slack and S3 report under status 200. A response that reports
//! any success, or that cannot be read, is not a failure.

use chancery_connection::{ApiKind, pkt_line, sse};
use serde_json::Value;

use chancery_client::reasons;

use super::OpenRecord;

/// Reports of failures are short.
const MAX_BYTES: usize = 16 << 10;

#[derive(Clone, Copy)]
pub(crate) enum OutcomeFormat {
    GitPush,
    Graphql,
    Mcp,
    Slack,
    /// A copy, or the completion of an upload.
    S3,
}

impl OutcomeFormat {
    /// An MCP server's other responses may be streams that stay open, and would delay their records.
    pub(crate) fn of(kind: ApiKind, path: &str, is_change: bool, is_aws: bool) -> Option<Self> {
        match kind {
            ApiKind::Mcp => is_change.then_some(Self::Mcp),
            ApiKind::Slack => Some(Self::Slack),
            _ if is_aws => is_change.then_some(Self::S3),
            _ if path.ends_with("/git-receive-pack") => Some(Self::GitPush),
            _ => path.ends_with("/graphql").then_some(Self::Graphql),
        }
    }

    pub(crate) fn is_failure(self, body: &[u8]) -> bool {
        let json = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
        match self {
            Self::GitPush => rejects_every_ref(body) == Some(true),
            Self::Slack => json(body).is_some_and(|it| it.get("ok") == Some(&Value::Bool(false))),
            Self::S3 => {
                let mut elements = body.split(|byte| *byte == b'<').skip(1);
                elements
                    .find(|it| !it.starts_with(b"?"))
                    .is_some_and(|it| it.starts_with(b"Error>"))
            }
            Self::Graphql => json(body).is_some_and(|it| {
                let fields = it.get("data").and_then(Value::as_object);
                it.pointer("/errors/0").is_some()
                    && fields.is_none_or(|it| it.values().all(Value::is_null))
            }),
            Self::Mcp => {
                let events = sse::lines(body).filter_map(sse::data);
                events.chain([body]).filter_map(json).any(|it| {
                    it.pointer("/error/code").is_some()
                        || it.pointer("/result/isError") == Some(&Value::Bool(true))
                })
            }
        }
    }
}

/// Holds a change's record while its response is relayed. Dropping it completes the record.
pub(crate) struct OutcomeReader {
    format: OutcomeFormat,
    record: OpenRecord,
    body: Vec<u8>,
}

impl OutcomeReader {
    pub(crate) const fn new(format: OutcomeFormat, record: OpenRecord) -> Self {
        Self {
            format,
            record,
            body: Vec::new(),
        }
    }

    /// Adds the next part of the body. Returns whether to go on.
    pub(crate) fn push(&mut self, data: &[u8]) -> bool {
        let fits = self.body.len() + data.len() <= MAX_BYTES;
        if fits {
            self.body.extend_from_slice(data);
        }
        fits
    }
}

impl Drop for OutcomeReader {
    fn drop(&mut self) {
        if self.format.is_failure(&self.body) {
            self.record.fail(reasons::UPSTREAM_REPORTED_ERROR);
        }
    }
}

/// Reads a push's `report-status`, which may be wrapped in side band 1 (gitprotocol-pack(5)).
fn rejects_every_ref(body: &[u8]) -> Option<bool> {
    let mut band = Vec::<u8>::new();
    for packet in packets(body)? {
        if let [1, data @ ..] = packet {
            band.extend_from_slice(data);
        }
    }
    let lines = packets(if band.is_empty() {
        body
    } else {
        band.as_slice()
    })?;
    let has = |status: &[u8]| lines.iter().any(|it| it.starts_with(status));
    Some(has(b"ng ") && !has(b"ok "))
}

/// The pkt-lines before a flush packet. `None` without one.
fn packets(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    pkt_line::lines(bytes)
        .map(|packet| Some(packet.ok()?.0))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::OutcomeFormat::{GitPush, Graphql, Mcp, S3, Slack};

    fn framed(lines: &[&str]) -> String {
        Vec::from_iter(lines.iter().map(|it| format!("{:04x}{it}", it.len() + 4))).concat() + "0000"
    }

    #[test]
    fn a_push_has_failed_only_if_a_complete_report_accepts_no_ref() {
        for (last, is_failure) in [("ng refs/heads/b denied", true), ("ok refs/heads/b", false)] {
            let plain = framed(&["unpack ok", "ng refs/heads/a denied", last]);
            let banded = framed(&["\x02ok from a hook", &format!("\x01{plain}")]);
            for body in [plain.as_bytes(), banded.as_bytes()] {
                assert_eq!(GitPush.is_failure(body), is_failure);
                assert!((0..body.len()).all(|end| !GitPush.is_failure(&body[..end])));
            }
        }
        assert!(!GitPush.is_failure(b"00010000"));
    }

    #[test]
    fn an_error_beside_a_result_is_not_a_failure() {
        for (format, body, is_failure) in [
            (Graphql, r#"{"data":{"a":null},"errors":[{}]}"#, true),
            (
                Graphql,
                r#"{"data":{"a":null,"b":{}},"errors":[{}]}"#,
                false,
            ),
            (Graphql, r#"{"data":{"a":null}}"#, false),
            (Slack, r#"{"ok":false,"error":"channel_not_found"}"#, true),
            (Slack, r#"{"ok":true,"message":{"ok":false}}"#, false),
            (
                S3,
                "<?xml version=\"1.0\"?>\n \n<Error><Code>SlowDown</Code></Error>",
                true,
            ),
            (S3, "<DeleteResult><Error></Error></DeleteResult>", false),
            (Mcp, r#"{"error":{"code":-32602}}"#, true),
            (
                Mcp,
                "id: 1\r\ndata: {\"result\":{\"isError\":true}}\r\n\r\n",
                true,
            ),
            (Mcp, r#"{"result":{"isError":false}}"#, false),
        ] {
            assert_eq!(format.is_failure(body.as_bytes()), is_failure, "{body}");
        }
    }
}
