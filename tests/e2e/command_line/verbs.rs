//! The verbs that all resources share.

use chancery_tests::cluster::Cluster;
use serde_json::Value;

#[tokio::test]
async fn add_never_replaces_and_show_takes_a_name() {
    let cluster = Cluster::of(1).await;
    let run = |line: &str| {
        let line = format!("{line} --profile=profile --output=json");
        let output = cluster
            .build
            .run(&cluster.path(), &Vec::from_iter(line.split(' ')));
        let shown = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
        (output.status.code(), shown)
    };
    for (resource, options) in [
        ("audience", "--algorithm=ES256"),
        ("grant-set", "--grant=https://ledger.example\tread"),
        (
            "trust-domain",
            "--bundle-url=https://127.0.0.1:1/bundle.json",
        ),
        (
            "platform",
            "--issuer=https://127.0.0.1:1 --rule=ci\tproject_id=42",
        ),
    ] {
        for (verb, code) in [("update", 3), ("add", 0), ("add", 3), ("update", 0)] {
            let line = format!("{resource} {verb} first {options}");
            assert_eq!(run(&line).0, Some(code), "{line}");
        }
    }
    assert_eq!(run("grant-set update first").0, Some(2));
    for owner in ["alice", "bob"] {
        assert_eq!(run(&format!("owner add {owner}")).0, Some(0));
    }
    assert_eq!(run("owner show bob").1["name"], "bob");
    assert_eq!(run("owner show carol").0, Some(3));
    assert_eq!(run("owner show").1, run("owner list").1);
    assert_eq!(
        run("connection update absent --host=api.test --no-secret").0,
        Some(3)
    );
}
