//! Writes the claims as JSON (RFC 8259), directly into a token.
//!
//! The types of the claims forbid control characters, so only two characters can need escaping.

use crate::base64url;
use crate::claims::Claims;
use crate::onward::Onward;
use crate::restrictions::Restrictions;
use crate::spiffe::SpiffeId;
use crate::status_list::StatusReference;
use crate::tool_call::{Alternatives, ArgumentValues, ToolCalls};
use crate::transaction::Transaction;

/// Appends the claims to `out` as one JSON object, omitting empty lists.
pub(crate) fn write(claims: &Claims, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"iss":"#);
    string(out, &claims.iss);
    out.extend_from_slice(br#","sub":"#);
    string(out, claims.sub.as_str());
    out.extend_from_slice(br#","aud":"#);
    string(out, claims.aud.as_str());
    out.extend_from_slice(br#","client_id":"#);
    string(out, claims.client_id.as_str());
    number(out, r#","iat":"#, claims.iat);
    number(out, r#","exp":"#, claims.exp);
    out.extend_from_slice(br#","jti":"#);
    bytes(out, claims.jti.as_bytes());
    if !claims.scope.is_empty() {
        out.extend_from_slice(br#","scope":"#);
        quoted(out, |out| {
            list(out, claims.scope.iter(), b' ', |out, scope| {
                out.extend_from_slice(scope.as_str().as_bytes());
            });
        });
    }
    number(out, r#","rev":"#, claims.rev.0);
    array(out, r#","own":"#, &claims.own, |out, name| {
        string(out, name.as_str());
    });
    array(out, r#","set":"#, &claims.set, |out, name| {
        string(out, name.as_str());
    });
    array(out, r#","anc":"#, &claims.anc, |out, id| {
        bytes(out, id.as_bytes());
    });
    if !claims.act.is_empty() {
        actors(out, &claims.act);
    }
    if let Some(thumbprint) = &claims.cnf {
        // RFC 8705 §3.1.
        out.extend_from_slice(br#","cnf":{"x5t#S256":"#);
        bytes(out, thumbprint.as_bytes());
        out.push(b'}');
    }
    if let Some(narrowed) = &claims.narrowed {
        restrictions(out, narrowed);
    }
    out.push(b'}');
}

/// Adds the `status` claim to the JSON object at the end of `out`.
pub(crate) fn add_status(status: &StatusReference, out: &mut Vec<u8>) {
    out.pop();
    number(
        out,
        r#","status":{"status_list":{"idx":"#,
        status.index.into(),
    );
    out.extend_from_slice(br#","uri":"#);
    string(out, &status.uri);
    out.extend_from_slice(b"}}}");
}

/// Encodes one entry of the claim `onward` as JSON.
pub(crate) fn onward(entry: &Onward) -> Vec<u8> {
    let mut json = br#"{"aud":"#.to_vec();
    let out = &mut json;
    string(out, entry.aud.as_str());
    out.extend_from_slice(br#","scope":"#);
    string(out, &entry.scope.to_string());
    number(out, r#","exp":"#, entry.exp);
    if entry.bearer {
        out.extend_from_slice(br#","bearer":true"#);
    }
    array(out, r#","set":"#, &entry.set, |out, name| {
        string(out, name.as_str());
    });
    if let Some(depth) = entry.depth {
        number(out, r#","depth":"#, depth.into());
    }
    array(
        out,
        r#","authorization_details":"#,
        &entry.tool_calls,
        tool_calls,
    );
    out.push(b'}');
    json
}

fn restrictions(out: &mut Vec<u8>, restrictions: &Restrictions) {
    let Restrictions {
        key,
        may_act,
        depth,
        tool_calls: allowed,
        transaction: request,
        // The header's `typ` marks a JWT-SVID, so no claim is needed.
        svid: _,
    } = restrictions;
    if let Some(key) = key {
        // RFC 9449 §6.1.
        out.extend_from_slice(br#","cnf":{"jkt":"#);
        bytes(out, key.as_bytes());
        out.push(b'}');
    }
    if let Some(agent) = may_act {
        out.extend_from_slice(br#","may_act":{"sub":"#);
        string(out, agent.as_str());
        out.push(b'}');
    }
    if let Some(depth) = depth {
        number(out, r#","depth":"#, u64::from(*depth));
    }
    array(out, r#","authorization_details":"#, allowed, tool_calls);
    if let Some(request) = request {
        transaction(out, request);
    }
}

fn tool_calls(out: &mut Vec<u8>, calls: &ToolCalls) {
    out.extend_from_slice(br#"{"type":"tool_call","tool":"#);
    string(out, &calls.tool.to_string());
    array(out, r#","actions":"#, &calls.actions, |out, action| {
        string(out, action.as_str());
    });
    array(
        out,
        r#","locations":"#,
        &calls.locations,
        |out, location| {
            string(out, location.as_str());
        },
    );
    if calls.needs_approval() {
        out.extend_from_slice(br#","approval":"required""#);
    }
    if !calls.limits().is_empty() {
        out.extend_from_slice(br#","arguments":{"#);
        list(out, calls.limits().iter(), b',', |out, limit| {
            string(out, &limit.name);
            match &limit.values {
                ArgumentValues::OneOf(values) if limit.values.is_extended() => {
                    let Alternatives {
                        one_of,
                        patterns,
                        absent,
                    } = Alternatives::decode(values);
                    out.extend_from_slice(br#":{"one_of":["#);
                    list(out, one_of.iter(), b',', |out, it| string(out, it));
                    out.push(b']');
                    array(out, r#","patterns":"#, &patterns, |out, it| string(out, it));
                    if absent {
                        out.extend_from_slice(br#","absent":true"#);
                    }
                }
                ArgumentValues::OneOf(values) => {
                    array(out, r#":{"one_of":"#, values, |out, value| {
                        string(out, value)
                    });
                }
                ArgumentValues::Between(least, most) => {
                    number(out, r#":{"minimum":"#, *least);
                    number(out, r#","maximum":"#, *most);
                }
            }
            out.push(b'}');
        });
        out.push(b'}');
    }
    out.push(b'}');
}

fn transaction(out: &mut Vec<u8>, request: &Transaction) {
    out.extend_from_slice(br#","request":{"method":"#);
    string(out, &request.method);
    out.extend_from_slice(br#","target":"#);
    string(out, &request.target);
    out.extend_from_slice(br#","sha256":"#);
    bytes(out, &request.body_sha256);
    if request.single_use {
        out.extend_from_slice(br#","once":true"#);
    }
    out.push(b'}');
}

/// Appends the actors as nested claims: `"act":{"sub":…,"act":{"sub":…}}` (RFC 8693 §4.1).
fn actors(out: &mut Vec<u8>, actors: &[SpiffeId]) {
    for actor in actors {
        out.extend_from_slice(br#","act":{"sub":"#);
        string(out, actor.as_str());
    }
    out.resize(out.len() + actors.len(), b'}');
}

fn array<T>(out: &mut Vec<u8>, name: &str, items: &[T], write: impl Fn(&mut Vec<u8>, &T)) {
    if items.is_empty() {
        return;
    }
    out.extend_from_slice(name.as_bytes());
    out.push(b'[');
    list(out, items.iter(), b',', write);
    out.push(b']');
}

fn list<T>(
    out: &mut Vec<u8>,
    items: impl Iterator<Item = T>,
    between: u8,
    write: impl Fn(&mut Vec<u8>, T),
) {
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(between);
        }
        write(out, item);
    }
}

fn number(out: &mut Vec<u8>, name: &str, number: u64) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends `bytes` as a JSON string in unpadded base64url, which needs no escaping.
fn bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    quoted(out, |out| base64url::encode_onto(out, bytes));
}

fn string(out: &mut Vec<u8>, text: &str) {
    quoted(out, |out| {
        if memchr::memchr2(b'"', b'\\', text.as_bytes()).is_none() {
            out.extend_from_slice(text.as_bytes());
            return;
        }
        for byte in text.bytes() {
            if matches!(byte, b'"' | b'\\') {
                out.push(b'\\');
            }
            out.push(byte);
        }
    });
}

fn quoted(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(b'"');
    write(out);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Quotation marks and backslashes may occur in an issuer URL or an audience, and must not end
    /// the JSON string.
    #[test]
    fn quotation_marks_and_backslashes_are_escaped() {
        for text in [r#"https://a.example/","sub":"x"#, r"c:\n\", "plain"] {
            let mut json = Vec::new();
            string(&mut json, text);
            let read: String = serde_json::from_slice(&json).unwrap();
            assert_eq!(read, text);
        }
    }
}
