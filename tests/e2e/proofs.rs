//! Inclusion proofs for mints, which need no trust in a single node, and detection of a rewritten
//! log.

use std::{fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run},
    cluster::Cluster,
    directory::copy,
};
use serde_json::Value;
use signed_note::{Note, StandardVerifier, Verifier, VerifierList};
use tlog_tiles::{Checkpoint, Hash, check_record, record_hash};

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// Writes the inclusion proof of a token's mint to `file`.
fn prove(home: &Path, token: &str, file: &str) -> Value {
    json(
        home,
        &[&["prove", token, "--out", file], &PROFILE[..]].concat(),
    )
}

/// Verifies an inclusion proof with third-party libraries, and returns the issuance record.
fn validate(proof: &str, keys: &str) -> Result<Value, String> {
    let error = |error: &dyn std::fmt::Debug| format!("{error:?}");
    let (lines, note) = proof.split_once("\n\n").ok_or("no checkpoint")?;
    let lines: Vec<&str> = lines.lines().collect();
    let [first, extra, index, path @ ..] = &lines[..] else {
        return Err("too short".to_owned());
    };
    if *first != "c2sp.org/tlog-proof@v1" {
        return Err("another format".to_owned());
    }
    let hashes = |texts: &[&str]| -> Result<Vec<Hash>, String> {
        (texts.iter().map(|text| Hash::parse_hash(text)))
            .collect::<Result<_, _>>()
            .map_err(|cause| error(&cause))
    };

    let keys = keys.lines().filter_map(|line| line.strip_prefix("log "));
    let verifiers =
        keys.map(|key| Box::new(StandardVerifier::new(key).unwrap()) as Box<dyn Verifier>);
    let note = Note::from_bytes(note.as_bytes()).map_err(|cause| error(&cause))?;
    let (signed, _) = note
        .verify(&VerifierList::new(verifiers.collect()))
        .map_err(|cause| error(&cause))?;
    assert_eq!(signed.len(), 3, "each node signs");
    let log = Checkpoint::from_bytes(note.text()).map_err(|cause| error(&cause))?;

    let extra = extra.strip_prefix("extra ").ok_or("no extra data")?;
    let extra = STANDARD.decode(extra).map_err(|cause| error(&cause))?;
    let extra: Value = serde_json::from_slice(&extra).map_err(|cause| error(&cause))?;
    let index = index.strip_prefix("index ").and_then(|it| it.parse().ok());
    let text = |name: &str| extra[name].as_str().unwrap_or_default();
    check_record(
        &hashes(path)?,
        log.size(),
        *log.hash(),
        index.ok_or("no index")?,
        record_hash(text("head").as_bytes()),
    )
    .map_err(|cause| error(&cause))?;

    let head: Value = serde_json::from_str(text("head")).map_err(|cause| error(&cause))?;
    let (tree, records) = (&head["tree"], head["records"].as_u64());
    let path: Vec<&str> = (extra["path"].as_array().into_iter().flatten())
        .filter_map(Value::as_str)
        .collect();
    let root = tree["root"].as_str().unwrap_or_default();
    check_record(
        &hashes(&path)?,
        records
            .zip(tree["first"].as_u64())
            .map_or(0, |(all, first)| all - first),
        Hash::parse_hash(root).map_err(|cause| error(&cause))?,
        extra["index"].as_u64().ok_or("no index")?,
        record_hash(text("mint").as_bytes()),
    )
    .map_err(|cause| error(&cause))?;
    serde_json::from_str(text("mint")).map_err(|cause| error(&cause))
}

/// Three nodes mint. A proof is made while they run, and checked when they are gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mint_proof_verifies_offline_with_only_the_log_keys() {
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    let (billing, other) = (
        Agent::register(&cluster, "billing").await,
        Agent::register(&cluster, "other").await,
    );
    let mut token = String::new();
    for node in 0..3 {
        for _ in 0..5 {
            mint(&other.at(&cluster, &[node])).await.unwrap();
        }
        token = mint(&billing.at(&cluster, &[node])).await.unwrap().token_id;
        mint(&other.at(&cluster, &[node])).await.unwrap();
    }
    let shown = prove(&home, &token, "mint.tlog-proof");
    assert_eq!(
        (&shown["subject"], &shown["node"], &shown["signed_by"]),
        (&billing.id.clone().into(), &3.into(), &3.into()),
        "{shown}"
    );
    let keys = run(&home, &[&["checkpoint", "keys"], &PROFILE[..]].concat());
    fs::write(home.join("keys"), &keys.stdout).unwrap();
    let unknown = ["prove", "AAAAAQAAAAAAAAAAAAAAAA", "--out", "none"];
    let refused = run(&home, &[&unknown, &PROFILE[..]].concat());
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("MINT_UNKNOWN"), "{said}");
    for node in &mut cluster.nodes {
        node.kill();
    }

    let check = |file: &str| run(&home, &["prove", "check", file, "--keys", "keys"]);
    let checked = json(
        &home,
        &["prove", "check", "mint.tlog-proof", "--keys", "keys"],
    );
    assert_eq!(checked, shown);
    let proof = fs::read_to_string(home.join("mint.tlog-proof")).unwrap();
    let keys = String::from_utf8(keys.stdout).unwrap();
    let validated = validate(&proof, &keys).unwrap();
    assert_eq!(validated["token_id"], *token);
    assert_eq!(validated["subject"], *billing.id);
    let extra = proof.lines().find_map(|line| line.strip_prefix("extra "));
    let extra = String::from_utf8(STANDARD.decode(extra.unwrap()).unwrap()).unwrap();
    assert!(extra.contains(&billing.id) && !extra.contains(&other.id));

    for (number, line) in proof.lines().enumerate() {
        // Alter one alphanumeric character near the middle of the line.
        let middle = line.len() / 2;
        let Some(at) = (middle..line.len()).find(|at| line.as_bytes()[*at].is_ascii_alphanumeric())
        else {
            continue;
        };
        let other = if line.as_bytes()[at] == b'1' {
            "2"
        } else {
            "1"
        };
        let mut lines: Vec<String> = proof.lines().map(str::to_owned).collect();
        lines[number].replace_range(at..=at, other);
        let changed = lines.join("\n") + "\n";
        fs::write(home.join("changed"), &changed).unwrap();
        assert_eq!(check("changed").status.code(), Some(3), "{changed}");
        assert!(validate(&changed, &keys).is_err(), "{changed}");
    }
}

/// An attacker rolls the whole cluster back to an older copy to hide mints.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_auditor_detects_a_rewritten_issuance_log() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    let follow = |dir: &str| {
        let follow = ["checkpoint", "follow", "--once", "--dir", dir];
        run(
            &home,
            &[&follow, &PROFILE[..], &["--output", "json"]].concat(),
        )
    };
    let mint_and_note = async |cluster: &Cluster, file: &str| {
        let token = mint(&agent.at(cluster, &[0])).await.unwrap().token_id;
        prove(&home, &token, file);
    };

    mint_and_note(&cluster, "first").await;
    assert_eq!(follow("seen").status.code(), Some(0));
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let directory = cluster.nodes[0].directory();
    copy(&directory, &home.join("former"));

    cluster.start(0).await;
    mint_and_note(&cluster, "second").await;
    let extended = follow("seen");
    let seen: Value = serde_json::from_slice(&extended.stdout).unwrap();
    assert!(
        seen["heads"].as_u64() > seen["former_heads"].as_u64(),
        "{seen}"
    );
    let kept = fs::read(home.join("seen/checkpoint")).unwrap();

    cluster.nodes[0].kill();
    fs::remove_dir_all(&directory).unwrap();
    copy(&home.join("former"), &directory);
    cluster.start(0).await;
    let shorter = String::from_utf8(follow("seen").stderr).unwrap();
    assert!(shorter.contains("LOG_SHORTENED"), "{shorter}");
    for file in ["third", "fourth"] {
        mint_and_note(&cluster, file).await;
    }
    let refused = follow("seen");
    let said = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(6), "{said}");
    assert!(said.contains("LOG_REWRITTEN"), "{said}");
    assert_eq!(fs::read(home.join("seen/checkpoint")).unwrap(), kept);
    // The auditor keeps reporting the conflict. A new auditor has no earlier checkpoint and cannot
    // detect it.
    assert_eq!(follow("seen").status.code(), Some(6));
    assert!(home.join("seen/contradiction").exists());
    assert_eq!(follow("new").status.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prove_reports_a_damaged_issuance_log_segment_and_does_not_retry() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap().token_id;
    prove(&home, &token, "whole");
    for file in fs::read_dir(home.join("n1/records")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|it| it == "seg") {
            let file = fs::File::options().write(true).open(path).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, b"damaged", 20).unwrap();
        }
    }
    let refused = run(
        &home,
        &[&["prove", &token, "--out", "none"], &PROFILE[..]].concat(),
    );
    let said = String::from_utf8(refused.stderr).unwrap();
    // Expect exit code 3 (refused). Code 4 would mean that the error was retried and reported as an
    // outage.
    assert_eq!(refused.status.code(), Some(3), "{said}");
    assert!(
        said.contains("PROOF_UNREADABLE") && said.contains("has changed"),
        "{said}"
    );
}
