//! Renders audit log entries as a table.

use chancery_client::{reasons, v1};

use super::{Context, frame::Frame};
use crate::{
    pulse::Level,
    table::{Cell, Table},
    text::href,
};

/// The number of objects that are shown for one command, which may register a whole fleet.
const OBJECTS: usize = 3;
/// The number of characters of a command's parameters that are shown.
const DETAILS: usize = 160;
/// How many audit log entries the page of an agent or a person shows.
const RECENT: u32 = 20;

/// Formats a command name or reason code for display: `REGISTER_AGENT` becomes `register agent`.
pub(super) fn spoken(command: &str) -> String {
    command.to_lowercase().replace('_', " ")
}

/// Strips the `operator:` prefix from an audit log actor. Other actors are unchanged.
pub(super) fn sender(actor: &str) -> &str {
    actor.strip_prefix("operator:").unwrap_or(actor)
}

/// Summarizes an audit log entry, such as `suspend: agent:spiffe://example.org/billing`.
pub(super) fn brief(entry: &v1::HistoryEntry) -> String {
    let about = match entry.subject.as_str() {
        "" => entry.about.first().map_or("", String::as_str),
        subject => subject,
    };
    match entry.about.len() {
        0 | 1 => format!("{}: {about}", spoken(&entry.command)),
        count => format!("{}: {about} and {} more", spoken(&entry.command), count - 1),
    }
}

pub(super) fn table(entries: &[v1::HistoryEntry], now: u64) -> Table {
    let headings = ["When", "Who", "Command", "Target", "Reason"];
    let rows = entries.iter().map(|entry| row(entry, now));
    Table::new("Changes", &headings, rows).if_empty("No changes.")
}

fn row(entry: &v1::HistoryEntry, now: u64) -> Vec<Cell> {
    let mut command = Cell::text(spoken(&entry.command));
    if entry.rejection == reasons::SECOND_PERSON_NEEDED {
        command = command.and(Cell::badge(Level::Warning, "needed approval"));
    } else if !entry.done {
        command = command.and(Cell::badge(Level::Fault, "refused"));
        command = command.line(spoken(&entry.rejection));
    }
    let objects = entry.about.iter().take(OBJECTS).map(|it| Cell::object(it));
    let hidden = entry.about.len().saturating_sub(OBJECTS);
    let hidden = (hidden > 0).then(|| Cell::faint(format!("and {hidden} more")));
    let mut details: String = entry.details.chars().take(DETAILS).collect();
    if details.len() < entry.details.len() {
        details.push('…');
    }
    vec![
        Cell::time(entry.log_time_ms / 1_000, now),
        Cell::link(href("/audit", "actor", &entry.actor), sender(&entry.actor)),
        command,
        Cell::list(objects.chain(hidden)).line(details),
        Cell::text(&entry.reason),
    ]
}

impl Context {
    /// The latest changes to an agent or a person.
    pub(super) async fn changes_of(&self, frame: &Frame, id: &str) -> Table {
        if !frame.may_audit() {
            return Table::message(frame.lacks("read the audit log", "auditor"));
        }
        let about = format!("agent:{id}");
        let more = href("/audit", "about", &about);
        let request = v1::ListHistoryRequest {
            about,
            page_size: RECENT,
            ..v1::ListHistoryRequest::default()
        };
        match self.cluster.history(request).await {
            Ok(page) if page.next_page_token.is_empty() => table(&page.entries, frame.now),
            Ok(page) => table(&page.entries, frame.now)
                .if_empty("No recent changes.")
                .next(Some(more), "Older changes"),
            Err(problem) => problem.into(),
        }
    }
}
