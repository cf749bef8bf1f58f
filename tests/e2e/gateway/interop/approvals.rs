//! boto3 and both MCP SDKs finish a call that is approved while it is held, and succeed on a retry after a
//! later approval.

use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
};

use chancery_testing::{free_port, skip};
use chancery_tests::{
    cluster::Cluster,
    gateway::{Approver, Deployment, Program, Upstream},
    interop::tool,
    until::until,
};

use super::{
    aws::{Moto, deploy, publish},
    clients::{MCP_KEY, start_mcp_server},
    runner::{is_isolated, program, text},
};

/// `client` makes a call for the number in its last argument. `summary` is that of its first call.
async fn approve_both_ways(
    d: &mut Deployment,
    approver: &Approver,
    agent: &str,
    client: &[&str],
    summary: &str,
) {
    let run = Program::of_agent(d, agent);
    let call = |number: &str| {
        let mut command = run.command(&[client, &[number]].concat());
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let running = tokio::task::spawn_blocking(move || command.output().unwrap());
        async {
            let output = running.await.unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.success(), "{printed}");
            printed
        }
    };
    let mut restart = async |wait: &str| {
        let flags = [d.flags(), vec![format!("--approval-wait={wait}")]].concat();
        d.gateways[0].stop().await;
        d.gateways[0].start(&flags).await;
    };

    restart("25s").await;
    let approving = async {
        let held = approver.next().await;
        assert_eq!(held.summary, summary);
        approver.approve(held.number).await;
    };
    let finishing = async { assert_eq!(call("1").await, "done\n") };
    tokio::join!(finishing, approving);

    restart("1s").await;
    let refusal = call("2").await;
    let number = approver.next().await.number;
    assert!(
        refusal.contains(&format!("`chancery held show {number}`")),
        "{refusal}"
    );
    approver.approve(number).await;
    assert_eq!(call("2").await, "done\n");
    assert!(call("2").await.contains("has used that approval"));
}

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn boto3_uploads_only_after_approval() {
    if !is_isolated() {
        return;
    }
    let upstream = Upstream::start();
    let moto = Moto::start(&upstream);
    let mut d = deploy(upstream, moto.port).await;
    let grants = [
        "connection:aws tool=s3.write(bucket=reports) approval=required",
        "connection:aws tool=s3.read(bucket=reports) tool=admin.s3.buckets(bucket=reports)",
    ];
    d.agent("triage", &grants).await;
    let approver = Approver::of(&d);
    let _publisher = publish(&d, &moto).await;
    let (python, file) = (
        tool("gateway/python/bin/python"),
        program("approval_client.py"),
    );
    let create = "import boto3; boto3.client('s3').create_bucket(Bucket='reports', \
                  CreateBucketConfiguration={'LocationConstraint': 'eu-west-1'})";
    let mut create = d.agent_run("triage", &[text(&python), "-c", create]);
    assert!(
        create
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .status()
            .unwrap()
            .success()
    );
    let client = [text(&python), text(&file), "s3"];
    approve_both_ways(
        &mut d,
        &approver,
        "triage",
        &client,
        "s3.write(bucket=reports, key=1.csv)",
    )
    .await;
}

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn both_mcp_sdks_call_a_tool_only_after_approval() {
    if !is_isolated() {
        return;
    }
    let (outside, upstream, port) = (tempfile::tempdir().unwrap(), Upstream::start(), free_port());
    let _server = start_mcp_server(outside.path(), &upstream, port);
    let mapping = format!("--connect-to=mcp.test:443=127.0.0.1:{port}");
    let mut d = Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &[&mapping]).await;
    d.add_connection(
        "docs",
        MCP_KEY,
        &["--preset=mcp", "--url=https://mcp.test/mcp"],
    )
    .await;
    let approver = Approver::of(&d);
    for agent in ["python", "node"] {
        d.agent(agent, &["connection:docs tool=search approval=required"])
            .await;
    }
    until("the MCP server listened", || async {
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()
    })
    .await;

    let (python, file) = (
        tool("gateway/python/bin/python"),
        program("approval_client.py"),
    );
    approve_both_ways(
        &mut d,
        &approver,
        "python",
        &[text(&python), text(&file), "mcp"],
        "search",
    )
    .await;

    let (node, home) = (tool("gateway").join("conda/bin/node"), d.cluster.path());
    if !node.exists() {
        return skip("Node.js 24 is not installed: it needs micromamba");
    }
    std::os::unix::fs::symlink(
        tool("gateway/javascript/node_modules"),
        home.join("node_modules"),
    )
    .unwrap();
    fs::copy(program("approval.mjs"), home.join("approval.mjs")).unwrap();
    approve_both_ways(
        &mut d,
        &approver,
        "node",
        &[text(&node), "approval.mjs"],
        "search",
    )
    .await;
}
