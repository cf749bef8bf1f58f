//! The tables of all pages. Cells hold plain text, which the template escapes. Column headings are
//! links that sort the table, so sorting needs no script.

use askama::{Template, filters::HtmlSafe};

use crate::{
    fields::Fields,
    problem::Problem,
    pulse::Level,
    text::{When, grouped, href, short},
};

/// The number of rows on one page of a table that is sorted in memory.
const PAGE_ROWS: usize = 100;

/// An HTML table, or an error or message that is shown in its place.
#[derive(Debug, Default, Template)]
#[template(path = "table.html")]
pub(crate) struct Table {
    label: &'static str,
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
    /// Shown instead of a table without rows.
    empty: String,
    problem: Option<Problem>,
    /// Notes that are shown with the table, such as a warning that its data is incomplete.
    notes: Vec<String>,
    /// The address and text of the link to further rows.
    next: Option<(String, &'static str)>,
}

// Its template escapes what it shows.
impl HtmlSafe for Table {}

#[derive(Debug)]
struct Column {
    heading: &'static str,
    /// The link that sorts by this column. Empty if the table cannot be sorted.
    href: String,
    /// The value of `aria-sort`. Empty unless the table is sorted by this column.
    direction: &'static str,
}

/// The order that a query parameter requests: `calls-this-hour` or `-calls-this-hour`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sort<'a> {
    column: &'a str,
    pub(crate) is_descending: bool,
}

/// A status label: its severity, and its text, such as `suspended`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Badge(pub(crate) Level, pub(crate) String);

#[derive(Debug, Default)]
pub(crate) struct Cell {
    parts: Vec<Part>,
    key: Option<Key>,
}

#[derive(Debug)]
enum Part {
    Text(String),
    Faint(String),
    /// Faint text on a line of its own.
    Line(String),
    /// Text as it is typed, on a line of its own.
    Code(String),
    Number(String),
    /// A percentage, as a bar and as text.
    Meter(u64),
    Link(String, String),
    /// A link to an action's confirmation page.
    Button(String, &'static str),
    Badge(Badge),
    Time(When),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Number(u64),
    Text(String),
}

impl<'a> Sort<'a> {
    pub(crate) fn of(value: &'a str) -> Self {
        Self {
            column: value.trim_start_matches('-'),
            is_descending: value.starts_with('-'),
        }
    }

    pub(crate) fn is_by(self, heading: &str) -> bool {
        self.column == slug(heading)
    }
}

fn slug(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-")
}

impl Table {
    pub(crate) fn new(
        label: &'static str,
        headings: &[&'static str],
        rows: impl IntoIterator<Item = Vec<Cell>>,
    ) -> Self {
        let column = |heading: &&'static str| Column {
            heading,
            href: String::new(),
            direction: "",
        };
        Self {
            label,
            columns: headings.iter().map(column).collect(),
            rows: rows.into_iter().collect(),
            empty: "None.".to_owned(),
            ..Self::default()
        }
    }

    /// A sentence in place of a table.
    pub(crate) fn message(text: String) -> Self {
        Self::default().if_empty(text)
    }

    /// Whether it has no rows, no link to further rows and no error.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.next.is_none() && self.problem.is_none()
    }

    pub(crate) fn if_empty(mut self, text: impl Into<String>) -> Self {
        self.empty = text.into();
        self
    }

    pub(crate) fn note(mut self, text: Option<String>) -> Self {
        self.notes.extend(text);
        self
    }

    pub(crate) fn next(mut self, href: Option<String>, text: &'static str) -> Self {
        self.next = self.next.or(href.map(|href| (href, text)));
        self
    }

    pub(crate) fn without(mut self, heading: &str) -> Self {
        if let Some(at) = self.columns.iter().position(|it| it.heading == heading) {
            self.columns.remove(at);
            for row in self.rows.iter_mut().filter(|row| at < row.len()) {
                row.remove(at);
            }
        }
        self
    }

    /// Sorts the rows by the query parameter `name`, and turns sortable headings into links. The
    /// first click on a number, time or state column sorts in descending order.
    pub(crate) fn sorted(mut self, fields: &Fields, name: &str) -> Self {
        let sort = Sort::of(fields.get(name));
        for (at, column) in self.columns.iter_mut().enumerate() {
            let Some(first) = self.rows.iter().find_map(|row| key(row, at)) else {
                continue;
            };
            let mut descends_next = matches!(first, Key::Number(_));
            if sort.is_by(column.heading) {
                descends_next = !sort.is_descending;
                if sort.is_descending {
                    self.rows.sort_by(|a, b| key(b, at).cmp(&key(a, at)));
                    column.direction = "descending";
                } else {
                    self.rows.sort_by(|a, b| key(a, at).cmp(&key(b, at)));
                    column.direction = "ascending";
                }
            }
            let sign = if descends_next { "-" } else { "" };
            column.href = fields.with(&[
                (name, &format!("{sign}{}", slug(column.heading))),
                (&offset_name(name), ""),
                ("after", ""),
            ]);
        }
        self
    }

    /// Like [`Self::sorted`], and shows one page of the rows.
    pub(crate) fn paged(self, fields: &Fields, name: &str) -> Self {
        let mut table = self.sorted(fields, name);
        let (page, next) = page_of(std::mem::take(&mut table.rows), PAGE_ROWS, fields, name);
        table.rows = page;
        table.next(next, "More rows")
    }
}

impl From<Problem> for Table {
    fn from(problem: Problem) -> Self {
        Self {
            problem: Some(problem),
            ..Self::default()
        }
    }
}

fn key(row: &[Cell], at: usize) -> Option<&Key> {
    row.get(at)?.key.as_ref()
}

fn offset_name(sort_name: &str) -> String {
    format!("{sort_name}-from")
}

/// The requested page of a list that is sorted by the parameter `name`, and the link to the next.
pub(crate) fn page_of<T>(
    items: Vec<T>,
    size: usize,
    fields: &Fields,
    name: &str,
) -> (Vec<T>, Option<String>) {
    let name = offset_name(name);
    let from: usize = fields.get(&name).parse().unwrap_or(0);
    let end = from.saturating_add(size);
    let next = (end < items.len()).then(|| fields.with(&[(&name, &end.to_string())]));
    (items.into_iter().skip(from).take(size).collect(), next)
}

impl Badge {
    pub(crate) fn new(level: Level, text: impl Into<String>) -> Self {
        Self(level, text.into())
    }

    /// The sort key of a state: the more severe, the higher.
    pub(crate) fn severity(badges: &[Self]) -> u64 {
        let levels = badges.iter().map(|badge| badge.0 as u64);
        levels.max().unwrap_or(0)
    }
}

impl Cell {
    fn of(part: Part, key: Option<Key>) -> Self {
        Self {
            parts: vec![part],
            key,
        }
    }

    pub(crate) fn text(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::of(Part::Text(text.clone()), Some(Key::Text(text)))
    }

    pub(crate) fn faint(text: impl Into<String>) -> Self {
        Self::of(Part::Faint(text.into()), None)
    }

    pub(crate) fn code(text: &str) -> Self {
        Self::of(Part::Code(text.to_owned()), None)
    }

    pub(crate) fn number(number: u64) -> Self {
        Self::quantity(number, grouped(number))
    }

    /// A number that is written as `text`, for example with its unit.
    pub(crate) fn quantity(number: u64, text: String) -> Self {
        Self::of(Part::Number(text), Some(Key::Number(number)))
    }

    pub(crate) fn meter(percent: u64) -> Self {
        Self::of(Part::Meter(percent), Some(Key::Number(percent)))
    }

    /// A cell with the number or, if it is `None`, with the text `unknown`, which sorts as 0.
    pub(crate) fn number_or(number: Option<u64>, unknown: &str) -> Self {
        number.map_or_else(|| Self::unknown(unknown), Self::number)
    }

    /// A cell that shows the time `at` relative to `now`, both in seconds since the Unix epoch.
    pub(crate) fn time(at: u64, now: u64) -> Self {
        Self::of(Part::Time(When::at(at, now)), Some(Key::Number(at)))
    }

    pub(crate) fn time_or(at: Option<u64>, now: u64, unknown: &str) -> Self {
        at.map_or_else(|| Self::unknown(unknown), |at| Self::time(at, now))
    }

    fn unknown(text: &str) -> Self {
        Self::of(Part::Faint(text.to_owned()), Some(Key::Number(0)))
    }

    pub(crate) fn link(href: String, text: &str) -> Self {
        let key = Key::Text(text.to_owned());
        Self::of(Part::Link(href, text.to_owned()), Some(key))
    }

    pub(crate) fn button(href: String, text: &'static str) -> Self {
        Self::of(Part::Button(href, text), None)
    }

    /// A link to the page of an agent or a person.
    pub(crate) fn principal(id: &str) -> Self {
        match id.starts_with("spiffe://") {
            true => Self::link(href("/agent", "id", id), short(id)),
            false => Self::text(id),
        }
    }

    pub(crate) fn owner(name: &str) -> Self {
        Self::link(href("/owner", "name", name), name)
    }

    pub(crate) fn connection(name: &str) -> Self {
        Self::link(href("/connection", "name", name), name)
    }

    /// A cell that links to an audience's calls. A wildcard audience is shown without a link.
    pub(crate) fn audience(audience: &str) -> Self {
        match audience.contains('*') {
            true => Self::text(audience),
            false => Self::link(href("/calls", "audience", audience), audience),
        }
    }

    /// An object as the audit log names it, such as `agent:ID` or `grant-set:NAME`.
    pub(crate) fn object(object: &str) -> Self {
        match object.split_once(':') {
            Some(("agent" | "person", id)) => Self::principal(id),
            Some((kind @ ("owner" | "tenant"), name)) => Self::text(kind).and(Self::owner(name)),
            Some((kind, name)) => Self::text(format!("{kind} {name}")),
            None => Self::text(object),
        }
    }

    pub(crate) fn badges(badges: Vec<Badge>) -> Self {
        Self {
            key: Some(Key::Number(Badge::severity(&badges))),
            parts: badges.into_iter().map(Part::Badge).collect(),
        }
    }

    pub(crate) fn badge(level: Level, text: &str) -> Self {
        Self::badges(vec![Badge::new(level, text)])
    }

    /// Several values, separated by commas.
    pub(crate) fn list(cells: impl IntoIterator<Item = Self>) -> Self {
        let join = |mut list: Self, cell| {
            list.parts.push(Part::Text(COMMA.to_owned()));
            list.and(cell)
        };
        cells.into_iter().reduce(join).unwrap_or_default()
    }

    /// Appends the contents of another cell.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.parts.extend(other.parts);
        self
    }

    /// Appends a line of details, unless it is empty.
    pub(crate) fn line(mut self, text: impl Into<String>) -> Self {
        let text = text.into();
        self.parts
            .extend((!text.is_empty()).then_some(Part::Line(text)));
        self
    }

    pub(crate) fn unsorted(self) -> Self {
        Self { key: None, ..self }
    }
}

const COMMA: &str = ",";

impl Part {
    /// Whether a space is rendered before this part: true for everything except a list's comma.
    fn is_spaced(&self) -> bool {
        !matches!(self, Self::Text(text) if text == COMMA)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(query: &str, rows: u64) -> String {
        let row = |number| vec![Cell::text(format!("<i>{number}")), Cell::number(number)];
        let table = Table::new("Test", &["Name", "Calls made"], (1..=rows).map(row));
        let fields = Fields::of(query.as_bytes());
        table.paged(&fields, "sort").to_string()
    }

    #[test]
    fn all_rows_are_sorted_before_a_page_is_cut_out() {
        let page = table("find=a%26b&sort=-calls-made", 150);
        let position = |number: u32| page.find(&format!("&#60;i&#62;{number}<"));
        assert!(position(150).unwrap() < position(99).unwrap(), "{page}");
        assert_eq!(position(50), None);
        for expected in [
            r#"aria-sort="descending""#,
            r#"href="?find=a%26b&#38;sort=calls-made""#,
            r#"href="?find=a%26b&#38;sort=-calls-made&#38;sort-from=100""#,
        ] {
            assert!(page.contains(expected), "no {expected} in {page}");
        }
    }

    #[test]
    fn an_invalid_sort_or_offset_is_ignored_and_a_huge_offset_gives_an_empty_page() {
        assert!(table("sort=nothing&sort-from=x", 2).contains("&#60;i&#62;2<"));
        assert!(table(&format!("sort-from={}", usize::MAX), 2).contains("None."));
    }
}
