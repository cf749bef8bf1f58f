//! Parses the file for `agent register-fleet`, which has one line per agent.

use std::collections::HashMap;

/// The line of one agent.
#[derive(Debug, PartialEq, Eq)]
pub struct FleetLine<'a> {
    /// The number of the line, counted from 1.
    pub line: usize,
    pub id: &'a str,
    /// The path of the agent's public key or certificate.
    pub key: &'a str,
}

/// A line that is not valid, and why.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidLine {
    pub line: usize,
    pub why: String,
}

/// Reads the lines of a fleet's file. Each has the SPIFFE ID of an agent, then white space, a
/// comma or a semicolon, then the file of its key, whose name may contain spaces. Both may be in
/// quotes, as spreadsheets write them. Empty lines and lines that begin with `#` are ignored, and
/// so is a header row before the first agent.
pub fn fleet_lines(text: &str) -> Result<Vec<FleetLine<'_>>, InvalidLine> {
    let mut lines: Vec<FleetLine<'_>> = Vec::new();
    let mut known: HashMap<&str, usize> = HashMap::new();
    let mut is_first_row = true;
    for (at, row) in text.lines().enumerate() {
        let line = at.saturating_add(1);
        // A spreadsheet pads each row with separators to the length of the longest one.
        let row = row.trim_matches(is_separator);
        if row.is_empty() || row.starts_with('#') {
            continue;
        }
        if std::mem::take(&mut is_first_row) && is_header(row) {
            continue;
        }
        let (id, key) = row.split_once(is_separator).unwrap_or((row, ""));
        let (id, key) = (unquoted(id), unquoted(key.trim_start_matches(is_separator)));
        if key.is_empty() {
            let why = format!(
                "`{row}` is incomplete: the path of the agent's public key file is missing"
            );
            return Err(InvalidLine { line, why });
        }
        if !id.starts_with("spiffe://") {
            let why = format!("`{id}` is not a SPIFFE ID: it must begin with `spiffe://`");
            return Err(InvalidLine { line, why });
        }
        if let Some(previous) = known.insert(id, line) {
            let why = format!("`{id}` is also on line {previous}: list each agent once");
            return Err(InvalidLine { line, why });
        }
        lines.push(FleetLine { line, id, key });
    }
    Ok(lines)
}

/// Whether a row names columns, as `id,key` or `SPIFFE ID;Public key file` do. A row with anything
/// like a URI or a file name is a mistyped agent, and must not be skipped.
fn is_header(row: &str) -> bool {
    let words = row.split(|letter: char| !letter.is_alphanumeric());
    let mut words = words.map(str::to_lowercase);
    let is_heading = |word: String| {
        let key = ["key", "file", "path", "cert", "certificate"];
        key.iter().any(|heading| word.ends_with(heading))
    };
    row.contains(is_separator) && !row.contains(['/', '.', ':']) && words.any(is_heading)
}

const fn is_separator(letter: char) -> bool {
    matches!(letter, ' ' | '\t' | ',' | ';' | '\u{a0}')
}

fn unquoted(word: &str) -> &str {
    let inside = word
        .strip_prefix('"')
        .and_then(|word| word.strip_suffix('"'));
    inside.unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_lines_accept_spaces_commas_semicolons_and_quotes() {
        for row in [
            "spiffe://a.example/x x/identity.pub",
            "  spiffe://a.example/x\tx/identity.pub  ",
            "spiffe://a.example/x, x/identity.pub",
            "spiffe://a.example/x;x/identity.pub;;",
            "\"spiffe://a.example/x\",\"x/identity.pub\"",
        ] {
            let text = format!("# the first\n\n{row}\n,,\n");
            let line = FleetLine {
                line: 3,
                id: "spiffe://a.example/x",
                key: "x/identity.pub",
            };
            assert_eq!(fleet_lines(&text), Ok(vec![line]), "{row}");
        }
        let spaced = fleet_lines("spiffe://a.example/x my keys/x.pub").unwrap();
        assert_eq!(spaced[0].key, "my keys/x.pub");
    }

    #[test]
    fn a_header_row_is_skipped_but_a_mistyped_first_agent_is_not() {
        let after = |row: &str| {
            let text = format!("# fleet\n{row}\r\nspiffe://a.example/x x.pub\r\n");
            let lines = fleet_lines(&text).map_err(|invalid| invalid.line)?;
            Ok(lines.iter().map(|it| it.line).collect::<Vec<_>>())
        };
        for header in ["id,key", "\"SPIFFE ID\";\"Public key\"", "agent\tkeyFile"] {
            assert_eq!(after(header), Ok(vec![3]), "{header}");
        }
        for agent in [
            "billing,billing.key",
            "spife://a.example/y key",
            "billing pub",
            "key",
        ] {
            assert_eq!(after(agent), Err(2), "{agent}");
        }
    }

    #[test]
    fn an_invalid_fleet_line_is_reported_with_its_number() {
        for (row, why) in [
            ("spiffe://a.example/y", "missing"),
            ("id,key", "not a SPIFFE ID"),
            ("spiffe://a.example/x other.pub", "also on line 1"),
        ] {
            let text = format!("spiffe://a.example/x x.pub\n{row}\n");
            let fault = fleet_lines(&text).unwrap_err();
            assert_eq!(fault.line, 2, "{row}");
            assert!(fault.why.contains(why), "{}", fault.why);
        }
    }
}
