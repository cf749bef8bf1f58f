//! `node-config.md`: the commented `node.toml` of the packages. A test of the server checks that the
//! file names every key with its default.

use chancery_testing::{assert_generated_section, markdown_table};

#[test]
fn the_reference_is_current() {
    let example = include_str!("../../../../deploy/package/node.toml");
    // The first paragraph introduces the file.
    let (_, keys) = example.split_once("\n\n").unwrap();
    let mut sections = vec![("## Top-level keys\n".to_owned(), Vec::new())];
    let mut comment = String::new();
    let mut is_used = false;
    for line in keys.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start_matches('#').trim();
        let is_key = |(key, _): &(&str, &str)| !key.contains([' ', '`']);
        if let Some((key, value)) = text.split_once(" = ").filter(is_key) {
            let value = match line.starts_with('#') {
                true => format!("`{value}`"),
                false => format!("`{value}` (required)"),
            };
            // One comment may describe several keys.
            let (_, rows) = sections.last_mut().unwrap();
            rows.push([format!("`{key}`"), value, comment.clone()]);
            is_used = true;
        } else if text.starts_with('[') {
            sections.push((format!("\n## `{text}`\n\n{}\n", comment.trim()), Vec::new()));
            is_used = true;
        } else {
            if std::mem::take(&mut is_used) {
                comment.clear();
            }
            comment += &format!(" {text}");
        }
    }
    let sections = (sections.into_iter()).map(|(title, rows)| {
        title + &markdown_table(["Key", "Default or example", "Meaning"], rows)
    });
    assert_generated_section(
        "docs/reference/node-config.md",
        &sections.collect::<String>(),
    );
}
