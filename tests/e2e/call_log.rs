//! The call log lists every reported call once, shows losses as gaps, and does not disrupt minting.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

use chancery_client::{
    Client, Identity, meta,
    v1::{self, call_service_client::CallServiceClient},
};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    calls::{batch, entry, list, report},
    chancery::{binary, json, run, succeed},
    cluster::{Cluster, long_retries},
    network::Network,
    node::Node,
    service::Service,
    small_disk::SmallDisk,
    until::until,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const TOKEN: &str = "AAAAAQqgu5r4Cnnl3fdQsg";
const BILLING: &str = "spiffe://test.example/billing";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn calls(cluster: &Cluster, options: &str) -> Value {
    let line = format!("calls --profile profile {options}");
    json(&cluster.path(), &words(line.trim_end()))
}

async fn everything(client: &Client) -> v1::ListCallsResponse {
    let request = v1::ListCallsRequest {
        page_size: 2_000,
        ..v1::ListCallsRequest::default()
    };
    list(client, request).await
}

fn configure(node: &Node, text: &str) {
    let file = File::options().append(true).open(node.configuration());
    file.unwrap().write_all(text.as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_listed_once_after_retries_and_the_loss_of_a_node() {
    let mut cluster = Cluster::of(3).await;
    let service = Service::register(&cluster, "ledger").await;
    let at = |position| cluster.client(&[position], Some(service.identity()), long_retries());
    let nodes = [at(0), at(1), at(2)];
    let batches = Vec::from_iter(
        (1..=4).map(|sequence| batch(sequence, vec![entry(BILLING, TOKEN, "pay.send"); 250])),
    );
    let with_two_copies = async |node: usize, batch: &v1::ReportCallsRequest| {
        // A busy machine can make a peer miss its timeout. A retry elsewhere adds a copy.
        let copies = report(&nodes[node % 3], batch).await.unwrap().copies;
        assert!((1..=2).contains(&copies), "{copies}");
        if copies == 1 {
            report(&nodes[2], batch).await.unwrap();
        }
    };
    // The first batch reaches only the node that is lost. The second is retried everywhere.
    with_two_copies(1, &batches[0]).await;
    for node in [1, 1, 2, 0] {
        report(&nodes[node], &batches[1]).await.unwrap();
    }
    cluster.nodes[1].kill();
    // The first node would normally replicate its calls to the node that was killed.
    with_two_copies(0, &batches[2]).await;
    with_two_copies(0, &batches[3]).await;

    let pages_at = async |position, page_size| {
        let client = cluster.client(
            &[position],
            Some(cluster.operator_identity()),
            long_retries(),
        );
        let request = v1::ListCallsRequest {
            principal: BILLING.to_owned(),
            page_size,
            ..v1::ListCallsRequest::default()
        };
        until("both remaining nodes answered", async || {
            let found = list(&client, request.clone()).await;
            (found.unanswered_nodes == ["n2"]).then_some(found.records)
        })
        .await
    };
    let found = pages_at(0, 2_000).await;
    assert_eq!(found.len(), 1_000);
    assert_eq!(found[0].reporter, "service:ledger");
    assert!(found == pages_at(2, 77).await, "ids or order differ");
    // The lost node copied the first batch to one of the others. Which one depends on timing.
    let stored = ["n1", "n3"].map(|node| {
        let line = format!("records verify --calls {node}/calls");
        json(&cluster.path(), &words(&line))["records"].as_u64()
    });
    assert!(stored.iter().all(|it| *it >= Some(750)), "{stored:?}");
    assert!(stored.iter().any(|it| *it >= Some(1_000)), "{stored:?}");

    let output = run(&cluster.path(), &words("calls billing --profile profile"));
    let (table, notes) = (output.stdout, String::from_utf8(output.stderr).unwrap());
    assert!(
        table.ends_with(b"total calls: 1000\n") && notes.contains("n2"),
        "{notes}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reported_calls_are_validated_and_can_be_searched_tailed_and_archived() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let service = Service::register(&cluster, "ledger")
        .await
        .at(&cluster, &[0]);
    let (person, other) = ("spiffe://test.example/people/ann", "https://mail.example");
    let mut delegated = entry(person, "AAAAAQqgu5r4Cnnl3fdQsA", "pay.read");
    delegated.token.as_mut().unwrap().actors = vec![BILLING.to_owned()];
    delegated.calls[0].count = 5;
    delegated.calls[0].set_outcome(v1::CallOutcome::Throttled);
    let mut foreign = entry(BILLING, TOKEN, "mail.send");
    foreign.token.as_mut().unwrap().audience = other.to_owned();
    let own = entry(BILLING, TOKEN, "pay.send");
    let mut first = batch(1, vec![foreign.clone(), own, delegated]);
    first.dropped = 7;
    let answer = report(&service, &first).await.unwrap();
    assert_eq!(
        (answer.copies, answer.refused_audiences),
        (1, vec![other.to_owned()])
    );
    // This batch from another reporter reuses the service's process ID and sequence number.
    report(&cluster.operator(), &batch(1, vec![foreign]))
        .await
        .unwrap();

    let auditor = Identity::generate().unwrap();
    let request = v1::AddOperatorRequest {
        meta: meta("a test").unwrap(),
        name: "auditor".to_owned(),
        roles: vec![v1::Role::Auditor.into()],
        public_keys: vec![auditor.public_key().to_vec()],
        ..v1::AddOperatorRequest::default()
    };
    cluster.operator().add_operator(request).await.unwrap();
    let auditor = cluster.client(&[0], Some(auditor), long_retries());
    let answer = report(&auditor, &first).await.unwrap();
    assert_eq!((answer.copies, answer.refused_audiences.len()), (0, 2));
    let escape = batch(2, vec![entry(BILLING, TOKEN, "\u{1b}[2J")]);
    let refused = report(&service, &escape).await.unwrap_err();
    assert_eq!(refused.reason(), Some("INVALID_FIELD"));

    for (options, total) in [
        ("billing", 7),
        ("other", 0),
        (&format!("--person {person}"), 5),
        (&format!("--token {TOKEN}"), 2),
        (&format!("--audience {AUDIENCE}"), 6),
        ("--tool pay.send", 1),
        ("--outcome refused,throttled", 5),
        ("--since 2h --until 1h", 0),
    ] {
        assert_eq!(calls(&cluster, options)["total"], total, "{options}");
    }
    let cut = calls(&cluster, "--limit 2");
    assert_eq!(cut["truncated"], true);
    let gaps = cut["gaps"].as_array().unwrap().iter();
    let mut gaps = Vec::from_iter(gaps.map(|gap| gap["count"].as_u64().unwrap()));
    gaps.sort_unstable();
    assert_eq!(gaps, [1, 7], "the foreign call, and the dropped ones");
    let each = &calls(&cluster, "--each --tool pay.read")[0];
    assert_eq!(
        (&each["agent"], &each["on_behalf_of"]),
        (&json!(BILLING), &json!(person))
    );

    // The node stores the foreign call's gap on a timer. The next report must be the last frame.
    until("both gaps were stored", async || {
        let verified = json(&home, &words("records verify --calls --data-dir n1"));
        (verified["missing_calls"] == 8).then_some(())
    })
    .await;
    let follow = words("calls --follow --since 1h --output json --profile profile");
    let mut command = Command::new(binary());
    command
        .args(follow)
        .current_dir(&home)
        .stderr(Stdio::null());
    let mut following = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(following.stdout.take().unwrap()).lines();
    assert_eq!(lines.by_ref().take(3).count(), 3);
    let later = batch(3, vec![entry(BILLING, TOKEN, "pay.later")]);
    report(&service, &later).await.unwrap();
    let next = lines.next();
    following.kill().unwrap();
    following.wait().unwrap();
    assert!(next.unwrap().unwrap().contains("pay.later"));

    cluster.nodes[0].kill();
    let archived = json(
        &home,
        &words("records archive --calls --data-dir n1 --to archive"),
    );
    let verified = json(&home, &words("records verify --calls archive"));
    assert_eq!(
        (&verified["calls"], &verified["head"]),
        (&json!(8), &archived["head"])
    );
    assert!(
        !run(&home, &words("records verify --calls n1"))
            .status
            .success()
    );

    // The last frame is damaged. The node starts, and lists the rest.
    let segment = home.join("n1/calls/000000000001.calls");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.len() - 40;
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    for line in ["verify", "archive --to archive"] {
        let line = format!("records {line} --calls --data-dir n1");
        assert_eq!(run(&home, &words(&line)).status.code(), Some(1), "{line}");
    }
    cluster.start(0).await;
    let found = until("the log was loaded", async || {
        Some(everything(&auditor).await).filter(|found| found.records.len() == 3)
    });
    assert_eq!(found.await.unanswered_nodes, ["n1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_call_reports_is_recorded_as_gaps_and_fails_no_mint() {
    const CONFIGURATION: &str =
        "[calls]\nkeep_bytes = 1048576\nreporter_bytes_per_second = 262144\n";
    let mut disk = None;
    let cluster = Cluster::create_on(Network::loopback(), &[], |node| {
        configure(node, CONFIGURATION);
        fs::create_dir(node.directory().join("calls")).unwrap();
        disk = SmallDisk::under(&node.directory().join("calls"), 16);
    })
    .await;
    let agent = Agent::register(&cluster, "billing")
        .await
        .at(&cluster, &[0]);
    let service = Service::register(&cluster, "ledger")
        .await
        .at(&cluster, &[0]);
    let (mut minted, mut lost) = (0, 0);
    // The tools' names do not compress, so the quota's burst overflows the log.
    let tool = |seed: u64| {
        hex::encode(
            [seed, !seed]
                .map(|it| Sha256::digest(it.to_be_bytes()))
                .concat(),
        )
    };
    for sequence in 1.. {
        let mut calls = entry(BILLING, TOKEN, "");
        calls.calls = Vec::from_iter((0..350).map(|number| v1::CallCount {
            tool: tool(sequence * 1_000 + number),
            ..calls.calls[0].clone()
        }));
        let flood = batch(sequence, vec![calls]);
        let (answer, token) = tokio::join!(report(&service, &flood), mint(&agent));
        token.unwrap();
        minted += 1;
        if answer.unwrap().copies == 0 {
            lost += 350;
            report(&service, &flood).await.unwrap();
        }
        if lost > 1_000 && sequence > 60 {
            break;
        }
    }
    let operator = cluster.operator();
    let gaps = everything(&operator).await.gaps;
    let of_cause = |gaps: &[v1::CallGap], cause| {
        let gaps = gaps.iter().filter(|gap| gap.cause.contains(cause));
        gaps.map(|gap| gap.count).reduce(|sum, count| sum + count)
    };
    assert_eq!(of_cause(&gaps, "quota"), Some(lost));
    assert_eq!(of_cause(&gaps, "deleted"), Some(0));
    let other = batch(1, vec![entry(BILLING, TOKEN, "pay.send")]);
    assert_eq!(report(&operator, &other).await.unwrap().copies, 1);
    until("every mint and every gap was written", async || {
        let verify = |line| json(&cluster.path(), &words(line));
        let mints = verify("records verify --data-dir n1")["records"] == minted;
        let calls = verify("records verify --calls --data-dir n1");
        (mints && calls["missing_calls"] != 0).then_some(())
    })
    .await;

    let Some(disk) = disk else { return };
    disk.leave(5);
    let no_room = batch(2, other.tokens);
    assert_eq!(report(&operator, &no_room).await.unwrap().copies, 0);
    assert_eq!(of_cause(&everything(&operator).await.gaps, "disk"), Some(1));
    disk.free_space();
    let room = batch(3, no_room.tokens);
    assert_eq!(report(&operator, &room).await.unwrap().copies, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_call_policy_stream_sends_changes_has_its_own_quota_and_ends_at_shutdown() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let service = Service::register(&cluster, "ledger").await;
    // Open as many policy streams as a principal's quota for other streams allows.
    let mut streams = Vec::new();
    for _ in 0..8 {
        let mut client = CallServiceClient::new(service.at(&cluster, &[0]).channel().unwrap());
        for _ in 0..32 {
            let stream = client.watch_call_policy(v1::WatchCallPolicyRequest {});
            streams.push(stream.await.unwrap().into_inner());
        }
    }
    let channel = service.at(&cluster, &[0]).channel().unwrap();
    let begin = tokio_stream::once(v1::WatchRequest::default());
    let mut revocations = v1::revocation_service_client::RevocationServiceClient::new(channel);
    revocations.watch(begin).await.unwrap();

    let mut stream = streams.pop().unwrap();
    let mut next = async || stream.message().await.map(Option::unwrap);
    let first = next().await.unwrap();
    assert!(first.throttles.is_empty() && first.sensitive_audiences.is_empty());
    succeed(
        &cluster.path(),
        &words("slow billing --tokens 30 --profile profile"),
    );
    let throttle = next().await.unwrap().throttles.remove(0);
    assert_eq!((throttle.agent, throttle.calls), (agent.id, 30));
    let set = format!("settings set --sensitive {AUDIENCE} --profile profile");
    succeed(&cluster.path(), &words(&set));
    assert_eq!(next().await.unwrap().sensitive_audiences, [AUDIENCE]);

    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let ended = next().await.unwrap_err();
    assert_eq!(chancery_tests::method::reason(&ended), "DRAINING");
}
