//! Numbers, times and names as people read them.

use std::borrow::Borrow;

use askama::{Template, filters::HtmlSafe};
use chancery_admin::time::Rfc3339;
pub(crate) use chancery_admin::time::now;

/// A moment, and how long ago it was when the page was made.
#[derive(Debug, Clone, PartialEq, Eq, Template)]
#[template(
    ext = "html",
    source = r#"<time datetime="{{ exact }}" title="{{ exact }}">{{ about }}</time>"#
)]
pub(crate) struct When {
    pub(crate) exact: String,
    pub(crate) about: String,
}

/// An agent's SPIFFE ID, rendered as a link to the agent's page with its short name.
#[derive(Debug, Clone, PartialEq, Eq, Template)]
#[template(
    ext = "html",
    source = r#"<a href="/agent?id={{ self.0|urlencode_strict }}"><bdi>{{ crate::text::short(self.0) }}</bdi></a>"#
)]
pub(crate) struct AgentLink(pub(crate) String);

// Their templates escape what they show.
impl HtmlSafe for When {}
impl HtmlSafe for AgentLink {}

impl When {
    /// Formats the Unix time `seconds` both exactly and relative to `now`.
    pub(crate) fn at(seconds: u64, now: u64) -> Self {
        let about = match now.checked_sub(seconds) {
            Some(0) => "now".to_owned(),
            Some(ago) => format!("{} ago", span(ago)),
            None => format!("in {}", span(seconds.saturating_sub(now))),
        };
        Self {
            exact: Rfc3339::Seconds(seconds).to_string(),
            about,
        }
    }
}

/// Formats a duration in a convenient unit.
pub(crate) fn span(seconds: impl Borrow<u64>) -> String {
    match *seconds.borrow() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A number with commas between the thousands.
pub(crate) fn grouped(number: impl Borrow<u64>) -> String {
    let digits = number.borrow().to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if position != 0 && (digits.len() - position) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count with its noun: `1 finding`, `2 findings`.
pub(crate) fn counted(count: impl Borrow<usize>, one: &str, many: &str) -> String {
    match *count.borrow() {
        0 => format!("no {many}"),
        1 => format!("1 {one}"),
        count => format!("{} {many}", grouped(count as u64)),
    }
}

/// The clauses with commas between them, a capital at the beginning and a full stop.
pub(crate) fn sentence(clauses: impl IntoIterator<Item = String>) -> String {
    let text = clauses.into_iter().collect::<Vec<_>>().join(", ");
    let mut letters = text.chars();
    let first = letters
        .next()
        .map(|letter| letter.to_uppercase().to_string());
    let stop = if text.is_empty() || text.ends_with('.') {
        ""
    } else {
        "."
    };
    format!("{}{}{stop}", first.unwrap_or_default(), letters.as_str())
}

/// The path of a SPIFFE ID, by which people know an agent.
pub(crate) fn short(id: &str) -> &str {
    let path = id
        .strip_prefix("spiffe://")
        .and_then(|id| id.split_once('/'));
    path.map_or(id, |(_, path)| path)
}

/// The address of a page with one query parameter.
pub(crate) fn href(path: &str, name: &str, value: &str) -> String {
    let value: String = form_urlencoded::byte_serialize(value.as_bytes()).collect();
    format!("{path}?{name}={value}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_numbers_and_names_are_formatted_compactly() {
        let about = |at| When::at(at, 1_000_000).about;
        assert_eq!(about(1_000_000), "now");
        assert_eq!(about(999_970), "30 s ago");
        assert_eq!(about(1_000_000 - 3_600), "60 min ago");
        assert_eq!(about(1_000_000 + 10 * 86_400), "in 10 days");
        assert_eq!(When::at(0, 5).exact, "1970-01-01T00:00:00Z");
        assert_eq!(When::at(u64::MAX, 5).exact, "9999-12-31T23:59:59Z");
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (22_300, "22,300"),
            (1_234_567, "1,234,567"),
        ] {
            assert_eq!(grouped(number as u64), text);
        }
        assert_eq!(counted(0, "finding", "findings"), "no findings");
        assert_eq!(counted(1, "finding", "findings"), "1 finding");
        let clauses = ["no findings", "all 3 nodes report"].map(str::to_owned);
        assert_eq!(sentence(clauses), "No findings, all 3 nodes report.");
        assert_eq!(sentence(["Try it again.".to_owned()]), "Try it again.");
        assert_eq!(sentence([String::new()]), "");
        assert_eq!(short("spiffe://example.org/team/billing"), "team/billing");
        assert_eq!(short("<b>"), "<b>");
        let link = AgentLink("spiffe://a/b&<i>".to_owned()).to_string();
        assert_eq!(
            link,
            r#"<a href="/agent?id=spiffe%3A%2F%2Fa%2Fb%26%3Ci%3E"><bdi>b&#38;&#60;i&#62;</bdi></a>"#
        );
    }
}
