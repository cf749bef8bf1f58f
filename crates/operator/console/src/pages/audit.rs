//! The page that searches the audit log. Nodes filter by sender, object, command and time. The
//! console searches the text, for a limited time per request.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use askama::Template;
use axum::{extract::State, response::Response};
use chancery_admin::audit_log::{encoded_object, show_real_kind};
use chancery_client::v1;
use http::StatusCode;

use super::{Context, changes, frame::Frame, page};
use crate::{fields::Fields, problem::Problem, table::Table};

/// A search stops reading the audit log once it has found this many matching entries.
const SHOWN: usize = 50;
/// The number of entries that are read at once for a text search.
const SEARCHED: u32 = 200;
const TIME_LIMIT: Duration = Duration::from_millis(1_500);

#[derive(Template)]
#[template(path = "audit.html")]
struct Audit {
    frame: Frame,
    fields: Fields,
    entries: Table,
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("Audit log").await.still();
    let entries = match frame.may_audit() {
        true => search(&context, &frame, &fields).await,
        false => Ok(Table::message(frame.lacks("read the audit log", "auditor"))),
    };
    let view = Audit {
        entries: entries.unwrap_or_else(Table::from),
        frame,
        fields,
    };
    page(StatusCode::OK, &view)
}

async fn search(context: &Context, frame: &Frame, fields: &Fields) -> Result<Table, Problem> {
    let began = Instant::now();
    let text = fields.get("text").to_lowercase();
    let words: Vec<_> = text.split_whitespace().collect();
    let mut request = request(frame, fields)?;
    if !words.is_empty() {
        request.page_size = SEARCHED;
    }
    let mut found = Vec::new();
    let is_cut = loop {
        let mut page = context.cluster.history(request.clone()).await?;
        page.entries.iter_mut().for_each(show_real_kind);
        request.page_token = page.next_page_token;
        found.extend(page.entries.into_iter().filter(|it| matches(it, &words)));
        if request.page_token.is_empty() || found.len() >= SHOWN {
            break false;
        }
        if began.elapsed() > TIME_LIMIT {
            break true;
        }
    };
    for entry in &mut found {
        // Move matching objects to the front, because only the first few are shown.
        let is_match = |object: &str| {
            words
                .iter()
                .any(|word| object.to_lowercase().contains(word))
        };
        entry.about.sort_by_cached_key(|object| !is_match(object));
    }
    let next = &request.page_token;
    let next = (!next.is_empty()).then(|| fields.with(&[("after", next)]));
    let table = changes::table(&found, frame.now);
    Ok(if is_cut {
        let note = "The search is incomplete: older entries have not been searched yet.";
        let table = table.if_empty("").note(Some(note.to_owned()));
        table.next(next, "Continue searching")
    } else {
        let table = table.if_empty("No entries match.");
        table.next(next, "Older entries")
    })
}

fn request(frame: &Frame, fields: &Fields) -> Result<v1::ListHistoryRequest, Problem> {
    let with_kind = |name: &str| match name {
        _ if name.starts_with("spiffe://") => Some(format!("agent:{name}")),
        "" | "birth" | "everything" => Some(name.to_owned()),
        _ => name.contains(':').then(|| name.to_owned()),
    };
    let (actor, about) = (fields.get("actor"), fields.get("about"));
    Ok(v1::ListHistoryRequest {
        actor: with_kind(actor).unwrap_or_else(|| format!("operator:{actor}")),
        about: with_kind(&encoded_object(about))
            .unwrap_or_else(|| format!("agent:{}", frame.spiffe_id(about))),
        command: (fields.get("command").to_uppercase()).replace([' ', '-'], "_"),
        since_ms: time_ms(fields.get("since"))?,
        until_ms: match time_ms(fields.get("until"))? {
            0 => 0,
            minute => minute + 59_999,
        },
        page_size: SHOWN as u32,
        page_token: fields.get("after").to_owned(),
        ..v1::ListHistoryRequest::default()
    })
}

/// Parses `YYYY-MM-DDTHH:MM` in UTC to Unix milliseconds. Returns 0 for an empty string.
fn time_ms(text: &str) -> Result<u64, Problem> {
    if text.is_empty() {
        return Ok(0);
    }
    let time = jiff::civil::DateTime::strptime("%Y-%m-%dT%H:%M", text.replace(' ', "T")).ok();
    let since = time.map(|time| time.duration_since(jiff::civil::date(1970, 1, 1).into()));
    since
        .and_then(|since| since.as_millis().try_into().ok())
        .ok_or_else(|| {
            let next = "Enter a date and a time in UTC, such as 2026-01-31T14:00.";
            Problem::new(format!("“{text}” is not a valid time."), next)
        })
}

/// Whether the entry contains each of the words, which are in lower case.
fn matches(entry: &v1::HistoryEntry, words: &[&str]) -> bool {
    if words.is_empty() {
        return true;
    }
    let text: [&str; 7] = [
        &entry.actor,
        &entry.command,
        &entry.about.join(" "),
        &entry.details,
        &entry.reason,
        &entry.rejection,
        if entry.done { "" } else { "refused" },
    ];
    let text = text.join(" ").to_lowercase();
    words.iter().all(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_filters_parse_as_utc_minutes_and_invalid_ones_are_rejected() {
        assert_eq!(time_ms(""), Ok(0));
        assert_eq!(time_ms("1970-01-02T00:01"), Ok(86_460_000));
        for invalid in [
            "yesterday",
            "1969-01-01T00:00",
            "2026-13-01T00:00",
            "éééééééé",
        ] {
            assert!(time_ms(invalid).is_err(), "{invalid}");
        }
    }
}
