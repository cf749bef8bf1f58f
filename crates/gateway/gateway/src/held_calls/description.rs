//! What an approver sees of a call, and the hashes that bind an approval to it.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use chancery_client::v1;
use chancery_connection::{
    HttpCall,
    operations::{Api, Operation},
};
use http::HeaderMap;
use serde_json::{Value, value::RawValue};

use super::{
    headers::{self, Header},
    preview::{cut, preview, printable},
};
use crate::scrub::Scrubber;

/// A node's limits.
const MAX_TEXT_BYTES: usize = 1_024;
const MAX_HEADER_HASHES: usize = 32;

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
    /// The headers that the route file allows to vary between attempts, in addition to the built-in
    /// ones.
    pub(crate) varying_headers: &'a [String],
    /// The operation and its resources. An approval for a time covers every call with this text.
    pub(crate) summary: String,
    /// Whether the request has no operation. Its resources may then be in its query.
    pub(crate) is_unclassified: bool,
    /// Whether `summary` lacks a resource of the call, such as a repository, because its value
    /// could not be read from the request. If so, a time-limited approval covers only this call,
    /// instead of all calls with the same summary.
    pub(crate) has_unknown_resource: bool,
    /// The commits that the call is bound to, or empty.
    pub(crate) effect: String,
    /// Further text for the approver.
    pub(crate) note: String,
}

impl Description<'_> {
    /// Whether any of the operations has a resource whose value could not be read from the request.
    pub(crate) fn has_unknown_resource(api: &Api, operations: &[Operation]) -> bool {
        operations.iter().any(|operation| {
            let declared = api
                .definition(&operation.name)
                .into_iter()
                .flat_map(|it| &it.arguments);
            declared.filter(|it| it.is_resource).any(|it| {
                !operation.arguments.contains_key(&it.name)
                    && operation.why_unknown(&it.name).is_some()
            })
        })
    }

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
                    Some(value) => shown(value),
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
    pub(crate) fn message(&self, token: &str, scrubber: &Scrubber) -> v1::HoldCallRequest {
        let line = |text: &str| {
            let mut line = printable(Bytes::from(text.replace('\n', "\\n")), scrubber);
            cut(&mut line, MAX_TEXT_BYTES);
            line
        };
        let none = HeaderMap::new();
        let (all, body) = match self.content {
            Content::Http(headers, body) | Content::Mcp(headers, body) => (headers, body),
            Content::Push => (&none, &[][..]),
        };
        let (bound, varying) = headers::split(all, self.varying_headers);
        let (preview, state) = preview(&self.head(&bound, &varying), (all, body), scrubber);
        let body = match self.content {
            Content::Http(..) => hash([body]),
            Content::Mcp(..) => hash_of_message(body).unwrap_or_else(|| hash([body])),
            Content::Push => Vec::new(),
        };
        let content = self.digest(&[], &body);
        let query = self.http.target.query().filter(|_| self.is_unclassified);
        let upstream = self.http.upstream.to_string();
        let scope = [
            upstream.as_bytes(),
            self.summary.as_bytes(),
            query.unwrap_or_default().as_bytes(),
        ];
        v1::HoldCallRequest {
            token: token.to_owned(),
            digest: self.digest(&bound, &body),
            scope: hash(
                scope
                    .into_iter()
                    .chain(self.has_unknown_resource.then_some(&*content)),
            ),
            summary: line(&self.summary),
            effect: line(&self.effect),
            preview,
            preview_state: Some(state.into()),
            supersedes: !self.effect.is_empty(),
            content_hash: content.first_chunk().copied().map(u64::from_be_bytes),
            header_hashes: bound
                .chunk_by(|one, next| one.0 == next.0)
                .take(MAX_HEADER_HASHES)
                .filter_map(|same| {
                    let values = same.iter().map(|it| it.1.as_bytes());
                    // Salt the hash with `content`, the hash of the request's content, so that a
                    // short header value cannot be found by brute force. The cluster stores only
                    // the first eight bytes of `content`, so its data does not reveal the salt.
                    let short = *hash(values.chain([&*content])).first_chunk()?;
                    Some((same.first()?.0.to_string(), u32::from_be_bytes(short)))
                })
                .collect(),
            twin_digests: Vec::new(),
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

    fn digest(&self, headers: &[Header<'_>], body: &[u8]) -> Vec<u8> {
        let headers = headers
            .iter()
            .flat_map(|(name, value)| [name.as_ref(), value.as_bytes()]);
        hash([
            self.request_line().as_bytes(),
            self.summary.as_bytes(),
            self.effect.as_bytes(),
            &hash(headers),
            body,
        ])
    }

    /// Builds the part of the approver's preview that precedes the body: the summary if it is long,
    /// the note, the request line and the headers. They come first so that truncating a long body
    /// does not remove them.
    fn head(&self, bound: &[Header<'_>], varying: &[Header<'_>]) -> Vec<u8> {
        let mut text = Vec::new();
        let long = Some(&self.summary).filter(|it| it.len() > MAX_TEXT_BYTES / 2);
        for part in long
            .into_iter()
            .chain([&self.note])
            .filter(|it| !it.is_empty())
        {
            text.extend([part.as_bytes(), b"\n\n"].concat());
        }
        text.extend(self.request_line().as_bytes());
        for (headers, mark) in [(bound, ""), (varying, "(may vary) ")] {
            for (name, value) in headers {
                text.extend(
                    [
                        b"\n",
                        mark.as_bytes(),
                        name.as_ref(),
                        b": ",
                        value.as_bytes(),
                    ]
                    .concat(),
                );
            }
        }
        text
    }
}

/// Formats a resource's value for a summary. The value is quoted unless it has only plain
/// characters, which cannot be mistaken for the surrounding text.
pub(crate) fn shown(value: &Value) -> String {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"/_-.:@+".contains(&it);
    match value.as_str() {
        Some(text) if !text.is_empty() && text.bytes().all(is_plain) => text.to_owned(),
        _ => value.to_string(),
    }
}

/// Hashes a JSON-RPC message without its `id` and its `_meta`, which has progress tokens and clients' own
/// call ids. The other parameters count as text, because parsing would round their numbers.
fn hash_of_message(body: &[u8]) -> Option<Vec<u8>> {
    type Members<'a> = BTreeMap<String, &'a RawValue>;
    let message: Members<'_> = serde_json::from_slice(body).ok()?;
    let parameters = message.get("params").map_or("null", |raw| raw.get());
    let parameters: Option<Members<'_>> = serde_json::from_str(parameters).ok()?;
    let mut parameters = parameters.unwrap_or_default();
    parameters.remove("_meta");
    let parameters = parameters
        .iter()
        .flat_map(|(name, it)| [name.as_bytes(), it.get().as_bytes()]);
    Some(hash(
        std::iter::once(message.get("method")?.get().as_bytes()).chain(parameters),
    ))
}

pub(super) fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context.finish().as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use chancery_connection::Target;

    use super::*;
    use crate::hygiene::tests::headers;

    fn message(target: &str, content: Content<'_>) -> v1::HoldCallRequest {
        let http = HttpCall {
            method: "POST",
            upstream: &"api.test".parse().unwrap(),
            target: Target::parse(target).unwrap(),
        };
        let description = Description {
            http,
            content,
            summary: "refund".to_owned(),
            varying_headers: &["x-attempt-*".to_owned()],
            is_unclassified: true,
            has_unknown_resource: target.contains("unknown"),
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
                "b: 2\na: 1\namz-sdk-request: attempt=2\nx-amz-date: 1\nx-datadog-trace-id: 7\nx-attempt-id: 2",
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
        assert_ne!(scope("/unknown", "1"), scope("/unknown", "2"));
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
    fn a_retry_with_a_changed_header_differs_only_in_that_headers_hash() {
        let [first, second] = ["a: 1\nb: 2", "a: 1\nb: 3\ntraceparent: 4"]
            .map(|it| message("/a", Content::Http(&headers(it), b"5")));
        assert_eq!(first.content_hash, second.content_hash);
        let differing = second
            .header_hashes
            .iter()
            .filter(|it| first.header_hashes.get(it.0) != Some(it.1));
        assert_eq!(Vec::from_iter(differing.map(|it| it.0)), ["b"]);
        assert!(second.preview.contains("b: 3\n(may vary) traceparent: 4"));
    }
}
