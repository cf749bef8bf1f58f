//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use bytes::BytesMut;
use futures::FutureExt;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::{
    hygiene::{self, CredentialNames},
    metering::{
        object::Object,
        reader::Reader,
        report::{Cost, Report},
        stream_usage::Filter,
    },
    providers::{self, aws},
    recording::OutcomeFormat,
    response::{Decoder, RangeRequest},
    scrub::Scrubber,
    websocket::frames::{Frames, messages},
};
use chancery_connection::websocket::Messages;

/// The input is a query, followed by lines of `name: value`. Of an accepted request, no credential,
/// override, framing or hop-by-hop header is forwarded.
pub fn gateway_headers(input: &[u8]) -> bool {
    const NEVER_FORWARDED: &str = "authorization proxy-authorization cookie x-api-key api-key host \
        connection upgrade te transfer-encoding content-length request-range chancery-token \
        x-http-method-override x-original-url x-forwarded-host sec-websocket-extensions";
    let text = String::from_utf8_lossy(input);
    let (query, lines) = text.split_once('\n').unwrap_or((&text, ""));
    let mut headers = HeaderMap::new();
    for (name, value) in lines
        .lines()
        .take(100)
        .filter_map(|line| line.split_once(':'))
    {
        if let (Ok(name), Ok(value)) = (
            name.parse::<HeaderName>(),
            value.trim().parse::<HeaderValue>(),
        ) {
            headers.append(name, value);
        }
    }
    if hygiene::check_request(&headers, Some(query), &CredentialNames::default()).is_err() {
        return false;
    }
    hygiene::clean_request(&mut headers);
    for name in headers.keys() {
        let name = name.as_str().replace('_', "-");
        assert!(
            !NEVER_FORWARDED.split(' ').any(|never| never == name),
            "{name}"
        );
    }
    assert!(headers.get_all("accept-encoding").iter().eq(["identity"]));
    for name in query.split('&').filter_map(|pair| pair.split('=').next()) {
        let name = percent_decode_str(name)
            .decode_utf8_lossy()
            .to_ascii_lowercase();
        assert!(!["access_token", "api_key", "_method"].contains(&name.as_str()));
    }
    true
}

/// Accepted frames yield the same messages with the secret overwritten, however they are read.
pub fn websocket_frames(input: &[u8]) -> bool {
    let scrubber = Scrubber::of("SECRET");
    let mut expected = messages(input);
    for (_, payload) in &mut expected {
        *payload = scrubber.whole(payload.clone().into()).into();
        assert!(!payload.windows(6).any(|it| it == b"SECRET"));
    }
    for chunk_bytes in [1, 5, usize::MAX] {
        let (mut frames, mut pending, mut output) =
            (Frames::default(), BytesMut::new(), Vec::new());
        for chunk in input.chunks(chunk_bytes) {
            pending.extend_from_slice(chunk);
            if frames
                .scrub(&scrubber, &mut pending, &mut output, drop)
                .is_err()
            {
                return false;
            }
        }
        assert_eq!(messages(&output), expected);
    }
    true
}

/// The input is a target, and a form on the next line. In an accepted request to STS, an ordinary
/// parser of forms finds only actions that return no credential.
pub fn aws_call(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let (target, form) = text.split_once('\n').unwrap_or((&text, ""));
    let Ok(target) = chancery_connection::Target::parse(target) else {
        return false;
    };
    let call = aws::Call::new(
        "sts.amazonaws.com",
        "s3",
        &http::Method::POST,
        target,
        &HeaderMap::new(),
    );
    if call.check(form.as_bytes()).is_err() {
        return false;
    }
    for form in [target.query().unwrap_or_default(), form] {
        for (name, value) in form_urlencoded::parse(form.as_bytes()) {
            assert!(name != "Action" || !value.starts_with("Assume") && value != "GetSessionToken");
        }
    }
    true
}

/// An accepted answer of a provider has a token that a header can carry, and a bounded lifetime.
pub fn provider_answer(input: &[u8]) -> bool {
    let answers = providers::read_as_every_kind(input);
    for answer in &answers {
        assert!(!answer.token.is_empty() && HeaderValue::from_str(&answer.token).is_ok());
        assert!(!answer.lifetime.is_zero() && answer.lifetime.as_secs() <= 86_400);
    }
    !answers.is_empty()
}

/// Neither a response's cost nor what the agent gets of it depends on how it is split. Accepted if
/// it has a final usage.
pub fn model_usage(input: &[u8]) -> bool {
    let content_type = match input.first() {
        Some(b'd') => "text/event-stream",
        Some(0) => "application/vnd.amazon.eventstream",
        _ => "application/json",
    };
    let results = [1, 5, usize::MAX].map(|chunk_bytes| {
        let mut reader = Reader::new(content_type.as_bytes());
        let (mut report, mut filter, mut passed) =
            (Report::default(), Filter::default(), Vec::new());
        for chunk in input.chunks(chunk_bytes) {
            reader.read(chunk, &mut report);
            passed.extend_from_slice(&filter.apply(chunk, false));
        }
        passed.extend_from_slice(&filter.apply(b"", true));
        report.complete();
        (report.cost(&Default::default()), passed)
    });
    assert!(results.iter().all(|it| *it == results[0]));
    matches!(results[0].0, Cost::Exactly(_))
}

/// A JSON object has the members that `serde_json` finds. A form, with the boundary `b`, contains
/// the model that is found in it.
pub fn model_request(input: &[u8]) -> bool {
    type Members = serde_json::Map<String, serde_json::Value>;
    if let Ok(model) = chancery_connection::operations::multipart_text("boundary=b", input, "model")
    {
        assert!(String::from_utf8_lossy(input).contains(&model));
        return true;
    }
    let Ok(object) = Object::parse(input) else {
        return false;
    };
    if let Ok(expected) = serde_json::from_slice::<Members>(input) {
        let members = object.members.iter().map(|it| {
            (
                it.key.to_string(),
                serde_json::from_slice(it.value).unwrap(),
            )
        });
        assert_eq!(members.collect::<Members>(), expected);
    }
    true
}

/// The server gets the message that the gateway has read from an agent's frames.
pub fn websocket_messages(input: &[u8]) -> bool {
    let read = |mut frames: &[u8]| {
        Messages::<()>::default()
            .read(&mut frames, |(), _, _| std::future::ready(Ok(())))
            .now_or_never()
            .unwrap()
    };
    let Ok(message) = read(input) else {
        return false;
    };
    let (expected, mut sent) = ((message.opcode, message.payload.clone()), Vec::new());
    message.send(&mut sent).now_or_never().unwrap().unwrap();
    let received = read(&sent).unwrap();
    assert_eq!((received.opcode, received.payload), expected);
    true
}

/// The input is a `Range`, and the response's `Content-Range` on the next line. An accepted response
/// states the length that is left after trimming.
pub fn byte_range(input: &[u8]) -> bool {
    let mut lines = input
        .split(|byte| *byte == b'\n')
        .map(HeaderValue::from_bytes);
    let (Some(Ok(range)), Some(Ok(content_range))) = (lines.next(), lines.next()) else {
        return false;
    };
    let mut headers = HeaderMap::from_iter([(http::header::RANGE, range)]);
    let request = RangeRequest::widen(&http::Method::GET, &mut headers, 10).unwrap();
    let response = http::Response::builder()
        .status(206)
        .header("content-range", content_range);
    let (mut head, ()) = response.body(()).unwrap().into_parts();
    let Ok(Some(trim)) = request.narrow(&mut head) else {
        return false;
    };
    assert_eq!(head.headers["content-length"], trim.remaining().to_string());
    assert_eq!(trim.remaining() == 0, head.status == 416);
    true
}

/// Accepted gRPC messages are no longer compressed, so they pass a second time unchanged.
pub fn grpc_messages(input: &[u8]) -> bool {
    let read = |input: &[u8]| {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
        let mut decoder = Decoder::for_messages(&mut headers, 1 << 16)?;
        let (mut input, mut output) = (bytes::Bytes::copy_from_slice(input), Vec::new());
        while !input.is_empty() {
            output.extend(decoder.step(&mut input).ok()?);
        }
        decoder.finish().ok().map(|()| output)
    };
    let Some(output) = read(input) else {
        return false;
    };
    assert_eq!(read(&output), Some(output));
    true
}

/// Accepted if a response reports a failure under status 200. Cutting a push's report short never
/// turns it into a failure.
pub fn response_outcome(input: &[u8]) -> bool {
    let formats = [
        OutcomeFormat::GitPush,
        OutcomeFormat::Graphql,
        OutcomeFormat::Mcp,
    ];
    let is_other = [OutcomeFormat::Slack, OutcomeFormat::S3]
        .iter()
        .any(|it| it.is_failure(input));
    let [push, graphql, mcp] = formats.map(|it| it.is_failure(input));
    for cut in [1, 4, input.len() / 2] {
        let (start, _) = input.split_at(input.len().saturating_sub(cut));
        assert!(push || !OutcomeFormat::GitPush.is_failure(start));
    }
    push || graphql || mcp || is_other
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { aws_call, byte_range, gateway_headers, grpc_messages, model_request, model_usage, provider_answer, response_outcome, websocket_frames, websocket_messages }
}
