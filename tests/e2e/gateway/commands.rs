//! The `gateway` and `connection` commands, and connections in `allow`, `apply`, `doctor`, approvals
//! and backups.

mod apply;
mod budgets;
mod kinds;
mod prices;
mod providers;
mod rules;
mod safeguards;

use std::{
    fs,
    io::Write,
    os::unix::fs::{PermissionsExt, symlink},
    process::{Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use chancery_tests::{
    agent::Agent,
    chancery::write_secret,
    cluster::Cluster,
    gateway::{CONNECTION, Caller, Deployment, SECRET},
    until::until,
};
use serde_json::{Value, json};

const USAGE: i32 = 2;
const REFUSED: i32 = 3;
const UNWELL: i32 = 6;
const NEW_SECRET: &str = "rotated-secret-91b7c3e5d2a84f60";

/// The words of a command line, in which single quotes group words.
fn words(line: &str) -> Vec<&str> {
    let parts = line.split('\'').enumerate();
    let words = parts.flat_map(|(position, part)| match position % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    words.collect()
}

fn text(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap()
}

/// Runs a command, checks its exit code and that it says `expected` but no secret, and returns all
/// of its output.
#[track_caller]
fn expect(deployment: &Deployment, line: &str, code: i32, expected: &str) -> String {
    let output = deployment.run(&words(line));
    let text = text(&output);
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    assert!(text.contains(expected), "{line}: {text}");
    assert!(
        !text.contains(SECRET) && !text.contains(NEW_SECRET),
        "{line}: {text}"
    );
    text
}

#[track_caller]
fn json(deployment: &Deployment, line: &str) -> Value {
    deployment.json(&words(line))
}

/// A deployment with `NEW_SECRET` in the file `new.secret`, and an agent that may call `api`.
async fn deploy(gateways: usize) -> (Deployment, Agent) {
    let deployment = Deployment::on(Cluster::of(1).await, gateways, &[]).await;
    write_secret(&deployment.cluster.path().join("new.secret"), NEW_SECRET);
    let agent = deployment.agent("a", &["connection:api ANY /"]).await;
    (deployment, agent)
}

/// The secret that the upstream server receives for a request.
async fn secret_sent(deployment: &Deployment, caller: &Caller) -> String {
    caller.get("/probe").await.assert_ok();
    let requests = deployment.upstream.requests();
    let probe = requests.iter().rfind(|it| it.target == "/probe").unwrap();
    let header = probe.headers["authorization"].to_str().unwrap();
    header.trim_start_matches("Bearer ").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_gateway_and_connection_commands_are_explained_and_change_nothing() {
    let (d, _) = deploy(1).await;
    let home = d.cluster.path();
    write_secret(&home.join("two.secret"), &format!("{NEW_SECRET}\nmore"));
    expect(&d, "gateway init stranger", 0, "chancery-sealing-key-1-");
    let mcp =
        "connection add docs --preset mcp --url https://other.test/mcp --secret-file new.secret";
    expect(&d, mcp, 0, "'connection:docs tool=NAME'");
    let before = (json(&d, "connection list"), json(&d, "show a"));

    let rotate = "connection rotate api --secret-file";
    let private = fs::read_dir(home.join("g1/sealing-keys")).unwrap().next();
    let private = fs::read_to_string(private.unwrap().unwrap().path()).unwrap();
    let pasted = format!("{rotate} new.secret --sealing-key {private}");
    assert!(!expect(&d, &pasted, USAGE, "public sealing key").contains(private.trim()));
    for (line, code, expected) in [
        (&*format!("{rotate} two.secret"), USAGE, "several lines"),
        (&format!("{rotate} -"), USAGE, "is empty"),
        (
            &format!("{rotate} {NEW_SECRET}"),
            1,
            "not the secret itself",
        ),
        (
            &format!("{rotate} new.secret --sealing-key stranger/sealing-key.pub"),
            REFUSED,
            "does not have sealing key",
        ),
        (
            "connection rotate none --secret-file new.secret",
            REFUSED,
            "no connection `none`",
        ),
        (
            "connection add api --host api.test --query key",
            REFUSED,
            "--replace",
        ),
        (
            "connection add Api --host api.test --query key",
            USAGE,
            "lower-case",
        ),
        (
            "connection add b --host api.test --query k --key-variable PATH --secret-file new.secret",
            REFUSED,
            "CONNECTION_INVALID",
        ),
        ("gateway init g1", 1, "will not be overwritten"),
        ("gateway run nowhere", USAGE, "nowhere"),
        (
            "gateway run g1 --listen 127.0.0.1:0 --max-connections 0",
            USAGE,
            "between 1 and",
        ),
        (
            "gateway run g1 --connect-to api.test",
            USAGE,
            "HOST:PORT=IP:PORT",
        ),
        (
            "gateway reseal g1 --to stranger/sealing-key.pub",
            REFUSED,
            "does not have sealing key",
        ),
        (
            "gateway reseal stranger --to g1/sealing-key.pub",
            REFUSED,
            "registered gateway",
        ),
        ("allow a 'connection:api read'", USAGE, "at least one rule"),
        ("allow a 'connection:api get /'", USAGE, "upper case"),
        (
            "allow a 'connection:api GET https://other.test/'",
            USAGE,
            "does not reach",
        ),
        (
            "agent update a --grant 'connection:api tool=search'",
            USAGE,
            "no operation",
        ),
        (
            "grant-set put s --grant 'connection:docs POST /mcp'",
            USAGE,
            "is an MCP server",
        ),
    ] {
        expect(&d, line, code, expected);
    }
    assert_eq!((json(&d, "connection list"), json(&d, "show a")), before);
    let remembered = fs::read(home.join("profile/sealing-key.pub")).unwrap();
    assert_eq!(
        remembered,
        fs::read(home.join("g1/sealing-key.pub")).unwrap()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_are_granted_shown_tested_and_minted_in_one_syntax() {
    let (d, _) = deploy(1).await;
    let agent = d.agent("b", &[]).await;
    let allow = "allow b 'connection:later GET,POST /repos/acme/ DELETE /one'";
    expect(&d, allow, 0, "there is no connection `later`");
    let grant = &json(&d, "show b")["grants"][0];
    assert_eq!(
        grant["rules"],
        json!(["GET,POST /repos/acme/", "DELETE /one"])
    );
    assert_eq!(grant["bearer"], false);

    // UTF-16LE with a byte order mark and CRLF, as in a file saved by Windows PowerShell.
    let add = "connection add later --preset github --host api.test --output json";
    let mut add = d.command(&words(add));
    let mut add = add
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let saved = format!("\u{feff}{NEW_SECRET}\r\n");
    let saved: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    add.stdin.take().unwrap().write_all(&saved).unwrap();
    let added: Value = serde_json::from_slice(&add.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(added["granted_to"], json!([format!("agent:{}", agent.id)]));
    assert_eq!(added["gateways"][0]["state"], "ready");

    expect(
        &d,
        "agent can b connection:later GET /repos/acme/app",
        0,
        "yes",
    );
    expect(
        &d,
        "agent can b connection:later PUT /repos/acme/app",
        REFUSED,
        "no",
    );
    let mint =
        "token mint --profile agents/b --audience connection:later --rule 'GET /repos/acme/app'";
    let token = d.succeed(&words(mint));
    let caller = d.caller(0, &agent, "later").await.with_token(token.trim());
    caller.get("/repos/acme/app").await.assert_ok();
    let received = d.upstream.requests().pop().unwrap();
    assert_eq!(
        received.headers["authorization"],
        format!("Bearer {NEW_SECRET}")
    );
    let other = caller.get("/repos/acme/other").await;
    other.assert_refused(403, "CALL_NOT_GRANTED");

    expect(
        &d,
        "connection remove later --reason retired",
        0,
        "at all gateways",
    );
    assert!(!caller.get("/repos/acme/app").await.status.is_success());
    let again = "connection add later --preset github --host api.test --secret-file new.secret";
    expect(&d, again, REFUSED, "CONNECTION_REMOVED");
    expect(
        &d,
        "history --about connection:later",
        0,
        "REMOVE_CONNECTION",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_while_the_secret_and_the_sealing_key_are_rotated() {
    let (mut d, agent) = deploy(2).await;
    let home = d.cluster.path();
    let (done, mut load) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for gateway in 0..2 {
        let (caller, done) = (d.caller(gateway, &agent, CONNECTION).await, done.clone());
        let answered = Arc::new(AtomicUsize::new(0));
        let count = answered.clone();
        let task = tokio::spawn(async move {
            while !done.load(Ordering::Acquire) {
                caller.get("/load").await.assert_ok();
                count.fetch_add(1, Ordering::AcqRel);
            }
        });
        load.push((task, answered));
    }
    let more_requests = async || {
        for (task, answered) in &load {
            let before = answered.load(Ordering::Acquire);
            until("more requests were answered", async || {
                assert!(!task.is_finished(), "a request failed");
                (answered.load(Ordering::Acquire) > before + 5).then_some(())
            })
            .await;
        }
    };

    more_requests().await;
    json(&d, "connection rotate api --secret-file new.secret");
    for gateway in 0..2 {
        let caller = d.caller(gateway, &agent, CONNECTION).await;
        assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);
    }
    more_requests().await;

    let old = json(&d, "gateway keys g1")[0]["id"].clone();
    let new = json(&d, "gateway new-key g1")["id"].clone();
    let key_file = |gateway: &str, id: &Value| {
        home.join(format!(
            "{gateway}/sealing-keys/{}.key",
            id.as_str().unwrap()
        ))
    };
    let reseal = "gateway reseal g1 --to g1/sealing-key.pub";
    expect(&d, reseal, REFUSED, "gateway g2");
    fs::copy(key_file("g1", &new), key_file("g2", &new)).unwrap();
    assert_eq!(json(&d, reseal)["connections"][0]["result"], "resealed");
    more_requests().await;
    for gateway in ["g1", "g2"] {
        fs::remove_file(key_file(gateway, &old)).unwrap();
    }
    assert_eq!(json(&d, reseal)["connections"][0]["result"], "unchanged");
    more_requests().await;
    done.store(true, Ordering::Release);
    for (task, _) in load {
        task.await.unwrap();
    }

    let flags = d.flags();
    assert_eq!(d.gateways[1].stop().await, Some(0));
    d.gateways[1].start(&flags).await;
    let caller = d.caller(1, &agent, CONNECTION).await;
    assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);
    // The profile has the new key.
    let rotated = json(&d, "connection rotate api --secret-file new.secret");
    assert_eq!(rotated["sealing_key_id"], new);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_finds_gateways_that_cannot_serve() {
    let (mut d, _) = deploy(1).await;
    let flags = d.flags();
    assert!(!text(&d.run(&["doctor"])).contains("gateway"));
    assert_eq!(json(&d, "gateway list")[0]["state"], "ready");
    assert_eq!(json(&d, "whoami --profile g1")["gateway"], true);

    assert_eq!(d.gateways[0].stop().await, Some(0));
    expect(&d, "doctor", UNWELL, "is unreachable");
    assert_eq!(json(&d, "gateway list")[0]["state"], "unreachable");
    expect(&d, "gateway init stranger", 0, "");
    let reseal = "gateway reseal g1 --to stranger/sealing-key.pub";
    expect(&d, reseal, REFUSED, "could be lost");
    let rotate =
        "connection rotate api --secret-file new.secret --sealing-key stranger/sealing-key.pub";
    expect(&d, rotate, 0, "not confirmed there");

    d.gateways[0].start(&flags).await;
    expect(
        &d,
        "doctor",
        UNWELL,
        "cannot open the secret of connection api",
    );
    expect(
        &d,
        "gateway reseal g1 --to g1/sealing-key.pub",
        1,
        "is missing",
    );
    assert_eq!(d.gateways[0].stop().await, Some(0));
    expect(&d, "gateway remove g1 --reason retired", 0, "enforced");
    expect(&d, "doctor", UNWELL, "connections but no gateway");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_admin_approves_a_new_secret_and_a_new_sealing_key() {
    let (d, agent) = deploy(1).await;
    for admin in ["carol", "dave"] {
        json(&d, &format!("operator key {admin}"));
        let add = format!("operator add {admin} --role admin --public-key {admin}/identity.pub");
        json(&d, &add);
    }
    json(&d, "settings set --second-person true");
    let approve = async || {
        expect(&d, "approve --profile carol", 0, "connection:api");
        let number = &json(&d, "approve --profile carol")[0]["number"];
        json(&d, &format!("approve {number} --profile carol"));
        d.connections_delivered().await;
    };
    let caller = d.caller(0, &agent, CONNECTION).await;
    let rotate = "connection rotate api --secret-file new.secret";
    expect(&d, rotate, REFUSED, "SECOND_PERSON_NEEDED");
    assert_eq!(secret_sent(&d, &caller).await, SECRET);
    approve().await;
    assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);

    let new = json(&d, "gateway new-key g1")["id"].clone();
    let reseal = "gateway reseal g1 --to g1/sealing-key.pub";
    expect(&d, reseal, REFUSED, "pending");
    approve().await;
    expect(&d, reseal, 0, "unchanged");
    expect(&d, rotate, REFUSED, "SECOND_PERSON_NEEDED");
    assert!(!expect(&d, reseal, 0, "keep the previous key").contains("delete"));
    assert_eq!(json(&d, "connection show api")["sealing_key_id"], new);
    assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);
}

/// Stops the gateway, replaces the cluster with a backup of it, and starts the gateway again.
pub(super) async fn restore(d: &mut Deployment) {
    assert_eq!(d.gateways[0].stop().await, Some(0));
    json(d, "backup key");
    json(d, "backup create all.age --for backup.pub");
    d.cluster.nodes[0].kill();

    let position = d.cluster.request();
    restore_into(d, position).await;
}

/// Restores `all.age` into a node that has made its request, and starts the stopped gateway.
pub(super) async fn restore_into(d: &mut Deployment, position: usize) {
    let node = &d.cluster.nodes[position];
    let (name, api, peer, san) = (&node.name, node.api(), node.peer(), node.address);
    let restore = format!(
        "restore all.age --key backup.key --ca ca --dir {name} --name {name} --san {san} \
         --api {api} --peer {peer}"
    );
    json(d, &restore);
    d.cluster.start(position).await;
    json(d, "resume everything --reason restored");
    let flags = [d.flags(), vec![format!("--endpoint={api}")]].concat();
    d.gateways[0].start(&flags).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_serves_its_connections_through_the_same_gateway() {
    let (mut d, agent) = deploy(1).await;
    restore(&mut d).await;

    let caller = d.caller(0, &agent, CONNECTION).await;
    assert_eq!(secret_sent(&d, &caller).await, SECRET);
    let rotated = json(&d, "connection rotate api --secret-file new.secret");
    assert_eq!(rotated["gateways"][0]["state"], "ready");
    assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_runs_from_a_mounted_kubernetes_secret() {
    let (mut d, agent) = deploy(1).await;
    assert_eq!(d.gateways[0].stop().await, Some(0));
    let (mount, made) = (d.gateways[0].directory(), d.cluster.path().join("made"));
    fs::rename(&mount, &made).unwrap();
    fs::create_dir_all(mount.join("..2030/sealing-keys")).unwrap();
    symlink("..2030", mount.join("..data")).unwrap();
    let key = fs::read_dir(made.join("sealing-keys")).unwrap().next();
    let key = format!(
        "sealing-keys/{}",
        key.unwrap().unwrap().file_name().display()
    );
    for file in ["identity.key", "root.pem", &key] {
        let copy = mount.join("..data").join(file);
        fs::copy(made.join(file), &copy).unwrap();
        fs::set_permissions(copy, fs::Permissions::from_mode(0o440)).unwrap();
    }
    for entry in ["identity.key", "root.pem", "sealing-keys"] {
        symlink(format!("..data/{entry}"), mount.join(entry)).unwrap();
    }
    let endpoint = format!("--endpoint={}", d.cluster.nodes[0].api());
    let outside = format!("gateway run g1 --listen 127.0.0.1:0 {endpoint}");
    expect(&d, &outside, 1, "other users can read");

    let flags = [d.flags(), vec![endpoint]].concat();
    let pod = ("KUBERNETES_SERVICE_HOST", "127.0.0.1".into());
    d.gateways[0].environment.push(pod);
    d.gateways[0].start(&flags).await;
    let caller = d.caller(0, &agent, CONNECTION).await;
    assert_eq!(secret_sent(&d, &caller).await, SECRET);
    assert_eq!(d.gateways[0].stop().await, Some(0));
    assert_eq!(
        fs::read_dir(&mount).unwrap().count(),
        5,
        "nothing was written"
    );
}
