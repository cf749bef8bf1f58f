//! The changes that wait for two-person approval, with the access that each would add.

use askama::{Template, filters::HtmlSafe};
use chancery_client::v1;

use super::{
    changes::{sender, spoken},
    frame::Frame,
};
use crate::{
    grant,
    pulse::Level,
    table::{Cell, Table},
    text::{When, counted},
};

/// A pending change. Nothing is shortened, because the approver must see all of it.
#[derive(Template)]
#[template(path = "pending_change.html")]
pub(super) struct PendingChange {
    pub(super) number: u64,
    /// Whether the console's operator submitted this change, and therefore cannot approve it.
    pub(super) is_own: bool,
    command: String,
    sender: String,
    sent: When,
    reason: String,
    about: String,
    details: String,
    gains: Table,
}

// Its template escapes what it shows.
impl HtmlSafe for PendingChange {}

impl PendingChange {
    pub(super) fn of(pending: &v1::PendingCommand, frame: &Frame) -> Self {
        let omitted = (pending.gains_omitted > 0).then(|| {
            let omitted = counted(pending.gains_omitted as usize, "more gain", "more gains");
            format!("The table omits {omitted}. The parameters show the whole change.")
        });
        let headings = ["Who", "Gains", "Sensitive", "Access to"];
        let rows = pending.gains.iter().map(row);
        Self {
            number: pending.number,
            is_own: sender(&pending.actor) == frame.who.name,
            command: spoken(&pending.command),
            sender: sender(&pending.actor).to_owned(),
            sent: When::at(pending.sent_ms / 1_000, frame.now),
            reason: pending.reason.clone(),
            about: pending.about.join(", "),
            details: grant::retype(&pending.details),
            gains: Table::new("Gains", &headings, rows)
                .if_empty("This change gives nobody more access.")
                .note(omitted),
        }
    }
}

fn row(gain: &v1::Gain) -> Vec<Cell> {
    let mut who = Cell::object(&gain.subject);
    if gain.agents > 0 {
        who = who.line(counted(gain.agents as usize, "agent", "agents"));
    }
    let mut what = match gain.kind.as_str() {
        "budget" => Cell::text("higher budget").line(&gain.value),
        kind => Cell::text(kind.replace('-', " ")).line(value(gain)),
    };
    if !gain.unprotected.is_empty() {
        let audiences = gain.unprotected.join(" ");
        what = what.line(format!("No longer sensitive: {audiences}"));
    }
    let sensitive = match gain.sensitive {
        true => Cell::badge(Level::Fault, "sensitive"),
        false => Cell::faint("no"),
    };
    let access = gain.grants.iter().fold(Cell::default(), |cell, grant| {
        cell.and(Cell::code(&grant::typed(grant)))
    });
    vec![who, what, sensitive, access]
}

fn value(gain: &v1::Gain) -> String {
    match (&gain.rule, gain.kind.as_str(), gain.value.parse()) {
        (Some(rule), ..) => grant::rule(rule),
        (_, "rate", Ok(0)) => "unlimited".to_owned(),
        (_, "rate", Ok(rate)) => format!("{rate} tokens a second"),
        (_, "expiry", Ok(0)) => "never".to_owned(),
        (_, "expiry", Ok(at)) => When::at(at, 0).exact,
        _ => gain.value.clone(),
    }
}
