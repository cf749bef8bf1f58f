//! Runs commands, and parses their output as a table and as JSON.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Output,
};

use chancery_testing::free_port;
use chancery_tests::chancery::{json, run};
use serde_json::Value;

/// The human-readable output of a command, which must succeed.
pub fn table(directory: &Path, arguments: &[&str]) -> String {
    let output = run(directory, arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        stderr(&output)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// The error output of a command.
pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// One object that a command shows, as a table and as JSON.
pub struct Shown {
    /// The cells of the table, by their headings in lower case.
    pub cells: BTreeMap<String, String>,
    pub json: Value,
}

impl Shown {
    /// Runs a command that shows one object, and parses both its table and its JSON output.
    pub fn record(directory: &Path, arguments: &[&str]) -> Self {
        let lines = table(directory, arguments);
        let cells = lines.lines().map(|line| {
            let cells = cells(line);
            (cells[0].clone(), cells[1..].join("  "))
        });
        Self {
            cells: cells.collect(),
            json: json(directory, arguments),
        }
    }

    /// Runs a list command in both output formats, and pairs each table row with its JSON object.
    pub fn list(directory: &Path, arguments: &[&str]) -> Vec<Self> {
        let text = table(directory, arguments);
        let mut lines = text.lines().map(cells);
        let headings: Vec<String> = lines.next().unwrap();
        let headings: Vec<String> = headings.iter().map(|name| name.to_lowercase()).collect();
        let rows: Vec<Vec<String>> = lines.collect();
        let Value::Array(values) = json(directory, arguments) else {
            panic!("{arguments:?}: a list is a JSON array");
        };
        assert_eq!(rows.len(), values.len(), "{arguments:?}: {text}");
        let both = rows.into_iter().zip(values);
        both.map(|(row, json)| {
            assert_eq!(row.len(), headings.len(), "{arguments:?}: {text}");
            let cells = headings.iter().cloned().zip(row).collect();
            Self { cells, json }
        })
        .collect()
    }

    /// Asserts that the table and the JSON agree on each `(heading, JSON pointer)` pair.
    pub fn agrees_on(&self, facts: &[(&str, &str)]) {
        for (heading, pointer) in facts {
            let member = self.json.pointer(pointer);
            let member = member.unwrap_or_else(|| panic!("no {pointer} in {}", self.json));
            let cell = self.cells.get(*heading).map(String::as_str);
            assert_eq!(cell, Some(cell_text(member).as_str()), "{heading}");
        }
    }

    /// The string at `pointer` in the JSON output. Panics if there is none.
    pub fn text(&self, pointer: &str) -> &str {
        let member = self.json.pointer(pointer).and_then(Value::as_str);
        member.unwrap_or_else(|| panic!("no text {pointer} in {}", self.json))
    }
}

/// The cells of a line, which are separated by at least two spaces.
fn cells(line: &str) -> Vec<String> {
    let cells = line.split("  ").map(str::trim);
    let cells = cells.filter(|cell| !cell.is_empty());
    cells.map(str::to_owned).collect()
}

/// The text that a table shows for a JSON value.
fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) if values.is_empty() => "-".to_owned(),
        Value::Array(values) => values.iter().map(cell_text).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// Free loopback addresses.
pub fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| (Ipv4Addr::LOCALHOST, free_port()).into())
}
