//! Files of the manual that tests generate from the code.

use std::{fs, path::PathBuf};

const BEGIN: &str = "<!-- Generated from the code by `make reference`. Do not edit. -->\n";
const END: &str = "<!-- End of the generated section. -->\n";

/// The absolute path of a file in the checkout whose tests are running. It is found at run time,
/// because Cargo reuses this crate's build between checkouts that share a target directory.
pub fn repository_path(name: &str) -> PathBuf {
    let package = std::env::current_dir().unwrap();
    let root = package
        .ancestors()
        .find(|it| it.join("Cargo.lock").exists());
    root.expect("tests run inside the repository").join(name)
}

/// Fails unless the file has exactly this text. With `REWRITE=1`, writes the text instead.
pub fn assert_generated_file(name: &str, text: &str) {
    let path = repository_path(name);
    if std::env::var_os("REWRITE").is_some_and(|value| value == "1") {
        fs::write(&path, text).unwrap();
    }
    let written = fs::read_to_string(path).unwrap_or_default();
    assert!(written == text, "{name} is stale: run `make reference`");
}

/// Like [`assert_generated_file`], for the marked section of a page whose other parts are written by
/// hand. Without an end marker, the section extends to the end of the page.
pub fn assert_generated_section(name: &str, text: &str) {
    let page = fs::read_to_string(repository_path(name)).unwrap();
    let Some((before, rest)) = page.split_once(BEGIN) else {
        panic!("{name} lacks the line {BEGIN}");
    };
    let after = rest.find(END).map(|end| format!("\n{}", &rest[end..]));
    let (text, after) = (text.trim(), after.unwrap_or_default());
    assert_generated_file(name, &format!("{before}{BEGIN}\n{text}\n{after}"));
}

/// Collapses text to one line of Markdown, and escapes `<` and `*` outside code spans.
pub fn markdown_line(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// A Markdown table, after an empty line. Nothing if there are no rows.
pub fn markdown_table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = rows.into_iter().map(|row| {
        let cells = row.map(|cell| markdown_line(&cell).replace('|', "\\|"));
        format!("| {} |\n", cells.join(" | "))
    });
    match rows.collect::<String>() {
        rows if rows.is_empty() => rows,
        rows => format!(
            "\n| {} |\n{}|\n{rows}",
            headings.join(" | "),
            "|---".repeat(N)
        ),
    }
}
