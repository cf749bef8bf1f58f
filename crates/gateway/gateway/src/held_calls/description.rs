//! What an approver sees of a call, and the hashes that bind an approval to it.

use std::{collections::BTreeMap, fmt::Write as _};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use chancery_client::api;
use chancery_connection::{
    HttpCall,
    operations::{Api, Operation},
};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, value::RawValue};

use crate::scrub::Scrubber;

/// A node's limits.
const MAX_TEXT_BYTES: usize = 1_024;
const MAX_PREVIEW_BYTES: usize = 16 << 10;

/// What decides the effect of a request, besides its method and URL.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// The headers and the whole body.
    Http(&'a HeaderMap, &'a [u8]),
    /// The headers and a JSON-RPC message that has passed the strict parser.
    Mcp(&'a HeaderMap, &'a [u8]),
    /// Nothing but the effect, which is a push's updates of refs.
    Push,
}

/// A call that needs approval.
pub(crate) struct Description<'a> {
    pub(crate) http: HttpCall<'a>,
    pub(crate) content: Content<'a>,
    /// The operation and its resources. An approval for a time covers every call with this text.
    pub(crate) summary: String,
    /// Whether the request has no operation. Its resources may then be in its query.
    pub(crate) is_unclassified: bool,
    /// The commits that the call is bound to, or empty.
    pub(crate) effect: String,
    /// Further text for the approver, to which nothing is bound.
    pub(crate) note: String,
}

impl Description<'_> {
    /// The operations with their resources, such as `s3.write(bucket=reports, key=a.csv)`. `further` is
    /// added to the resources of the first one.
    pub(crate) fn of_operations(
        api: &Api,
        operations: &[Operation],
        mut further: Option<String>,
    ) -> String {
        let mut texts: Vec<String> = Vec::new();
        for operation in operations {
            let declared = api
                .definition(&operation.name)
                .into_iter()
                .flat_map(|it| &it.arguments);
            let resources = declared.filter(|it| it.is_resource).filter_map(|it| {
                let value = match operation.arguments.get(&it.name) {
                    Some(Value::String(text)) if is_plain(text) => text.clone(),
                    Some(other) => other.to_string(),
                    None => operation.why_unknown(&it.name).map(|_| "?".to_owned())?,
                };
                Some(format!("{}={value}", it.name))
            });
            texts.push(
                match Vec::from_iter(resources.chain(further.take()))
                    .join(", ")
                    .as_str()
                {
                    "" => operation.name.clone(),
                    resources => format!("{}({resources})", operation.name),
                },
            );
        }
        texts.dedup();
        texts.join(" ")
    }

    /// The request to the cluster. Its texts are printable, and have no secret of the connection.
    pub(crate) fn message(&self, token: &str, scrubber: &Scrubber) -> api::HoldCallRequest {
        let line = |text: &str| {
            printable(
                text.replace('\n', "\\n").as_bytes(),
                0,
                scrubber,
                MAX_TEXT_BYTES,
            )
        };
        let (preview, omitted) = self.preview();
        let query = self.http.target.query().filter(|_| self.is_unclassified);
        api::HoldCallRequest {
            token: token.to_owned(),
            digest: self.digest(),
            scope: hash([
                self.http.upstream.to_string().as_bytes(),
                self.summary.as_bytes(),
                query.unwrap_or_default().as_bytes(),
            ]),
            summary: line(&self.summary),
            effect: line(&self.effect),
            preview: printable(&preview, omitted, scrubber, MAX_PREVIEW_BYTES),
            supersedes: !self.effect.is_empty(),
        }
    }

    fn request_line(&self) -> String {
        format!(
            "{} {}{}",
            self.http.method,
            self.http.upstream,
            self.http.target.as_str()
        )
    }

    fn digest(&self) -> Vec<u8> {
        let (headers, body) = match self.content {
            Content::Http(headers, body) => (lasting(headers), hash([body])),
            Content::Mcp(headers, body) => (
                lasting(headers),
                hash_of_message(body).unwrap_or_else(|| hash([body])),
            ),
            Content::Push => (Vec::new(), Vec::new()),
        };
        let headers = hash(
            headers
                .iter()
                .flat_map(|(name, value)| [name.as_ref(), value.as_bytes()]),
        );
        hash([
            self.request_line().as_bytes(),
            self.summary.as_bytes(),
            self.effect.as_bytes(),
            &headers,
            &body,
        ])
    }

    /// The beginning of the request as text, and the number of bytes that are left out.
    fn preview(&self) -> (Vec<u8>, usize) {
        let mut text = self.request_line().into_bytes();
        let body = match self.content {
            Content::Http(headers, body) | Content::Mcp(headers, body) => {
                for (name, value) in lasting(headers) {
                    text.extend(
                        [b"\n", name.as_str().as_bytes(), b": ", value.as_bytes()].concat(),
                    );
                }
                body
            }
            Content::Push => &[],
        };
        // More than is shown, so that the scrubber sees the whole of a secret that the cut divides.
        let shown = body.get(..4 * MAX_PREVIEW_BYTES).unwrap_or(body);
        for part in [shown, self.note.as_bytes()]
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            text.extend([b"\n\n", part].concat());
        }
        (text, body.len() - shown.len())
    }
}

fn is_plain(value: &str) -> bool {
    !value.is_empty()
        && value
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"/_-.:@+".contains(&it))
}

/// Whether clients set a header anew for each attempt, without changing what the call does.
fn is_volatile(name: &str) -> bool {
    ["amz-sdk-", "x-stainless-", "x-stripe-client-"]
        .iter()
        .any(|it| name.starts_with(it))
        || matches!(
            name,
            // Signatures, which the gateway replaces.
            "date" | "x-amz-date"
            // Telemetry, which counts attempts.
            | "user-agent" | "x-amz-user-agent" | "x-goog-api-client"
            | "baggage" | "sentry-trace" | "traceparent" | "tracestate" | "x-amzn-trace-id"
            // Identifiers of a request or a session.
            | "idempotency-key" | "mcp-session-id" | "x-client-request-id" | "x-ms-client-request-id" | "x-request-id"
        )
}

/// The headers that an approval is bound to, sorted by name.
fn lasting(headers: &HeaderMap) -> Vec<(&HeaderName, &HeaderValue)> {
    let mut kept = Vec::from_iter(headers.iter().filter(|it| !is_volatile(it.0.as_str())));
    kept.sort_by_key(|it| it.0.as_str());
    kept
}

/// Hashes a JSON-RPC message without its `id` and its `_meta`, which has progress tokens and clients' own
/// call ids. The other parameters count as text, because parsing would round their numbers.
fn hash_of_message(body: &[u8]) -> Option<Vec<u8>> {
    type Members<'a> = BTreeMap<String, &'a RawValue>;
    let message: Members<'_> = serde_json::from_slice(body).ok()?;
    let mut parameters: Members<'_> = message
        .get("params")
        .and_then(|it| serde_json::from_str(it.get()).ok())
        .unwrap_or_default();
    parameters.remove("_meta");
    let parameters = parameters
        .iter()
        .flat_map(|(name, it)| [name.as_bytes(), it.get().as_bytes()]);
    Some(hash(
        std::iter::once(message.get("method")?.get().as_bytes()).chain(parameters),
    ))
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context.finish().as_ref().to_vec()
}

/// Masks the secret, escapes every invisible character except the line feed, and says so if the text is
/// cut to fit `limit`. `omitted` bytes were cut before.
fn printable(bytes: &[u8], omitted: usize, scrubber: &Scrubber, limit: usize) -> String {
    const NOTICE_BYTES: usize = 64;
    let scrubbed = scrubber.whole(Bytes::copy_from_slice(bytes));
    let (source, mut text) = (String::from_utf8_lossy(&scrubbed), String::new());
    for (at, letter) in source.char_indices() {
        if text.len() >= limit - NOTICE_BYTES {
            let _ = write!(text, " [CUT: {} more bytes]", source.len() - at + omitted);
            break;
        }
        match letter {
            '\n' | ' '..='~' => text.push(letter),
            _ => text.extend(letter.escape_debug()),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use chancery_connection::Target;

    use super::*;
    use crate::hygiene::tests::headers;

    fn message(target: &str, content: Content<'_>) -> api::HoldCallRequest {
        let http = HttpCall {
            method: "POST",
            upstream: &"api.test".parse().unwrap(),
            target: Target::parse(target).unwrap(),
        };
        let description = Description {
            http,
            content,
            summary: "refund".to_owned(),
            is_unclassified: true,
            effect: String::new(),
            note: String::new(),
        };
        description.message("token", &Scrubber::of("the-secret"))
    }

    #[test]
    fn a_retry_has_the_same_digest_and_any_other_request_does_not() {
        let digest = |target, lines, body: &str| {
            message(target, Content::Http(&headers(lines), body.as_bytes())).digest
        };
        let first = digest("/a?x=1", "a: 1\nb: 2\namz-sdk-request: attempt=1", "5");
        assert_eq!(
            first,
            digest(
                "/a?x=1",
                "b: 2\na: 1\namz-sdk-request: attempt=2\nx-amz-date: 1",
                "5"
            )
        );
        for (target, lines, body) in [
            ("/a?x=2", "a: 1\nb: 2", "5"),
            ("/a?x=1", "a: 1\nb: 2\nx-amz-acl: public-read", "5"),
            ("/a?x=1", "a: 1\nb: 25", ""),
            ("/a?x=1", "a: 1\nb: 2", "6"),
        ] {
            assert_ne!(
                first,
                digest(target, lines, body),
                "{target} {lines} {body}"
            );
        }
    }

    #[test]
    fn an_approval_for_a_time_covers_another_body_but_not_another_query() {
        let scope = |target, body: &str| {
            message(target, Content::Http(&HeaderMap::new(), body.as_bytes())).scope
        };
        assert_eq!(scope("/a?id=5", "1"), scope("/a?id=5", "2"));
        assert_ne!(scope("/a?id=5", "1"), scope("/a?all=true", "1"));
    }

    #[test]
    fn an_mcp_call_is_bound_to_its_exact_arguments_but_not_its_id() {
        let digest = |id: u8, amount: &str, meta: &str| {
            let body = format!(
                r#"{{"id":{id},"method":"tools/call","params":{{"name":"a","arguments":{{"n":{amount}}}{meta}}}}}"#
            );
            message("/mcp", Content::Mcp(&HeaderMap::new(), body.as_bytes())).digest
        };
        let first = digest(1, "100000000000000000001", "");
        assert_eq!(
            first,
            digest(
                2,
                "100000000000000000001",
                r#","_meta":{"progressToken":2}"#
            )
        );
        assert_ne!(first, digest(1, "100000000000000000002", ""));
    }

    #[test]
    fn a_preview_hides_the_secret_and_nothing_else() {
        let preview =
            |body: &str| message("/a", Content::Http(&HeaderMap::new(), body.as_bytes())).preview;
        let shown = preview("é the-secret \u{1b}[2J\r\u{202e}\n\"");
        assert!(!shown.contains("the-secret"), "{shown}");
        assert!(
            shown.contains("\n\né ") && shown.ends_with("\\u{1b}[2J\\r\\u{202e}\n\""),
            "{shown}"
        );
        for filler in [" ", "\u{202e}"] {
            let long = preview(&filler.repeat(100_000));
            assert!(long.len() <= MAX_PREVIEW_BYTES && long.ends_with(" more bytes]"));
        }
    }
}
