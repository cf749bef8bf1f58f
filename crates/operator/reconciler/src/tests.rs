use std::fs;

use chancery_admin::budget::syntax::Measure;
use chancery_client::v1::{self, subject::Subject};

use crate::{
    budgets,
    files::read,
    plan::{Planned, plan},
    registered::Registered,
    siblings::Siblings,
};

const FILE: &str = r#"
[owner.payments]
description = "the payments team"
[grant-set.payments-reader]
grants = ["https://ledger.example/* ledger:read"]
[service.ledger]
audiences = ["https://ledger.example/v1"]
[agent."spiffe://example.org/billing"]
owners = ["payments"]
grants = ["https://ledger.example/v1 ledger:write ttl=2m"]
grant-sets = ["payments-reader"]
[complete]
agents-of = ["payments"]
grant-sets = ["payments-*"]
"#;

fn changes(text: &str, found: &Registered) -> Vec<String> {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("all.toml"), text).unwrap();
    let desired = read(home.path()).unwrap();
    let shown = |planned: Planned| {
        let view = planned.view;
        format!("{} {} {}", view.action, view.kind, view.name)
    };
    plan(&desired, found).into_iter().map(shown).collect()
}

fn agent(id: &str, owners: &[&str]) -> v1::Agent {
    v1::Agent {
        spec: Some(v1::AgentSpec {
            id: id.to_owned(),
            owners: owners.iter().map(|&owner| owner.to_owned()).collect(),
            ..v1::AgentSpec::default()
        }),
        ..v1::Agent::default()
    }
}

#[test]
fn the_plan_flags_an_update_that_would_lift_an_agents_suspension() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("all.toml"), FILE).unwrap();
    let desired = read(home.path()).unwrap();
    let id = "spiffe://example.org/billing";
    let left = |owners: &[&str], suspensions: &[Subject]| {
        let suspensions = suspensions.iter().cloned().map(|subject| v1::Subject {
            subject: Some(subject),
        });
        let mut known = agent(id, owners);
        known.suspensions = suspensions.collect();
        let mut found = Registered::default();
        found.agents.insert(id.to_owned(), known);
        let planned = plan(&desired, &found);
        let left = planned.iter().find_map(Planned::leaves_suspension);
        left.map(|(id, subject)| format!("{id}: {subject}"))
    };
    let (travel, payments) = (
        Subject::Owner("travel".to_owned()),
        Subject::Owner("payments".to_owned()),
    );
    assert_eq!(
        left(&["travel"], std::slice::from_ref(&travel)).unwrap(),
        format!("{id}: owner travel")
    );
    // The agent stays suspended, through the owner `payments` or through its own suspension.
    assert_eq!(left(&["payments"], &[payments]), None);
    assert_eq!(
        left(&["travel"], &[travel, Subject::Agent(id.to_owned())]),
        None
    );
}

#[test]
fn the_plan_adds_missing_objects_and_removes_only_those_that_the_files_manage() {
    let mut found = Registered::default();
    assert_eq!(
        changes(FILE, &found),
        [
            "add owner payments",
            "add grant set payments-reader",
            "add service ledger",
            "add agent spiffe://example.org/billing",
        ]
    );
    for (id, owners) in [
        ("spiffe://example.org/former", &["payments"][..]),
        ("spiffe://example.org/shared", &["payments", "research"]),
        ("spiffe://example.org/other", &["research"]),
    ] {
        found.agents.insert(id.to_owned(), agent(id, owners));
    }
    for set in ["payments-writer", "research-reader"] {
        found.grant_sets.insert(set.to_owned(), Vec::new());
    }
    let removed: Vec<_> = (changes(FILE, &found).into_iter())
        .filter(|change| change.starts_with("remove"))
        .collect();
    assert_eq!(
        removed,
        [
            "remove agent spiffe://example.org/former",
            "remove grant set payments-writer",
        ]
    );
}

#[test]
fn errors_name_the_invalid_file_and_the_problem() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("team.toml");
    for (text, reported) in [
        ("[agent.a]\nowner = 'x'\n", "unknown field `owner`"),
        (
            "[agent.a]\nowners = ['x']\ngrants = ['https://a.example']\n",
            "agent a",
        ),
        (
            "[agent.a]\nowners = ['x']\npublic-keys = ['none.pub']\n",
            "none.pub",
        ),
        ("[owner.a\n", "team.toml"),
    ] {
        fs::write(&file, text).unwrap();
        let failure = read(&file).unwrap_err();
        assert!(failure.message.contains(reported), "{}", failure.message);
        assert!(failure.message.contains("team.toml"), "{}", failure.message);
    }
    fs::remove_file(&file).unwrap();
    assert!(read(home.path()).unwrap_err().message.contains("no .toml"));
}

#[test]
fn sibling_files_are_indexed_unless_they_redefine_an_applied_object() {
    let home = tempfile::tempdir().unwrap();
    let file = |name: &str| home.path().join(name);
    fs::create_dir(file("team")).unwrap();
    fs::write(file("all.toml"), FILE).unwrap();
    fs::write(file("team/b.toml"), "[agent.two]\n[grant-set.writer]\n").unwrap();
    fs::write(file("staging.toml"), "[agent.billing]\n[agent.trial]\n").unwrap();
    fs::write(file("other.toml"), "no TOML").unwrap();
    let siblings = Siblings::of(&file("all.toml"), &read(&file("all.toml")).unwrap());
    let agent = |path| siblings.defining("agent", &format!("spiffe://example.org/{path}"));
    assert_eq!(agent("two"), Some(file("team/b.toml").as_path()));
    assert!(siblings.defining("grant set", "writer").is_some());
    assert_eq!((agent("trial"), agent("writer")), (None, None));
}

#[test]
fn budgets_tighten_before_agent_changes_and_are_removed_only_for_listed_subjects() {
    let home = tempfile::tempdir().unwrap();
    let text = "[owner.a]\nbudgets = ['ai 5 calls/day', 'ai 2k tokens/day', 'ai 1k calls/month']\n\
                [owner.b]\n[agent.x]\nowners = ['a']\nbudgets = ['ai 1 calls/hour']\n";
    fs::write(home.path().join("all.toml"), text).unwrap();
    let desired = read(home.path()).unwrap();
    let budget = |(owner, measure): (&str, &str)| {
        let owner = v1::budget_key::Subject::Owner(owner.to_owned());
        v1::Budget {
            key: Some(measure.parse::<Measure>().unwrap().key(owner, "ai")),
            limit: 1_000,
            ..v1::Budget::default()
        }
    };
    let found = [
        ("a", "calls/hour"),
        ("a", "calls/day"),
        ("a", "calls/month"),
        ("a", "tokens/day"),
        ("b", "calls/day"),
    ];
    let mut planned = plan(&desired, &Registered::default());
    budgets::insert(&desired, &found.map(budget), &mut planned);
    let shown = |it: &Planned| format!("{} {}", it.view.action, it.view.name);
    assert_eq!(
        planned.iter().map(shown).collect::<Vec<_>>(),
        [
            "add a",
            "add b",
            "change owner:a ai calls/day",
            "add agent:x ai calls/hour",
            "add x",
            "change owner:a ai tokens/day",
            "remove owner:a ai calls/hour",
        ]
    );
}
