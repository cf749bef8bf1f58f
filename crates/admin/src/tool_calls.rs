//! Formats tool limits in the syntax of grants.

use chancery_client::v1;

/// Formats a tool limit in command-line syntax.
pub fn text(calls: &v1::ToolCalls) -> String {
    let mut limits = Vec::new();
    if !calls.actions.is_empty() {
        limits.push(format!("action:{}", calls.actions.join("|")));
    }
    if !calls.locations.is_empty() {
        limits.push(format!("location:{}", calls.locations.join("|")));
    }
    for v1::ArgumentLimit {
        name,
        one_of,
        minimum,
        maximum,
    } in &calls.arguments
    {
        if !one_of.is_empty() {
            limits.push(format!("{name}={}", one_of.join("|")));
            continue;
        }
        if *minimum > 0 || *maximum == u64::MAX {
            limits.push(format!("{name}>={minimum}"));
        }
        if *maximum < u64::MAX {
            limits.push(format!("{name}<={maximum}"));
        }
    }
    match &*limits {
        [] => calls.tool.clone(),
        limits => format!("{}({})", calls.tool, limits.join(",")),
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::ToolLimit;

    use super::*;

    #[test]
    fn tool_limits_round_trip_through_their_text_form() {
        for typed in [
            "search",
            "files.*",
            "payments.send(amount>=1,amount<=100,currency=EUR|USD)",
            "payments.send(action:send|refund,location:https://pay.example/v1,amount>=0)",
        ] {
            assert_eq!(text(&typed.parse::<ToolLimit>().unwrap().0), typed);
        }
    }
}
