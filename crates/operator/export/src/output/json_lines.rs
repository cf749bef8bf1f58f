//! Writes rows as JSON lines.

use std::io::{self, Write};

use chancery_admin::time::Rfc3339;

use crate::tables::{Column, Row};

/// Writes one line, without the columns that are null.
pub(super) fn write<R: Row>(out: &mut impl Write, row: &R) -> io::Result<()> {
    write!(out, "{{\"table\":\"{}\"", R::TABLE)?;
    for (name, column) in R::COLUMNS {
        match column {
            Column::Text(get) => {
                let text = get(row);
                if !text.is_empty() {
                    write!(out, ",\"{name}\":")?;
                    serde_json::to_writer(&mut *out, &*text)?;
                }
            }
            Column::List(get) => {
                write!(out, ",\"{name}\":")?;
                serde_json::to_writer(&mut *out, &*get(row))?;
            }
            Column::Integer(get) => {
                if let Some(number) = get(row) {
                    write!(out, ",\"{name}\":{number}")?;
                }
            }
            Column::Flag(get) => {
                if let Some(flag) = get(row) {
                    write!(out, ",\"{name}\":{flag}")?;
                }
            }
            Column::Time(get) => {
                let time_ms = get(row);
                if time_ms != 0 {
                    write!(out, ",\"{name}\":\"{}\"", Rfc3339::Millis(time_ms))?;
                }
            }
        }
    }
    out.write_all(b"}\n")
}
