//! Keys and tokens are only in the files of their holders, and never in a database, a log, a
//! response, an environment or a command line.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{ErrorKind, PipeReader, PipeWriter, Read, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::Mutex,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_client::{Client, Identity, v1};
use chancery_tests::{
    agent::{AUDIENCE, OWNER, mint_request},
    chancery::{binary, write_secret},
    cluster::{Cluster, TRUST_DOMAIN, long_retries},
    collector::{Collector, trace_to},
    node::Node,
    trace::{Search, Secret, Trace},
    until::until,
};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
use sha2::{Digest, Sha512};

use crate::seeds::Seeds;

/// The position of the node whose signing keys the test knows.
const SEEDED: usize = 3;
/// A log filter with `trace` for Chancery's crates and `debug` for most dependencies.
const EVERYTHING: &str = "debug,h2=info,openraft=info,chancery=trace,chancery_server=trace,\
                          chancery_consensus=trace,chancery_client=trace";

/// The output of all commands, except for tokens that were printed on request.
#[derive(Default)]
struct Printed(Mutex<Vec<u8>>);

impl Printed {
    /// Runs a command with `input`. Its output is blocked until this process has read the command's
    /// environment and command line, so that the command cannot end before.
    fn run(&self, directory: &Path, arguments: &[&str], input: &str) -> Output {
        let (stdout, for_stdout) = BlockedPipe::new();
        let (stderr, for_stderr) = BlockedPipe::new();
        let mut child = Command::new(binary())
            .args(arguments)
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(for_stdout)
            .stderr(for_stderr)
            .spawn()
            .unwrap();
        let shown = process_info(child.id(), arguments);
        let mut stdin = child.stdin.take().unwrap();
        // A command that reads no input may have closed its standard input.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let stderr = std::thread::spawn(|| stderr.read());
        let output = Output {
            stdout: stdout.read(),
            stderr: stderr.join().unwrap(),
            status: child.wait().unwrap(),
        };
        let mut printed = self.0.lock().unwrap();
        printed.extend(shown);
        printed.extend(&output.stderr);
        output
    }

    /// Like [`Self::run`], for commands whose standard output must not contain secrets either.
    fn run_without_secrets(&self, directory: &Path, arguments: &[&str], input: &str) -> Output {
        let output = self.run(directory, arguments, input);
        self.0.lock().unwrap().extend(&output.stdout);
        output
    }

    fn succeed(&self, directory: &Path, arguments: &[&str], input: &str) {
        let output = self.run_without_secrets(directory, arguments, input);
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// The reading end of a full pipe, which blocks its writer until it is read.
struct BlockedPipe {
    reader: PipeReader,
    filling: usize,
}

impl BlockedPipe {
    fn new() -> (Self, PipeWriter) {
        let (reader, mut writer) = std::io::pipe().unwrap();
        let flags = fcntl_getfl(&writer).unwrap();
        fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
        let mut filling = 0;
        while let Ok(written) = writer.write(&[b' '; 512]) {
            filling += written;
        }
        fcntl_setfl(&writer, flags).unwrap();
        (Self { reader, filling }, writer)
    }

    /// Reads everything that was written after the bytes that filled the pipe.
    fn read(mut self) -> Vec<u8> {
        let mut all = Vec::new();
        self.reader.read_to_end(&mut all).unwrap();
        all.split_off(self.filling)
    }
}

/// The command line and the environment of a running `chancery`, as other processes can read them.
/// A process that has just started still shows those of its parent, or none; this function waits
/// until it shows its own. Only root can read a node's environment; if this process cannot, no
/// other user can.
fn process_info(pid: u32, arguments: &[&str]) -> Vec<u8> {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let parents = fs::read("/proc/self/cmdline").unwrap();
    let mut expected = Vec::new();
    for word in [&[binary().to_str().unwrap()], arguments].concat() {
        expected.extend(word.as_bytes());
        expected.push(0);
    }
    loop {
        let mut shown = read("cmdline");
        let environment = fs::read(format!("/proc/{pid}/environ"));
        let hidden = environment
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        let environment = environment.unwrap_or_default();
        if shown.is_empty() || shown == parents || (environment.is_empty() && !hidden) {
            let stat = String::from_utf8(read("stat")).unwrap();
            let runs = stat
                .rsplit_once(") ")
                .is_some_and(|(_, state)| !state.starts_with(['Z', 'X']));
            assert!(runs, "{arguments:?} ended before its environment was read");
            std::thread::yield_now();
            continue;
        }
        assert_eq!(shown, expected, "the command line of {arguments:?}");
        shown.extend(environment);
        return shown;
    }
}

fn node_info(node: &Node) -> Vec<u8> {
    let configuration = node.configuration();
    let configuration = configuration.to_str().unwrap();
    let serve = ["serve", "--config", configuration, "--log", EVERYTHING];
    process_info(node.pid().expect("it runs as a process"), &serve)
}

/// The 32 bytes of the P-256 private key in a file (RFC 5915 §3, in RFC 5958).
fn scalar(pem: &Path) -> Vec<u8> {
    let key = PrivateKeyDer::from_pem_slice(&fs::read(pem).unwrap()).unwrap();
    let der = key.secret_der();
    let before = [0x02, 0x01, 0x01, 0x04, 0x20];
    let at = der.windows(5).position(|bytes| bytes == before).unwrap() + 5;
    der[at..at + 32].to_vec()
}

fn key_at(name: &str, file: PathBuf) -> Secret {
    Secret {
        name: name.to_owned(),
        bytes: scalar(&file),
        homes: vec![file],
    }
}

/// The secret part of a token, which is only its signature, as text and as bytes.
fn token(name: &str, token: &str, homes: Vec<PathBuf>) -> [Secret; 2] {
    let (_, signature) = token.rsplit_once('.').unwrap();
    [
        Secret {
            name: format!("{name}, as text"),
            bytes: signature.as_bytes().to_vec(),
            homes: homes.clone(),
        },
        Secret {
            name: format!("{name}, its signature"),
            bytes: URL_SAFE_NO_PAD.decode(signature).unwrap(),
            homes,
        },
    ]
}

/// A signing key: its seed, and the scalar and prefix that are derived from it (RFC 8032 §5.1.5).
fn signing_key(number: usize, seed: [u8; 32]) -> [Secret; 2] {
    let secret = |what: &str, bytes: &[u8]| Secret {
        name: format!("signing key {number}, {what}"),
        bytes: bytes.to_vec(),
        homes: Vec::new(),
    };
    // The first half is clamped before it is used: its inner bytes are the same.
    let expanded = Sha512::digest(seed);
    [secret("seed", &seed), secret("expanded", &expanded[1..31])]
}

/// Starts three nodes that log verbosely and trace every request, and a fourth whose keys come from
/// random seeds that the test knows. The first node has the setting `sealing_key`, so it stores the
/// shared signing keys encrypted.
async fn cluster(collector: &Collector) -> (Cluster, Seeds) {
    let mut cluster = Cluster::of(3).await;
    let secret = cluster.path().join("sealing-key");
    write_secret(&secret, &"s".repeat(32));
    let configuration = fs::read_to_string(cluster.nodes[0].configuration()).unwrap();
    let configuration = format!("sealing_key = {secret:?}\n{configuration}");
    fs::write(cluster.nodes[0].configuration(), configuration).unwrap();
    for position in 0..3 {
        snapshot_often(&cluster.nodes[position]);
        trace_to(&cluster.nodes[position], collector.address(), 1.0);
        assert_eq!(cluster.nodes[position].stop(), Some(0));
        cluster.nodes[position].spawn_with(&["--log", EVERYTHING]);
        cluster.serving(position).await;
    }
    assert_eq!(cluster.admit(), SEEDED);
    let seeds = Seeds::start(&mut cluster.nodes[SEEDED], &["--log", EVERYTHING]);
    cluster.serving(SEEDED).await;
    (cluster, seeds)
}

fn snapshot_often(node: &Node) {
    let mut file = File::options()
        .append(true)
        .open(node.configuration())
        .unwrap();
    writeln!(file, "snapshot_every = 100").unwrap();
}

/// Registers an agent and mints, verifies and revokes tokens with the command line. One of them is
/// a bearer token in a file. Returns the tokens.
fn by_command_line(printed: &Printed, home: &Path) -> Vec<Secret> {
    let id = format!("spiffe://{TRUST_DOMAIN}/agent");
    let grant = "https://ledger.example/* ledger:* bearer";
    let operator = ["--profile", "profile", "--reason", "a test"];
    let and = |arguments: &[&'static str]| [arguments, &operator[..]].concat();
    printed.succeed(home, &["agent", "key", "agent", "--profile", "profile"], "");
    printed.succeed(home, &and(&["owner", "add", OWNER]), "");
    let mut register = vec!["agent", "register", &id, "--owner", OWNER, "--grant", grant];
    register.extend(["--public-key", "agent/identity.pub"]);
    register.extend(operator);
    printed.succeed(home, &register, "");

    let mint = [
        "token",
        "mint",
        "--audience",
        AUDIENCE,
        "--profile",
        "agent",
    ];
    let bound = printed.run(home, &[&mint[..], &["--scope", "ledger:read"]].concat(), "");
    assert!(bound.status.success());
    let bound = String::from_utf8(bound.stdout).unwrap().trim().to_owned();
    let to_file = ["--scope", "ledger:read", "--bearer", "--out", "bearer.jwt"];
    printed.succeed(home, &[&mint[..], &to_file].concat(), "");
    let bearer = fs::read_to_string(home.join("bearer.jwt")).unwrap();
    let bearer = bearer.trim();

    let verify = [
        "token",
        "verify",
        "--audience",
        AUDIENCE,
        "--profile",
        "profile",
    ];
    printed.succeed(home, &[&verify[..], &["bearer.jwt"]].concat(), "");
    // A bound token without its certificate, and a damaged token: both are refused, and not
    // printed.
    let refused = printed.run_without_secrets(home, &[&verify[..], &["-"]].concat(), &bound);
    assert!(!refused.status.success());
    let damaged = format!("{bearer}AA");
    let refused = printed.run_without_secrets(home, &[&verify[..], &["-"]].concat(), &damaged);
    assert!(!refused.status.success());
    // A token in place of a file or of an option is not quoted either. The command line has it
    // then, so these commands are not among those that are searched.
    let header = format!("Bearer {bound}");
    for misplaced in [["token", "inspect", &header], ["node", "list", &bound]] {
        let refused = Printed::default().run(home, &misplaced, "");
        let said = String::from_utf8(refused.stderr).unwrap();
        assert!(said.contains("[a token]") && !said.contains(&bound));
    }
    printed.succeed(home, &["token", "inspect", "-"], &bound);
    printed.succeed(home, &and(&["token", "revoke", "bearer.jwt"]), "");
    printed.succeed(home, &and(&["token", "revoke", "-"]), &bound);
    printed.succeed(home, &and(&["epoch", "rotate"]), "");

    let mut tokens = Vec::new();
    tokens.extend(token("a bound token", &bound, Vec::new()));
    tokens.extend(token(
        "a bearer token",
        bearer,
        vec![home.join("bearer.jwt")],
    ));
    tokens
}

/// Mints tokens at every node through the SDK, by single calls and over a stream.
async fn by_sdk(cluster: &Cluster, identity: impl Fn() -> Identity) -> Vec<Secret> {
    let mut tokens = Vec::new();
    for node in 0..cluster.nodes.len() {
        let client: Client = cluster.client(&[node], Some(identity()), long_retries());
        for bearer in [false, true] {
            let request = v1::MintRequest {
                bearer,
                ..mint_request()
            };
            let minted = client.mint(request).await.unwrap();
            let name = format!("a token of node {node}, bearer: {bearer}");
            tokens.extend(token(&name, &minted.token, Vec::new()));
        }
        let mut stream = client.mint_stream().await.unwrap();
        stream.send(mint_request()).await.unwrap();
        let (_, minted) = stream.receive().await.unwrap();
        let name = format!("a streamed token of node {node}");
        tokens.extend(token(&name, &minted.unwrap().token, Vec::new()));
    }
    tokens
}

/// Rotates the shared signing keys until they come from `seeds`, so that the test knows the private
/// keys. Then waits until the first node has stored them, and makes a backup.
async fn share_known_keys(cluster: &Cluster, seeds: &Seeds, printed: &Printed) {
    cluster.promote(SEEDED).await;
    let operate = |line: &str| {
        let arguments = Vec::from_iter(line.split(' ').chain(["--profile", "profile"]));
        printed.succeed(&cluster.path(), &arguments, "");
    };
    let is_known = |key: &v1::Issuer| seeds.find(&key.p256).is_some();
    // Transfer leadership to the node whose random seeds the test knows, because the leader usually
    // generates the new keys. Retry, because a follower sometimes generates them first.
    until("the keys came from the seeds", async || {
        operate(&format!("node transfer {}", SEEDED + 1));
        operate("epoch rotate --emergency");
        let keys = crate::shared_key::active_keys(cluster).await;
        keys.iter().all(is_known).then_some(())
    })
    .await;
    let keys = crate::shared_key::active_keys(cluster).await;
    let stored = cluster.nodes[0].directory().join("shared-keys");
    let is_stored = |key: &v1::Issuer| stored.join(format!("{}.pem", key.p256_key_id)).exists();
    until("the keys were stored", async || {
        keys.iter().all(is_stored).then_some(())
    })
    .await;
    operate(&format!("audience put {AUDIENCE} --algorithm ES256"));
    printed.succeed(&cluster.path(), &["backup", "key"], "");
    operate("backup create backup.age --for backup.pub");
}

/// The private keys of the root CA, the operator, the agent and the nodes' TLS listeners.
fn keys(cluster: &Cluster) -> Vec<Secret> {
    let home = cluster.path();
    let mut keys = vec![
        key_at("the root key", home.join("ca/root.key")),
        key_at("the operator's key", home.join("profile/identity.key")),
        key_at("the agent's key", home.join("agent/identity.key")),
    ];
    for node in &cluster.nodes {
        for key in ["peer", "server"] {
            let file = node.directory().join(format!("{key}.key"));
            keys.push(key_at(&format!("the {key} key of {}", node.name), file));
        }
    }
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_tokens_are_only_in_the_files_of_their_holders() {
    let collector = Collector::start().await;
    let (mut cluster, seeds) = cluster(&collector).await;
    let first_issuer = cluster.status(SEEDED).await.unwrap().issuer;
    let home = cluster.path();
    let printed = Printed::default();
    let mut secrets = by_command_line(&printed, &home);
    let agent = || {
        let read = |file: &str| fs::read_to_string(home.join("agent").join(file)).unwrap();
        Identity::from_pem(&read("identity.key"), Some(&read("identity.pem"))).unwrap()
    };
    secrets.extend(by_sdk(&cluster, agent).await);
    until(
        "the node with known seeds had opened another issuer",
        || async {
            let issuer = cluster.status(SEEDED).await.ok()?.issuer;
            (issuer.is_some() && issuer != first_issuer).then_some(())
        },
    )
    .await;
    share_known_keys(&cluster, &seeds, &printed).await;
    // One node is killed and restarted.
    cluster.nodes[0].kill();
    cluster.leader(&[1, 2, SEEDED]).await;
    cluster.nodes[0].spawn_with(&["--log", EVERYTHING]);
    cluster.serving(0).await;
    secrets.extend(by_sdk(&cluster, agent).await);

    let shown: Vec<u8> = cluster.nodes[..3].iter().flat_map(node_info).collect();
    let all_seeds = seeds.all.clone();
    drop(seeds);
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
    }

    let keys = keys(&cluster);
    for home in keys.iter().flat_map(|key| &key.homes) {
        let mode = fs::metadata(home).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{}", home.display());
    }
    secrets.extend(keys);
    for (number, seed) in all_seeds.iter().copied().enumerate() {
        secrets.extend(signing_key(number, seed));
    }
    let search = Search::of(secrets);
    assert_eq!(
        search.missing_from_own_files().len(),
        0,
        "the search finds each secret where it is: {:?}",
        search.missing_from_own_files()
    );
    let mut traces = search.in_tree(&home);
    traces.extend(search.in_bytes("the output of the commands", &printed.0.lock().unwrap()));
    traces.extend(search.in_bytes("the environments and command lines of the nodes", &shown));
    assert!(!collector.spans().is_empty());
    traces.extend(search.in_bytes("the spans of the nodes", &collector.bytes()));
    assert_eq!(traces, BTreeSet::new());

    // Check that the search would find a secret in the nodes' files, in any form.
    let data = cluster.nodes[2].directory().join("data");
    let seed = all_seeds[0];
    let planted = data.join("planted");
    for (form, text) in forms(&seed) {
        fs::write(&planted, text).unwrap();
        let found = search.in_tree(&data);
        let expected = Trace {
            secret: "signing key 0, seed".to_owned(),
            form,
            place: planted.display().to_string(),
        };
        assert!(found.contains(&expected), "{form}: {found:?}");
    }
}

/// A secret between other text, in the forms in which software might write it.
fn forms(secret: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let among = |text: &[u8]| [b"key=", text, b"; more"].concat();
    let mut body = b"before it ".to_vec();
    body.extend(secret);
    let standard = base64::engine::general_purpose::STANDARD;
    let broken: Vec<u8> = standard
        .encode(&body)
        .into_bytes()
        .chunks(20)
        .flat_map(|line| [line, b"\r\n"].concat())
        .collect();
    vec![
        ("raw", among(secret)),
        ("raw", among(&secret[..12])),
        ("hex", among(hex::encode(secret).as_bytes())),
        (
            "hex, upper case",
            among(hex::encode_upper(secret).as_bytes()),
        ),
        ("base64", among(standard.encode(secret).as_bytes())),
        ("base64", among(&broken)),
        ("base64url", among(URL_SAFE_NO_PAD.encode(&body).as_bytes())),
        (
            "base64url",
            among(URL_SAFE_NO_PAD.encode(&body[1..]).as_bytes()),
        ),
    ]
}

#[test]
fn the_search_finds_a_secret_in_every_form_and_nothing_in_other_text() {
    let secret: Vec<u8> = Sha512::digest("planted")[..32].to_vec();
    let search = Search::of(vec![Secret {
        name: "planted".to_owned(),
        bytes: secret.clone(),
        homes: Vec::new(),
    }]);
    for (form, text) in forms(&secret) {
        let found = search.in_bytes("somewhere", &text);
        assert!(
            found.iter().any(|trace| trace.form == form),
            "{form}: {found:?}"
        );
    }
    for (_, text) in forms(&Sha512::digest("another")[..32]) {
        assert_eq!(search.in_bytes("somewhere", &text), BTreeSet::new());
    }
}
