//! Formats tool limits in the syntax of grants.

use chancery_client::{ToolLimit, v1};

/// Formats a tool limit in command-line syntax.
pub fn text(calls: &v1::ToolCalls) -> String {
    ToolLimit(calls.clone()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_limits_round_trip_through_their_text_form() {
        for typed in [
            "search",
            "files.*",
            "refund(amount<=100,approval:required)",
            "push(repo=acme/*,branch~dev|agent/*,!force,event?=COMMENT,base?~*/main)",
            "put(key~it%27s%20a%2C%2A|day=1/100%25/*)",
            "payments.send(amount>=1,amount<=100,currency=EUR|USD)",
            "payments.send(action:send|refund,location:https://pay.example/v1,amount>=0)",
        ] {
            assert_eq!(text(&typed.parse::<ToolLimit>().unwrap().0), typed);
        }
    }
}
