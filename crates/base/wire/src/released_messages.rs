//! Interprets error messages and stored texts by their wording, because already released versions
//! of the node write them without a machine-readable cause. No other code may depend on the wording
//! of a message.

/// Whether a `SUBJECT_TOKEN_NOT_IN_FORCE` message is about a revocation.
#[must_use]
pub fn is_revocation(message: &str) -> bool {
    message.contains("was revoked")
}

/// Whether a `PERSON_NOT_GRANTED` message is about a suspension.
#[must_use]
pub fn is_suspension(message: &str) -> bool {
    message.ends_with("is suspended")
}

/// Whether a `METHOD_NOT_PERMITTED` message says that the refused caller is a person.
#[must_use]
pub fn is_about_person(message: &str) -> bool {
    message.starts_with("person")
}

/// Finds which agent of a refused batch the `message` is about, and returns its index in `ids`. The
/// message names the agent as `agents[N]` or by its ID.
pub fn refused_agent<'a>(message: &str, ids: impl Iterator<Item = &'a str>) -> Option<usize> {
    let field = message.split_once("agents[");
    let index = field.and_then(|(_, rest)| rest.split_once(']')?.0.parse().ok());
    let named = ids
        .enumerate()
        .filter(|(position, id)| Some(*position) == index || message.contains(id));
    let best = named.max_by_key(|(position, id)| (Some(*position) == index, id.len()));
    best.map(|(position, _)| position)
}

/// Replaces the Unix times in an `EXPIRY_PAST` message with the text that `instant` returns.
pub fn with_instants(message: &str, instant: impl Fn(u64) -> Option<String>) -> String {
    let readable = |word: &str| {
        let digits = word.trim_end_matches(',');
        Some(word.replacen(digits, &instant(digits.parse().ok()?)?, 1))
    };
    let words = message.split(' ');
    Vec::from_iter(words.map(|it| readable(it).unwrap_or_else(|| it.to_owned()))).join(" ")
}

/// Replaces "token" with "credential" in a finding's text. Use it on pages that also show LLM
/// usage, where "token" would be mistaken for an LLM token.
#[must_use]
pub fn finding_with_credentials(what: &str) -> String {
    what.replace(" token", " credential")
}

/// Corrects the text of a budget finding for display: the stored text says "reached 80 %" even if
/// the budget is exhausted. The stored text is replicated state, so changing it would need a new
/// cluster version.
///
/// The callback `amounts` receives a budget's spent amount, limit and unit. It returns the
/// formatted amounts, and whether the budget is exhausted.
pub fn budget_finding(
    what: &str,
    amounts: impl Fn(&str, &str, &str) -> Option<(String, bool)>,
) -> String {
    let Some((head, rest)) = what.split_once(": ") else {
        return what.to_owned();
    };
    let reword = |part: &str| {
        let (spent, rest) = part.split_once(" of ")?;
        let (limit, rest) = rest.split_once('/')?;
        let (limit, unit) = limit.split_once(' ').unwrap_or((limit, "usd"));
        let [spent, limit] = [spent, limit].map(|it| it.trim_start_matches('$'));
        let (text, is_exhausted) = amounts(spent, limit, unit)?;
        Some((format!("{text}/{rest}"), is_exhausted))
    };
    let (parts, exhausted): (Vec<_>, Vec<_>) = (rest.split("; "))
        .map(|it| reword(it).unwrap_or_else(|| (it.to_owned(), false)))
        .unzip();
    let head = match exhausted.contains(&false) {
        true => head.replace("reached 80 %", "used at least 80 %"),
        false => head.replace("reached 80 % of", "exhausted"),
    };
    format!("{head}: {}", parts.join("; "))
}

/// Ends an OAuth account's stored status text (`detail`) to say that no token refresh will be tried
/// until the access token stops working. Gateways of different releases write and read this suffix,
/// so it must not change.
pub const REFRESH_POSTPONED: &str = "; the next attempt waits while the access token works";

/// Whether an account's stored `detail` says that the provider has rejected its refresh token.
#[must_use]
pub fn is_invalid_grant(detail: &str) -> bool {
    detail.ends_with("invalid_grant")
}
