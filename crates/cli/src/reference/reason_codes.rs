//! `reason-codes.md`: the reasons of the state machine, and the codes that other source files spell
//! out, whose causes and remedies are in `reason_codes.toml`.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{Command, Reason, Rejection};
use chancery_testing::{assert_generated_section, markdown_table};
use serde::Deserialize;

use super::{environment, sources::upper_snake_literals};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Catalogue {
    /// String literals that look like reason codes, but are not.
    not_codes: BTreeSet<String>,
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    title: String,
    /// The cause and the remedy of each code.
    codes: BTreeMap<String, [String; 2]>,
}

fn catalogue() -> Catalogue {
    toml::from_str(include_str!("reason_codes.toml")).unwrap()
}

fn sentence(text: &str) -> String {
    let (first, rest) = text.split_at(text.chars().next().unwrap().len_utf8());
    format!("{}{}.", first.to_uppercase(), rest.trim_end_matches('.'))
}

#[test]
fn every_reason_code_in_the_sources_is_described() {
    let Catalogue { not_codes, groups } = catalogue();
    let literals = upper_snake_literals(&["crates", "python/src", "typescript/src"]);
    let described = groups.into_iter().flat_map(|it| it.codes.into_keys());
    let mut known: BTreeSet<_> = described.chain(not_codes).collect();
    let unused: Vec<_> = known.difference(&literals).collect();
    assert!(
        unused.is_empty(),
        "remove from reason_codes.toml: {unused:?}"
    );

    let rejections = Reason::ALL.iter().map(|reason| reason.code());
    let others = rejections.chain(Command::NAMES).chain(environment::names());
    known.extend(others.map(str::to_owned));
    let missing: Vec<_> = literals.difference(&known).collect();
    assert!(
        missing.is_empty(),
        "describe in reason_codes.toml or environment.rs: {missing:?}"
    );
}

#[test]
fn the_reference_is_current() {
    let mut page = String::new();
    for Group { title, codes } in catalogue().groups {
        let rows =
            (codes.into_iter()).map(|(code, [cause, remedy])| [format!("`{code}`"), cause, remedy]);
        page += &format!("\n## {title}\n");
        page += &markdown_table(["Code", "Cause", "Remedy"], rows);
    }
    let mut reasons = Reason::ALL.to_vec();
    reasons.sort_by_key(|reason| reason.code());
    let rows = reasons.into_iter().map(|reason| {
        let it = Rejection::new(reason, "…");
        let (code, status) = (format!("`{}`", it.code()), format!("{:?}", it.kind()));
        [code, status, sentence(&it.fault()), sentence(it.remedy())]
    });
    page += "\n## Rejected commands\n\n\
        The cluster rejects a change, such as a registration, an enrolment or a suspension, with one of \
        these codes. In a real message, the offending value replaces `…`.\n";
    page += &markdown_table(["Code", "gRPC status", "Cause", "Remedy"], rows);
    assert_generated_section("docs/reference/reason-codes.md", &page);
}
