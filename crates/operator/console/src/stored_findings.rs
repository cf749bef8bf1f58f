//! Rewords the text of findings for display. The stored text is replicated state, and cannot change.

/// Replaces "token" with "credential" in a finding's text. Use it on pages that also show LLM
/// usage, where "token" would be mistaken for an LLM token.
pub(crate) fn finding_with_credentials(what: &str) -> String {
    what.replace(" token", " credential")
}

/// Corrects the text of a budget finding for display: the stored text says "reached 80 %" even if
/// the budget is exhausted.
///
/// The callback `amounts` receives a budget's spent amount, limit and unit. It returns the
/// formatted amounts, and whether the budget is exhausted.
pub(crate) fn budget_finding(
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
