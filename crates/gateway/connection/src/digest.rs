//! Condenses call records into what was changed, what was refused and what it cost, for the summary
//! of a run and for the console.

use std::{cmp::Reverse, collections::BTreeMap};

use chancery_client::{Client, Error, v1};

/// Reads one page of the call log.
///
/// # Errors
/// As [`Client::search_calls`].
pub async fn search(
    client: &Client,
    query: v1::ListCallsRequest,
    filter: v1::CallFilter,
) -> Result<v1::SearchCallsResponse, Error> {
    let mut request = v1::SearchCallsRequest::default();
    (request.query, request.filter) = (Some(query), Some(filter));
    client.send(request).await
}

/// What a call amounts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// It was sent, and may have changed something.
    Change,
    /// It was refused or throttled.
    Refusal,
    /// A read or a model call.
    Read,
    /// It was accepted by a service, or its record has no details.
    Unknown,
}

impl Effect {
    fn of(calls: &v1::CallCount, details: Option<&v1::CallDetails>) -> Self {
        match details {
            _ if calls.outcome() != v1::CallOutcome::Accepted => Self::Refusal,
            Some(details) if details.is_change => Self::Change,
            Some(_) => Self::Read,
            None => Self::Unknown,
        }
    }
}

/// What the calls of one group have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// What they amount to.
    pub effect: Effect,
    /// The audience.
    pub audience: String,
    /// See [`action`].
    pub action: String,
    /// A reason code, a status such as `HTTP 200`, or `result unknown`. Empty without details.
    pub result: String,
    /// Whether `result` is an HTTP status, as opposed to a reason code or an unknown result.
    pub has_status: bool,
    /// Whether the upstream server answered with a status below 400.
    pub is_success: bool,
}

/// Sums over some calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// All calls.
    pub calls: u64,
    /// The calls with [`Effect::Change`].
    pub changes: u64,
    /// The calls with [`Effect::Refusal`].
    pub refused: u64,
    /// The calls whose result is not recorded yet.
    pub pending: u64,
    /// The model calls.
    pub model_calls: u64,
    /// The model calls without a price.
    pub unpriced: u64,
    /// The model calls for which only a part of the usage had a price.
    pub partly_priced: u64,
    /// The accepted calls whose operations are not known for certain.
    pub unclassified: u64,
    /// The model calls that ended without their final usage.
    pub estimated: u64,
    /// Input tokens, including cached ones.
    pub input_tokens: u64,
    /// Output tokens.
    pub output_tokens: u64,
    /// The cost of the calls that had a price.
    pub nanodollars: u64,
    /// The time of the first call, in milliseconds since the Unix epoch.
    pub first_ms: u64,
    /// The time of the last call.
    pub last_ms: u64,
}

/// Call records, grouped and added up.
#[derive(Clone, Debug, Default)]
pub struct Digest {
    groups: BTreeMap<Group, Totals>,
    /// The sums over all records.
    pub totals: Totals,
}

impl Digest {
    /// Adds a record. The order does not matter.
    pub fn add(&mut self, record: &v1::DetailedRecord) {
        let (Some(token), Some(calls)) = (&record.token, &record.calls) else {
            return;
        };
        let details = record.details.as_ref();
        let effect = Effect::of(calls, details);
        let forwarded = details.filter(|_| effect != Effect::Refusal);
        let result = match forwarded {
            Some(details) if !details.error.is_empty() => details.error.clone(),
            Some(details) if details.status == 0 => "result unknown".to_owned(),
            Some(details) => format!("HTTP {}", details.status),
            None if calls.reason.is_empty() && calls.outcome() == v1::CallOutcome::Throttled => {
                "throttled".to_owned()
            }
            None => calls.reason.clone(),
        };
        let group = Group {
            effect,
            audience: token.audience.clone(),
            action: action(calls, details),
            result,
            has_status: forwarded.is_some_and(|it| it.error.is_empty() && it.status != 0),
            is_success: details
                .is_some_and(|it| it.error.is_empty() && (1..400).contains(&it.status)),
        };
        for totals in [self.groups.entry(group).or_default(), &mut self.totals] {
            totals.add(calls, details);
        }
    }

    /// The groups with this effect, the most recent first.
    #[must_use]
    pub fn groups(&self, effect: Effect) -> Vec<(&Group, &Totals)> {
        let mut groups = Vec::from_iter(self.groups.iter().filter(|it| it.0.effect == effect));
        groups.sort_by_key(|it| Reverse(it.1.last_ms));
        groups
    }
}

impl Totals {
    /// Says how many calls are not fully known, such as `2 calls could not be classified`.
    #[must_use]
    pub fn caveats(&self) -> Vec<String> {
        let counts = [
            (self.unclassified, "could not be classified"),
            (self.unpriced, "had no price"),
            (
                self.partly_priced,
                "had a fallback price, or a price for only a part of the usage",
            ),
            (
                self.estimated,
                "ended without final usage, which was estimated",
            ),
            (self.pending, "had no recorded result"),
        ];
        let sentence =
            |(count, what)| format!("{count} call{} {what}", if count == 1 { "" } else { "s" });
        counts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(sentence)
            .collect()
    }

    /// Adds the calls of one record.
    pub fn add(&mut self, calls: &v1::CallCount, details: Option<&v1::CallDetails>) {
        let effect = Effect::of(calls, details);
        if self.calls == 0 || calls.time_ms < self.first_ms {
            self.first_ms = calls.time_ms;
        }
        self.last_ms = self.last_ms.max(calls.time_ms);
        let count = u64::from(calls.count);
        self.calls += count;
        match effect {
            Effect::Change => self.changes += count,
            Effect::Refusal => self.refused += count,
            Effect::Read | Effect::Unknown => {}
        }
        self.pending += u64::from(details.is_some_and(|it| it.is_pending));
        self.unclassified += u64::from(
            effect != Effect::Refusal && details.is_some_and(v1::CallDetails::is_unclassified),
        );
        if let Some(usage) = details.and_then(|it| it.usage.as_ref()) {
            self.model_calls += 1;
            self.unpriced += u64::from(usage.cost_nanodollars.is_none());
            self.partly_priced += u64::from(usage.is_partly_priced());
            self.estimated += u64::from(usage.is_estimate);
            let input = [
                usage.input_tokens,
                usage.cached_tokens,
                usage.cache_write_tokens,
            ];
            self.input_tokens = input
                .into_iter()
                .fold(self.input_tokens, u64::saturating_add);
            self.output_tokens = self.output_tokens.saturating_add(usage.output_tokens);
            self.nanodollars = self
                .nanodollars
                .saturating_add(usage.cost_nanodollars.unwrap_or(0));
        }
    }
}

/// A call's operations, or else its method and host, or its tool. An agent chooses parts of this text.
#[must_use]
pub fn action(call: &v1::CallCount, details: Option<&v1::CallDetails>) -> String {
    let (method, tool) = (&call.method, &call.tool);
    match details {
        Some(details) if details.all_operations().next().is_some() => {
            let mut words = describe_all(details);
            words.extend(details.has_more_operations.then(|| "and more".to_owned()));
            words.join(" ")
        }
        Some(details) if details.path.is_empty() && tool.starts_with('/') => {
            format!("{method} {}{tool}", details.host)
        }
        Some(details) => format!("{method} {}{}", details.host, details.path),
        None if tool.is_empty() => method.clone(),
        None if tool.starts_with('/') => format!("{method} {tool}"),
        None => tool.clone(),
    }
}

/// Describes each operation of a call, and then the probable ones.
#[must_use]
pub fn describe_all(details: &v1::CallDetails) -> Vec<String> {
    let probable = details
        .probable_operations
        .iter()
        .map(|operation| match &*operation.name {
            chancery_client::UNKNOWN_OPERATION => describe(operation),
            _ => format!("probably {}", describe(operation)),
        });
    details
        .operations
        .iter()
        .map(describe)
        .chain(probable)
        .collect()
}

/// `pulls.merge(repo=acme/app)`. A `?` follows a value that is not exact.
#[must_use]
pub fn describe(operation: &v1::CallOperation) -> String {
    let resources = Vec::from_iter(operation.resources.iter().map(|it| {
        let (name, value, mark) = (&it.name, &it.value, if it.is_inexact { "?" } else { "" });
        match value.contains([' ', ',', '(', ')', '?', '"']) {
            true => format!("{name}={value:?}{mark}"),
            false => format!("{name}={value}{mark}"),
        }
    }));
    match resources.is_empty() {
        true => operation.name.clone(),
        false => format!("{}({})", operation.name, resources.join(",")),
    }
}

/// A rounded amount, such as `$1.25` or `$0.0042`.
#[must_use]
pub fn dollars(nanodollars: u64) -> String {
    let amount = nanodollars as f64 / 1e9;
    match nanodollars {
        1..100_000 => "under $0.0001".to_owned(),
        100_000..100_000_000 => {
            let text = format!("{amount:.4}");
            format!("${:0<4}", text.trim_end_matches('0'))
        }
        _ => format!("${amount:.2}"),
    }
}

/// The cost of some model calls. A call without a price is never shown as free.
#[must_use]
pub fn cost(nanodollars: u64, unpriced_calls: u64) -> String {
    match (nanodollars, unpriced_calls) {
        (_, 0) => dollars(nanodollars),
        (0, _) => "no price set".to_owned(),
        (_, 1) => format!("{} + 1 unpriced call", dollars(nanodollars)),
        _ => format!("{} + {unpriced_calls} unpriced calls", dollars(nanodollars)),
    }
}
