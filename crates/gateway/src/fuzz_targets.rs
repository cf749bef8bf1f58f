//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::{
    budgets::usage::UsageReader,
    hygiene::{self, CredentialNames},
    providers::{self, aws},
    scrub::Scrubber,
    websocket::frames::{Frames, messages},
};

/// The input is a query, followed by lines of `name: value`. Of an accepted request, no credential,
/// override, framing or hop-by-hop header is forwarded.
pub fn gateway_headers(input: &[u8]) -> bool {
    const NEVER_FORWARDED: &str = "authorization proxy-authorization cookie x-api-key api-key host \
        connection upgrade te transfer-encoding content-length range chancery-token \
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
            if frames.scrub(&scrubber, &mut pending, &mut output).is_err() {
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

/// What a response costs does not depend on how it is split. Accepted if it has a final `usage`.
pub fn model_usage(input: &[u8]) -> bool {
    let costs = [1, 5, usize::MAX].map(|chunk_bytes| {
        let mut reader = UsageReader::new(input.starts_with(b"data:"));
        input.chunks(chunk_bytes).for_each(|it| reader.read(it));
        reader.usage().tokens(u64::MAX)
    });
    assert_eq!(costs, [costs[0]; 3]);
    costs[0] < u64::MAX
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { aws_call, gateway_headers, model_usage, provider_answer, websocket_frames }
}
