//! The rules for a report's fields.

use chancery_credential::MAX_ACTORS;
use chancery_server_replica::parse::invalid;
use chancery_wire::v1;
use tonic::Status;

/// How far a reporter's clock may be ahead of this node's.
pub(super) const LEEWAY_MS: u64 = 300_000;

/// Checks a report. An error names the field, but never repeats its value.
pub(super) fn check(report: &v1::RecordCallsRequest, now_ms: u64) -> Result<(), Status> {
    if report.sequence == 0 {
        return Err(invalid("sequence", "batches are numbered from 1"));
    }
    check_time("time_ms", report.time_ms, 0, now_ms)?;
    for entry in &report.tokens {
        let Some(token) = &entry.token else {
            return Err(invalid("tokens.token", "the field is required"));
        };
        check_token(token)?;
        for call in &entry.calls {
            check_call(call, now_ms)?;
            if let Some(details) = &call.details {
                if call.count != 1 || !token.audience.starts_with("connection:") {
                    return Err(invalid(
                        "tokens.calls.details",
                        "only a single call to a connection has details",
                    ));
                }
                check_details(details)?;
            }
        }
    }
    Ok(())
}

fn check_token(token: &v1::CallToken) -> Result<(), Status> {
    if token.audience.is_empty() {
        return Err(invalid("tokens.token.audience", "the field is required"));
    }
    check_text("tokens.token.audience", &token.audience, 512)?;
    // This also keeps a whole token out of the log.
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() | (byte == b'-') | (byte == b'_');
    if token.token_id.len() > 64 || !all_bytes(&token.token_id, is_base64url) {
        return Err(invalid("tokens.token.token_id", "expected a `jti` claim"));
    }
    if token.actors.len() > MAX_ACTORS {
        let why = format_args!("a token has at most {MAX_ACTORS} actors");
        return Err(invalid("tokens.token.actors", why));
    }
    if !token.subject.is_empty() || !token.actors.is_empty() {
        check_principal("tokens.token.subject", &token.subject)?;
    }
    (token.actors.iter()).try_for_each(|actor| check_principal("tokens.token.actors", actor))
}

fn check_call(call: &v1::DetailedCall, now_ms: u64) -> Result<(), Status> {
    if call.count == 0 {
        return Err(invalid("tokens.calls.count", "expected at least 1"));
    }
    if call.outcome() == v1::CallOutcome::Unspecified {
        let why = "expected accepted, refused or throttled";
        return Err(invalid("tokens.calls.outcome", why));
    }
    check_time("tokens.calls.time_ms", call.time_ms, call.span_ms, now_ms)?;
    check_text("tokens.calls.method", &call.method, 64)?;
    check_text("tokens.calls.tool", &call.tool, 128)?;
    check_text("tokens.calls.reason", &call.reason, 64)
}

fn check_details(details: &v1::CallDetails) -> Result<(), Status> {
    if details.is_pending && details.number == 0 {
        return Err(invalid("details.number", "a pending call needs a number"));
    }
    check_text("details.host", &details.host, 272)?;
    check_text("details.path", &details.path, 1_024)?;
    check_text("details.error", &details.error, 64)?;
    if let Some(usage) = &details.usage {
        check_text("details.usage.model", &usage.model, 128)?;
    }
    if let Some(approval) = &details.approval {
        check_text("details.approval.answered_by", &approval.answered_by, 2_060)?;
    }
    for owner in &details.owners {
        check_text("details.owners", owner, 256)?;
    }
    for operation in details.all_operations() {
        check_text("details.operations.name", &operation.name, 128)?;
        for resource in &operation.resources {
            check_text("details.operations.resources.name", &resource.name, 128)?;
            if resource.value.len() > 256 || resource.value.contains(char::is_control) {
                return Err(invalid(
                    "details.operations.resources.value",
                    "expected at most 256 bytes, and no control characters",
                ));
            }
        }
    }
    Ok(())
}

fn check_time(field: &str, time_ms: u64, span_ms: u32, now_ms: u64) -> Result<(), Status> {
    if time_ms == 0 {
        return Err(invalid(field, "the field is required"));
    }
    if time_ms.saturating_add(span_ms.into()) > now_ms.saturating_add(LEEWAY_MS) {
        let why = "the time is more than five minutes ahead of the node's clock";
        return Err(invalid(field, why));
    }
    Ok(())
}

fn check_principal(field: &str, id: &str) -> Result<(), Status> {
    match id.starts_with("spiffe://") {
        true => check_text(field, id, 2_048),
        false => Err(invalid(field, "expected a SPIFFE ID")),
    }
}

fn check_text(field: &str, text: &str, max_bytes: usize) -> Result<(), Status> {
    if text.len() <= max_bytes && all_bytes(text, |byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    let why = format_args!("expected at most {max_bytes} visible ASCII characters");
    Err(invalid(field, why))
}

/// Whether every byte is valid. There is no early exit, so that the compiler can vectorize the
/// loop.
fn all_bytes(text: &str, is_valid: impl Fn(u8) -> bool) -> bool {
    text.bytes().fold(true, |all, byte| all & is_valid(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    type Change = fn(&mut v1::CallToken, &mut v1::CallCount);

    fn checked(change: Change) -> Result<(), Status> {
        let mut token = v1::CallToken {
            audience: "https://ledger.example".to_owned(),
            ..v1::CallToken::default()
        };
        let mut call = v1::CallCount {
            time_ms: NOW_MS + LEEWAY_MS,
            count: 1,
            outcome: v1::CallOutcome::Refused.into(),
            ..v1::CallCount::default()
        };
        change(&mut token, &mut call);
        let report = v1::ReportCallsRequest {
            sequence: 1,
            time_ms: NOW_MS,
            tokens: vec![v1::TokenCalls {
                token: Some(token),
                calls: vec![call],
            }],
            ..v1::ReportCallsRequest::default()
        };
        check(&crate::calls::report::widen(report), NOW_MS)
    }

    #[test]
    fn an_invalid_field_is_named() {
        checked(|_, _| {}).unwrap();
        let cases: [(&str, Change); 12] = [
            ("audience", |token, _| token.audience.clear()),
            ("token_id", |token, _| token.token_id = "a.b.c".to_owned()),
            ("subject", |token, _| token.subject = "billing".to_owned()),
            ("subject", |token, _| {
                token.actors.push("spiffe://a/b".into())
            }),
            ("actors", |token, _| token.actors = vec![String::new(); 9]),
            ("count", |_, call| call.count = 0),
            ("outcome", |_, call| call.outcome = 7),
            ("time_ms", |_, call| call.time_ms = 0),
            ("time_ms", |_, call| call.span_ms = 1),
            ("method", |_, call| call.method = "GET /".to_owned()),
            ("tool", |_, call| call.tool = "\u{1b}[2J".to_owned()),
            ("reason", |_, call| call.reason = "A".repeat(65)),
        ];
        for (field, change) in cases {
            let status = checked(change).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
            assert!(status.message().contains(field), "{field}: {status}");
        }
    }
}
