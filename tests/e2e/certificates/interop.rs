//! Certificates of agents, checked by third-party TLS libraries and linters.

use std::{fs, path::Path, process::Command};

use chancery_client::v1::subject::Subject;
use chancery_tests::{interop::tool, stop::suspend};

use super::{
    NAMES, agent, certify, certify_as, certifying_cluster, directory, lists, peers::PEERS,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn third_party_tls_peers_accept_an_agent_certificate_until_the_crl_lists_it() {
    let cluster = certifying_cluster().await;
    let (bad, good) = (agent(&cluster, "bad").await, agent(&cluster, "good").await);
    let bad_home = directory(&cluster, &certify(&cluster, &bad, 1).await).await;
    let good_home = directory(&cluster, &certify(&cluster, &good, 0).await).await;
    let address = cluster.nodes[0].address;
    for (name, connect) in PEERS {
        connect(bad_home.path(), address).unwrap_or_else(|why| panic!("{name}: {why}"));
    }

    suspend(&cluster.operator(), Subject::Agent(bad.id.clone())).await;
    let lists = lists(&cluster).await;
    for home in [&bad_home, &good_home] {
        fs::write(home.path().join("crl.pem"), &lists).unwrap();
    }
    for (name, connect) in PEERS {
        let refused = connect(bad_home.path(), address);
        assert!(refused.is_err(), "{name} accepts it: {refused:?}");
        connect(good_home.path(), address).unwrap_or_else(|why| panic!("{name}: {why}"));
    }
}

/// Expected lint findings: pkilint rejects URI schemes such as `spiffe`.
const EXPECTED_FINDINGS: [&str; 1] = ["pkix.invalid_uri_syntax"];

fn lint(command: &mut Command) -> Vec<String> {
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let findings = text.lines().filter(|line| {
        let is_finding = [
            "(ERROR)",
            "(FATAL)",
            "(WARNING)",
            r#""error""#,
            r#""fatal""#,
        ];
        is_finding.iter().any(|word| line.contains(word))
    });
    findings
        .filter(|line| !EXPECTED_FINDINGS.iter().any(|meant| line.contains(meant)))
        .map(str::to_owned)
        .collect()
}

fn lint_certificate(home: &Path, file: &str) {
    let file = home.join(file);
    let pkilint = tool("python/bin/lint_pkix_cert");
    let found = lint(
        Command::new(pkilint)
            .args(["lint", "-s", "WARNING"])
            .arg(&file),
    );
    assert_eq!(found, Vec::<String>::new(), "pkilint, {}", file.display());
    // The rules of RFCs; the others are for certificates that browsers trust.
    let sources = "RFC3279,RFC5280,RFC5480,RFC5891,RFC8813";
    let zlint = Command::new(tool("zlint"))
        .args(["-pretty", "-includeSources", sources])
        .arg(&file)
        .output()
        .unwrap();
    let found: serde_json::Value = serde_json::from_slice(&zlint.stdout).unwrap();
    let found = found.as_object().unwrap();
    assert!(found.len() > 50, "{} rules were checked", found.len());
    let is_bad = |result: &serde_json::Value| result == "error" || result == "fatal";
    let found: Vec<_> = found
        .iter()
        .filter(|(_, it)| is_bad(&it["result"]))
        .collect();
    assert!(found.is_empty(), "zlint, {}: {found:?}", file.display());
}

/// Writes each part of a PEM text to a file of its own.
fn split(home: &Path, text: &str, name: &str) -> Vec<String> {
    let parts = text.split_inclusive("-----BEGIN ").skip(1).enumerate();
    let write = |(number, part): (usize, &str)| {
        let file = format!("{name}-{number}.pem");
        let part = part.trim_end_matches("-----BEGIN ");
        fs::write(home.join(&file), format!("-----BEGIN {part}")).unwrap();
        file
    };
    parts.map(write).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn certificates_and_crls_pass_third_party_linters() {
    let cluster = certifying_cluster().await;
    let agent = agent(&cluster, "worker").await;
    let home = directory(&cluster, &certify_as(&cluster, &agent, 0, NAMES[1]).await).await;
    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    let read = |name: &str| fs::read_to_string(home.path().join(name)).unwrap();
    let certificates = [
        split(home.path(), &read("svid.pem"), "certificate"),
        split(home.path(), &read("workload-root.pem"), "root"),
    ];
    assert_eq!(certificates.concat().len(), 3);
    for file in certificates.concat() {
        lint_certificate(home.path(), &file);
    }
    let lists = split(home.path(), &lists(&cluster).await, "list");
    assert_eq!(lists.len(), 4, "its own and the root's, of two nodes");
    for file in lists {
        let pkilint = tool("python/bin/lint_crl");
        let found = lint(
            Command::new(pkilint)
                .args(["lint", "-t", "CRL", "-p", "PKIX", "-s", "WARNING"])
                .arg(home.path().join(&file)),
        );
        assert_eq!(found, Vec::<String>::new(), "{file}");
    }
}
