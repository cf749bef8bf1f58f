//! `chancery export` writes every record once, or a gap.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Output,
};

use chancery_client::Client;
use chancery_tests::{
    agent::{Agent, mint},
    bucket::BucketServer,
    calls::{batch, entry, report},
    chancery::Build,
    cluster::{Cluster, long_retries},
    exporter::{Exporter, files},
    network::Network,
    node::Node,
    until::until,
};
use serde_json::Value;

const ONCE: &str = "export out --format jsonl --once --profile profile";

fn run(cluster: &Cluster, line: &str) -> Output {
    cluster
        .build
        .run(&cluster.path(), &Vec::from_iter(line.split(' ')))
}

fn succeed(cluster: &Cluster, line: &str) -> Output {
    cluster
        .build
        .succeed(&cluster.path(), &Vec::from_iter(line.split(' ')))
}

fn assert_fails(cluster: &Cluster, line: &str, expected: &str) {
    let output = run(cluster, line);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains(expected),
        "{line}: {said}"
    );
}

/// The sorted values of a column, in the JSON lines below `table`.
fn column(table: &Path, name: &str) -> Vec<String> {
    let mut values = Vec::new();
    for file in files(table) {
        for line in fs::read_to_string(file).unwrap().lines() {
            let value = serde_json::from_str::<Value>(line).unwrap()[name].clone();
            values.push(
                value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned),
            );
        }
    }
    values.sort();
    values
}

fn count_once(table: &Path, key: &str) -> usize {
    let keys = column(table, key);
    assert!(
        keys.is_sorted_by(|a, b| a < b),
        "{} has duplicates",
        table.display()
    );
    keys.len()
}

/// Reports the same 100 calls to each of these nodes.
async fn report_at(cluster: &Cluster, sequence: u64, positions: &[usize]) {
    let call = entry("spiffe://test.example/billing", "AAAA", "pay.send");
    let batch = batch(sequence, vec![call; 100]);
    for position in positions {
        let client = cluster.client(
            &[*position],
            Some(cluster.operator_identity()),
            long_retries(),
        );
        report(&client, &batch).await.unwrap();
    }
}

async fn mint_many(client: &Client, count: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(mint(client).await.unwrap().token_id);
    }
    ids
}

/// Exports until `out` has these mints. A node writes them shortly after it has responded.
async fn export_mints(cluster: &Cluster, ids: &[String]) {
    until("the mints were exported", || async {
        let output = run(cluster, ONCE);
        let is_done = output.status.success();
        if !is_done {
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
        }
        let exported = column(&cluster.path().join("out/mints"), "id");
        (is_done && ids.iter().all(|id| exported.binary_search(id).is_ok())).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_exported_once_across_crashes_retries_and_a_removal() {
    let mut cluster = Cluster::of(3).await;
    let out = cluster.path().join("out");
    let agent = Agent::register(&cluster, "billing").await;
    let mut ids = Vec::new();
    for position in 0..3 {
        let client = agent.at(&cluster, &[position]);
        ids.push(
            until("the node mints", || async { mint(&client).await.ok() })
                .await
                .token_id,
        );
    }
    report_at(&cluster, 1, &[0, 1]).await;
    export_mints(&cluster, &ids).await;

    // This exporter is killed with rows that it has not committed.
    let exporter = Exporter::start(&cluster, "out --format jsonl --interval 1h").await;
    report_at(&cluster, 2, &[1]).await;
    until("calls are in the spool", || async {
        let spool = files(&out.join("_state/export.spool"));
        spool
            .into_iter()
            .find(|it| it.to_string_lossy().contains("calls_"))
    })
    .await;
    assert_fails(&cluster, ONCE, "another exporter is using it");
    drop(exporter);

    cluster.nodes[1].kill();
    report_at(&cluster, 3, &[0, 2]).await;
    let exporter = Exporter::start(&cluster, "out --format jsonl --interval 1s").await;
    until(
        "calls are exported, and the node that is down lags",
        || async {
            let lag = |node: u8| {
                exporter.metric(&format!("lag_seconds{{log=\"mints\",node=\"{node}\"}}"))
            };
            (exporter.calls() >= 100 && lag(2)? > lag(1)? + 1.0).then_some(())
        },
    )
    .await;
    exporter.stop();
    assert_fails(&cluster, ONCE, "cannot read the");

    cluster.start(1).await;
    ids.extend(mint_many(&agent.at(&cluster, &[2]), 5).await);
    until("node 3 is removed", || async {
        run(&cluster, "node remove 3 --profile profile")
            .status
            .success()
            .then_some(())
    })
    .await;
    export_mints(&cluster, &ids).await;
    assert_eq!(count_once(&out.join("calls"), "id"), 300);
    assert!(count_once(&out.join("mints"), "id") >= ids.len());
    assert!(count_once(&out.join("audit"), "revision") > 0);
    assert!(column(&out.join("audit"), "command").contains(&"REMOVE_NODE".to_owned()));
    assert_eq!(column(&out.join("gaps"), "cause"), ["crash"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_continues_with_gaps_after_a_lost_node_and_a_recovery() {
    let mut cluster = Cluster::of(3).await;
    let out = cluster.path().join("out");
    let agent = Agent::register(&cluster, "billing").await;
    for position in 0..3 {
        let client = agent.at(&cluster, &[position]);
        until("the node mints", || async { mint(&client).await.ok() }).await;
    }
    let gaps_with = |name: &str, value: &str| {
        let values = column(&out.join("gaps"), name);
        values.iter().filter(|it| *it == value).count()
    };
    report_at(&cluster, 1, &[2, 0]).await;
    cluster.nodes[2].kill();
    until("the leader takes node 3 for lost", || async {
        let removal = run(&cluster, "node remove 3 --lost --profile profile");
        removal.status.success().then_some(())
    })
    .await;
    export_mints(&cluster, &[]).await;
    assert_eq!(gaps_with("origin", "node:3"), 1);

    cluster.nodes[1].kill();
    cluster.nodes[0].kill();
    succeed(&cluster, "recover --dir n1 --yes --profile profile");
    cluster.start(0).await;
    report_at(&cluster, 2, &[0]).await;
    for _ in 0..2 {
        export_mints(&cluster, &[]).await;
        assert_eq!(count_once(&out.join("calls"), "id"), 200);
        assert!(count_once(&out.join("audit"), "revision") > 0);
        assert_eq!(gaps_with("cause", "the cluster was restored"), 3);
        assert_eq!(
            ["node:2", "node:3"].map(|it| gaps_with("origin", it)),
            [1, 1]
        );
    }
}

/// Replaces the cluster with one that is restored from `backup`. Returns its node's position.
async fn restore(cluster: &mut Cluster, backup: &str) -> usize {
    cluster.nodes.iter_mut().for_each(Node::kill);
    let position = cluster.request();
    let node = &cluster.nodes[position];
    let (name, api, peer, san) = (&node.name, node.api(), node.peer(), node.address);
    let line = format!(
        "restore {backup} --key backup.key --ca ca --dir {name} --name {name} --san {san} \
         --api {api} --peer {peer} --profile profile"
    );
    succeed(cluster, &line);
    cluster.start(position).await;
    succeed(
        cluster,
        "resume everything --reason restored --profile profile",
    );
    position
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_the_export_reports_a_gap_for_lost_nodes_but_not_cleanly_removed_ones() {
    let mut cluster = Cluster::of(1).await;
    cluster.join().await;
    succeed(&cluster, "node remove 2 --profile profile");
    export_mints(&cluster, &[]).await;
    succeed(&cluster, "backup key");
    succeed(
        &cluster,
        "backup create last --for backup.pub --profile profile",
    );
    restore(&mut cluster, "last").await;
    let gaps = || column(&cluster.path().join("out/gaps"), "cause").join("\n");
    until("the loss of node 1 was exported", || async {
        export_mints(&cluster, &[]).await;
        gaps().contains("node 1 was removed").then_some(())
    })
    .await;
    assert!(!gaps().contains("node 2"), "{}", gaps());
    assert!(!column(&cluster.path().join("out/gaps"), "origin").contains(&"node:2".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_record_is_exported_once_although_restores_reuse_revisions_and_node_numbers() {
    let mut cluster = Cluster::of(1).await;
    let out = cluster.path().join("out");
    let agent = Agent::register(&cluster, "billing").await;
    let add_owner = |cluster: &Cluster, name: &str| {
        succeed(
            cluster,
            &format!("owner add {name} --reason {name} --profile profile"),
        );
    };
    let back_up = |cluster: &Cluster, name: &str| {
        succeed(
            cluster,
            &format!("backup create {name} --for backup.pub --profile profile"),
        );
    };
    succeed(&cluster, "backup key");
    back_up(&cluster, "older");
    export_mints(&cluster, &[]).await;
    // Only the last restore brings this change to the exporter.
    add_owner(&cluster, "change-0");
    back_up(&cluster, "newer");

    for (round, backup) in (1..).zip(["older", "older", "newer"]) {
        let first = restore(&mut cluster, backup).await;
        add_owner(&cluster, &format!("change-{round}"));
        report_at(&cluster, round, &[first]).await;
        let mut minters = vec![first];
        if round == 1 {
            // The next cluster has fewer revisions, and no node with this one's number.
            minters.push(cluster.join().await);
        }
        let mut ids = Vec::new();
        for position in minters {
            let client = agent.at(&cluster, &[position]);
            let minted = until("the node mints", || async { mint(&client).await.ok() });
            ids.push(minted.await.token_id);
        }
        export_mints(&cluster, &ids).await;
    }
    let mut reasons = column(&out.join("audit"), "reason");
    reasons.retain(|it| it.starts_with("change-"));
    assert_eq!(reasons, ["change-0", "change-1", "change-2", "change-3"]);
    let actors = column(&out.join("audit"), "actor");
    let beginnings = actors.iter().filter(|it| *it == "birth").count();
    assert_eq!(
        beginnings, 3,
        "the cluster's creation, and a restore of each backup"
    );
    assert_eq!(count_once(&out.join("calls"), "id"), 300);
    assert!(count_once(&out.join("mints"), "id") >= 4);
    assert!(column(&out.join("gaps"), "origin").contains(&"node:100003".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archives_have_the_same_records_and_show_missing_segments_as_gaps() {
    let mut cluster = Cluster::create_on(Network::loopback(), &["--jwks-max-age", "1s"], |node| {
        let mut file = File::options()
            .append(true)
            .open(node.configuration())
            .unwrap();
        file.write_all(b"[records]\nsegment_bytes = 65536\n")
            .unwrap();
    })
    .await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing")
        .await
        .at(&cluster, &[0]);
    report_at(&cluster, 1, &[0]).await;
    // Each export resumes within a segment, which may have been compressed since.
    let second = "00000000000000000002.seg.zst";
    while !home.join("n1/records").join(second).exists() {
        export_mints(&cluster, &mint_many(&agent, 400).await).await;
    }
    let mints = count_once(&home.join("out/mints"), "id");
    assert!(files(&home.join("out/gaps")).is_empty());
    cluster.nodes[0].stop();
    succeed(&cluster, "records archive --data-dir n1 --to mints");
    succeed(&cluster, "records archive --calls --data-dir n1 --to calls");

    succeed(
        &cluster,
        "export copy --format jsonl --archive mints calls n1",
    );
    for table in ["calls", "mints"] {
        let ids = |export: &str| column(&home.join(export).join(table), "id");
        assert_eq!(ids("copy"), ids("out"));
    }
    let printed = succeed(&cluster, "export - --archive calls").stdout;
    assert_eq!(String::from_utf8(printed).unwrap().lines().count(), 100);

    for file in files(&home.join("mints")) {
        if file.to_string_lossy().contains("02.seg") {
            fs::remove_file(file).unwrap();
        }
    }
    for _ in 0..2 {
        succeed(&cluster, "export partial --format jsonl --archive mints");
        assert!(count_once(&home.join("partial/mints"), "id") < mints);
        assert_eq!(
            column(&home.join("partial/gaps"), "cause"),
            ["records before segment 3 were deleted or lost"]
        );
    }

    // A node that has lost its files numbers its segments from 1 again.
    fs::remove_dir_all(home.join("n1/records")).unwrap();
    cluster.start(0).await;
    export_mints(&cluster, &mint_many(&agent, 1).await).await;
    assert!(count_once(&home.join("out/mints"), "id") > mints);
    let causes = column(&home.join("out/gaps"), "cause");
    assert!(
        causes.contains(&"the node's log was replaced".to_owned()),
        "{causes:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_a_bucket_refused_are_published_by_the_next_run() {
    let server = BucketServer::start("audit").await;
    let mut cluster = Cluster::of(1).await;
    report_at(&cluster, 1, &[0]).await;
    let environment = server
        .environment()
        .map(|(name, it)| (name, OsString::from(it)));
    let endpoint = format!("http://{}", server.address());
    let allowed = Build::this()
        .with_all(environment)
        .with("AWS_ENDPOINT_URL_S3", endpoint);
    cluster.build = allowed.clone().with("AWS_SECRET_ACCESS_KEY", "wrong");
    let line = "export s3://audit/history --format jsonl --once --profile profile";
    assert_fails(&cluster, line, "--state");
    let line = format!("{line} --state state");
    assert_fails(&cluster, &line, "s3://audit/history/");
    cluster.build = allowed;
    for _ in 0..2 {
        succeed(&cluster, &line);
        assert_eq!(
            count_once(&server.file("audit", "history/calls"), "id"),
            100
        );
    }
    assert!(files(&cluster.path().join("state/export.spool")).is_empty());

    let saved = "an export of jsonl to s3://audit/history";
    assert_fails(&cluster, &line.replace("jsonl", "parquet"), saved);
    assert_fails(&cluster, &format!("{ONCE} --state state"), saved);
    report_at(&cluster, 2, &[0]).await;
    succeed(&cluster, &format!("{ONCE} --state state --migrate"));
    assert_eq!(count_once(&cluster.path().join("out/calls"), "id"), 100);

    let other = Cluster::of(1).await;
    fs::rename(cluster.path().join("state"), other.path().join("state")).unwrap();
    assert_fails(
        &other,
        &format!("{ONCE} --state state --migrate"),
        "another cluster",
    );
    assert_fails(&other, "export calls.jsonl", "expected a directory");
    assert_fails(&other, "export - --format parquet", "standard output");
    assert_fails(&other, "export - --archive profile", "has no call log");
    assert_fails(&other, "export - --archive n1 --only audit", "audit log");
}
