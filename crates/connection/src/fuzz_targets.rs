//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::{Call, PublicSealingKey, Route, SealingKey, mcp::Message};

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

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { gateway_route, mcp_message, sealing_key }
}
