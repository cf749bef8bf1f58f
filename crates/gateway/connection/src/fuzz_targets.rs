//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use chancery_client::v1;
use chancery_oauth::OAuthClient;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::{
    Call, HttpCall, PublicSealingKey, Route, SealingKey, Target,
    account::Tokens,
    advice,
    mcp::Message,
    operations::{Api, Request},
};

pub use crate::operations::github::fuzz_targets::{git_push, github_graphql, github_search};

/// An accepted route reads back the same, and no decoding of its path has a dot segment.
pub fn gateway_route(input: &[u8]) -> bool {
    let Some(route) = str::from_utf8(input)
        .ok()
        .and_then(|it| Route::parse(it).ok())
    else {
        return false;
    };
    assert_eq!(Route::parse(&route.to_string()).as_ref(), Ok(&route));
    assert!(input.ends_with(route.target.as_str().as_bytes()));
    let mut path = route.target.path().to_owned();
    for _ in 0..8 {
        assert!(!path.split(['/', '\\']).any(|it| it == "." || it == ".."));
        path = percent_decode_str(&path).decode_utf8_lossy().into_owned();
    }
    true
}

/// An accepted access token fits into a header, and has not expired when it is issued.
pub fn account_tokens(input: &[u8]) -> bool {
    let Some(tokens) = Tokens::parse(input, &OAuthClient::default(), 1) else {
        return false;
    };
    assert!(http::HeaderValue::from_str(&tokens.access).is_ok() && tokens.expires_ms() > 1);
    true
}

/// An ordinary JSON parser finds the same method, tool and arguments in an accepted message.
pub fn mcp_message(input: &[u8]) -> bool {
    let Ok(message) = Message::parse(input) else {
        return false;
    };
    let plain: Value = serde_json::from_slice(input).unwrap();
    assert_eq!(message.method(), plain["method"].as_str());
    if plain["method"] == "tools/call" {
        let Call::Tool { name, arguments } = message.call() else {
            panic!("a tool call must need a rule");
        };
        assert_eq!(Some(name), plain["params"]["name"].as_str());
        assert_eq!(arguments, plain["params"]["arguments"].as_object());
    }
    true
}

/// An accepted sealing key, public or private, reads back the same.
pub fn sealing_key(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    if let Ok(key) = SealingKey::from_secret_text(&text) {
        assert_eq!(key.to_secret_text().trim(), text.trim());
        return true;
    }
    let Ok(key) = text.parse::<PublicSealingKey>() else {
        return false;
    };
    assert_eq!(key.to_string().parse(), Ok(key));
    true
}

/// Every operation of an accepted file can be named in a grant.
pub fn route_file(input: &[u8]) -> bool {
    let Ok(api) = Api::of(
        &v1::ConnectionSpec::default(),
        &String::from_utf8_lossy(input),
    ) else {
        return false;
    };
    for definition in api.definitions() {
        let rule: chancery_client::ToolLimit = definition.name.parse().unwrap();
        api.expand(&crate::rule_from_message(&rule.0).unwrap())
            .unwrap();
    }
    true
}

/// The input is `FORMAT METHOD TARGET [HEADER:VALUE]…`, a line break, and the body. A suggested grant
/// is one quoted word, and ordinary parsers find the same `channel` as the classifier.
pub fn classified_request(input: &[u8]) -> bool {
    check_classification(input).is_some()
}

fn check_classification(input: &[u8]) -> Option<()> {
    let mut parts = input.splitn(2, |it| *it == b'\n');
    let (mut words, body) = (
        str::from_utf8(parts.next()?).ok()?.split(' '),
        parts.next()?,
    );
    let (format, method, target) = (
        words.next()?,
        words.next()?,
        Target::parse(words.next()?).ok()?,
    );
    let header = |word: &str| {
        let (name, value) = word.split_once(':')?;
        Some((
            name.parse::<http::HeaderName>().ok()?,
            value.parse::<http::HeaderValue>().ok()?,
        ))
    };
    let headers: http::HeaderMap = words.filter_map(header).collect();
    let spec = v1::ConnectionSpec {
        error_format: format.to_owned(),
        provider: Some(v1::Provider {
            kind: format.to_owned(),
            settings: Vec::new(),
        }),
        ..v1::ConnectionSpec::default()
    };
    let (api, upstream) = (Api::of(&spec, "").unwrap(), "api.test".parse().unwrap());
    let http = HttpCall {
        method,
        upstream: &upstream,
        target,
    };
    let request = Request::new(http, &headers, body, true);
    if let Some(outline) = crate::operations::outline::outline(body) {
        let is_valid = |text| serde_json::from_slice::<Value>(text).is_ok();
        assert_eq!(is_valid(&outline), is_valid(body));
    }
    for operation in crate::operations::hosted::operations(&api, &request)
        .iter()
        .flatten()
    {
        let refusal = crate::operations::hosted::refusal("agent", "api", operation);
        assert!(
            matches!(refusal.matches('\'').count(), 0 | 2)
                && refusal.bytes().all(|it| matches!(it, b' '..=b'~'))
        );
    }
    let inspection = api.inspect(&request);
    let advice = advice(
        "agent",
        "api",
        &[],
        &Call::Request {
            http,
            api: &api,
            inspection: &inspection,
        },
    );
    assert!(matches!(advice.matches('\'').count(), 0 | 2) && !advice.contains(char::is_control));
    let operation = inspection.operations.ok()?.into_iter().next().unwrap();
    operation.unknown.is_empty().then_some(())?;
    if target.as_str() == "/api/chat.postMessage" {
        let is_form = headers
            .get("content-type")
            .is_some_and(|it| it.as_bytes().ends_with(b"urlencoded"));
        let plain = match serde_json::from_slice::<Value>(body) {
            Ok(json) => json["channel"].as_str().map(str::to_owned),
            Err(_) if is_form => {
                let text = String::from_utf8_lossy(body).replace('+', " ");
                let last = text.rsplit('&').find_map(|it| it.strip_prefix("channel="));
                last.map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned())
            }
            Err(_) => None,
        };
        assert!(plain.is_none_or(|it| operation.arguments["channel"] == it));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { account_tokens, classified_request, gateway_route, mcp_message, route_file, sealing_key }
}
