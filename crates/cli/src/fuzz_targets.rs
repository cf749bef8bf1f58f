//! A fuzz target for each parser of the command line and of a client's files
//! (`chancery-fuzzing` defines what a target is). Only `cargo test` runs these targets:
//! a fuzzer cannot link to a binary crate.

use std::time::{Duration, UNIX_EPOCH};

use chancery_admin::{
    budget::syntax::Measure,
    grant::{Grant, audience},
    http_rule::{self, HttpRule},
    time::{DurationArg, Expiry, Moment, instant},
    tool_calls,
    write::RequestId,
};
use chancery_budget::prices::{Prices, import::Catalog};
use chancery_client::{Profile, ToolLimit};

use crate::command::{
    agent::fleet_file::fleet_lines, platform::rule::Rule, token::inspect::inspect,
};

fn text(input: &[u8]) -> &str {
    std::str::from_utf8(input).unwrap_or_default()
}

/// Fuzzes `client.toml`: an accepted profile must round-trip.
fn client_profile(input: &[u8]) -> bool {
    let Ok(profile) = Profile::parse(text(input)) else {
        return false;
    };
    let written = profile.text().unwrap();
    assert_eq!(Profile::parse(&written).unwrap(), profile);
    true
}

/// Fuzzes `chancery token inspect`, which must never show a token as verified.
fn inspected_token(input: &[u8]) -> bool {
    let Ok(view) = inspect(text(input)) else {
        return false;
    };
    let shown = serde_json::to_value(&view).unwrap();
    assert_eq!(shown.pointer("/verified"), Some(&false.into()));
    shown.pointer("/well_formed") == Some(&true.into())
}

/// Fuzzes the file of `chancery agent register-fleet`: each accepted line has an ID and a key.
fn fleet(input: &[u8]) -> bool {
    let Ok(lines) = fleet_lines(text(input)) else {
        return false;
    };
    let is_whole = |id: &str, key: &str| id.starts_with("spiffe://") && !key.is_empty();
    assert!(lines.iter().all(|line| is_whole(line.id, line.key)));
    !lines.is_empty()
}

/// Fuzzes a budget's amount and measure, which must round-trip.
fn budget_argument(input: &[u8]) -> bool {
    let (limit, measure) = text(input).split_once(' ').unwrap_or_default();
    let Ok(measure) = measure.parse::<Measure>() else {
        return false;
    };
    let Ok(limit) = measure.limit(limit) else {
        return false;
    };
    assert_eq!(measure.limit(&measure.unit().amount(limit)), Ok(limit));
    assert_eq!(measure.to_string().parse(), Ok(measure));
    true
}

/// Fuzzes `price import`: what it converts has valid patterns, and a rate for every call.
fn price_catalog(input: &[u8]) -> bool {
    let Ok(catalog) = Catalog::parse(text(input)) else {
        return false;
    };
    for model in catalog
        .providers()
        .flat_map(|id| catalog.import(id, 0).unwrap().models)
    {
        let first = model.rates.first().unwrap();
        assert_eq!(
            (
                &*first.service_tier,
                first.starts_at,
                first.from_second_of_day,
                first.min_context
            ),
            ("", 0, 0, 0)
        );
        Prices::new(&[model]).unwrap();
    }
    true
}

/// Fuzzes durations, which must round-trip.
fn span(input: &[u8]) -> bool {
    let Ok(span) = text(input).parse::<DurationArg>() else {
        return false;
    };
    assert_eq!(span.to_string().parse(), Ok(span));
    let _ = (span.whole_seconds("it"), span.milliseconds("it"));
    true
}

/// Fuzzes expiry times, which must never parse to 0, the value for "never".
fn expiry(input: &[u8]) -> bool {
    let Ok(expiry) = text(input).parse::<Expiry>() else {
        return false;
    };
    let seconds = expiry.seconds(UNIX_EPOCH + Duration::from_secs(1_700_000_000));
    assert_ne!(seconds, 0);
    assert!(instant(seconds).is_some());
    true
}

/// Fuzzes past times: an absolute timestamp must not depend on the current time.
fn moment(input: &[u8]) -> bool {
    let Ok(moment) = text(input).parse::<Moment>() else {
        return false;
    };
    let now = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let (at, later) = (
        moment.milliseconds(now),
        moment.milliseconds(now + Duration::from_secs(1)),
    );
    match moment {
        Moment::At(_) => assert_eq!(at, later),
        Moment::Ago(_) => assert!(at <= 1_700_000_000_000 && at <= later),
    }
    true
}

/// Fuzzes grants: an accepted grant has an audience, and scopes or rules.
fn grant_argument(input: &[u8]) -> bool {
    let Ok(grant) = text(input).parse::<Grant>() else {
        return false;
    };
    let grant = &grant.0;
    let scopes = grant.scopes.iter().map(String::as_str);
    let mut words = [audience(grant)].into_iter().chain(scopes);
    assert!(words.all(|word| !word.is_empty() && !word.contains(' ')));
    assert!(!grant.scopes.is_empty() || !grant.tool_calls.is_empty());
    true
}

/// Fuzzes HTTP rules, which must round-trip.
fn http_rule_argument(input: &[u8]) -> bool {
    let Ok(HttpRule(rule)) = text(input).parse() else {
        return false;
    };
    assert!(rule.tool.starts_with('/') && !rule.tool.contains('?'));
    assert!(http_rule::text(&rule).is_some());
    true
}

/// Fuzzes tool limits, which must round-trip.
fn tool_calls_argument(input: &[u8]) -> bool {
    let Ok(ToolLimit(calls)) = text(input).parse::<ToolLimit>() else {
        return false;
    };
    let shown = tool_calls::text(&calls);
    let again = shown.parse::<ToolLimit>().unwrap();
    assert_eq!(tool_calls::text(&again.0), shown);
    true
}

/// Fuzzes identity provider rules: an accepted rule has an agent and claims.
fn provider_rule(input: &[u8]) -> bool {
    let Ok(rule) = text(input).parse::<Rule>() else {
        return false;
    };
    assert!(!rule.agent.is_empty() && !rule.claims.is_empty());
    true
}

/// Fuzzes `--request-id`, which must round-trip.
fn request_id_argument(input: &[u8]) -> bool {
    let Ok(id) = text(input).parse::<RequestId>() else {
        return false;
    };
    assert_eq!(id.text().parse::<RequestId>().unwrap().text(), id.text());
    true
}

mod tests {
    chancery_fuzzing::exercise! {
        budget_argument,
        price_catalog,
        client_profile,
        inspected_token,
        fleet,
        span,
        expiry,
        moment,
        grant_argument,
        http_rule_argument,
        provider_rule,
        tool_calls_argument,
        request_id_argument,
    }
}
