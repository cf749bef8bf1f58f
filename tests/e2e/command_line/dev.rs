//! `chancery dev`, and the commands that it shows.

use std::{
    collections::BTreeMap,
    fs::{self},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use chancery_testing::Dev;
use chancery_tests::{
    chancery::{binary, succeed},
    gateway::Upstream,
    until::until,
};

use super::{
    health::get,
    shell::{free_addresses, stderr},
};

/// Runs `chancery dev`, which must fail with `code`, and returns its error output.
fn fails(home: &Path, code: i32, arguments: &[&str]) -> String {
    let arguments = [&["dev"], arguments].concat();
    let output = chancery_tests::chancery::run(home, &arguments);
    let text = stderr(&output);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    text
}

/// Runs a shell script, which ends at the first failure.
fn run_script(home: &Path, script: &str, profile: Option<&str>) -> Output {
    let beside = binary().parent().unwrap().display().to_string();
    let path = format!("{beside}:{}", std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell
        .args(["-e", "-c", script])
        .current_dir(home)
        .env("PATH", path)
        .env_remove("CHANCERY_PROFILE");
    shell.envs(profile.map(|profile| ("CHANCERY_PROFILE", profile)));
    shell.output().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_that_dev_prints_work_and_a_restart_keeps_the_data() {
    let home = tempfile::tempdir().unwrap();
    // The space in the name has to be quoted in the printed commands.
    let ports = Dev::free_ports();
    let admin = format!("127.0.0.1:{}", ports[2]);
    let mut dev = Dev::start_on(home.path(), Some("my cluster"), ports);
    let (status, body) = get(&admin, "/readyz").unwrap();
    assert_eq!(status, 200, "no other node has an older issuer: {body}");

    let guide = dev.guide();
    let commands = guide.matches("  chancery ").count();
    assert!(commands >= 3, "{guide}");
    let output = run_script(home.path(), &guide, None);
    assert!(output.status.success(), "{guide}\n{}", stderr(&output));
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());

    let mut again = Dev::start(home.path(), Some("my cluster"));
    assert!(
        !again.guide().contains("allow"),
        "only a new cluster has first steps"
    );
    let list = "chancery agent list --output json";
    let output = run_script(home.path(), list, Some("my cluster/profile"));
    let agents = String::from_utf8_lossy(&output.stdout);
    assert!(agents.contains("helper"), "{agents}{}", stderr(&output));
    assert_eq!(again.stop(), Some(0), "{}", again.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dev_gateway_exits_with_dev_and_works_again_after_a_restart() {
    let (home, upstream) = (tempfile::tempdir().unwrap(), Upstream::start());
    let home = home.path();
    let options = upstream.flags(home);
    let start = || Dev::start_with(home, Some("d"), |dev| dev.args(&options));
    let script = |script: &str| {
        let output = run_script(home, script, Some("d/profile"));
        assert!(output.status.success(), "{script}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let address = || script("chancery gateway list | awk '$3 == \"ready\" { printf $2 }'");
    // Without the placeholder, the proxy would not send the host to the gateway.
    let call = r#"chancery agent run triage -- sh -c 'test "${GH_TOKEN#ghp_}" != "$GH_TOKEN" &&
        curl -fsS -H "Authorization: token $GH_TOKEN" https://api.github.com/repos/acme/app/issues'"#;

    let mut dev = start();
    assert!(dev.guide().contains("agent run --isolate"));
    fs::write(home.join("token.txt"), "the-real-github-token\n").unwrap();
    script("chancery connection add github --preset github --secret-file token.txt");
    script("chancery allow triage 'connection:github GET /repos/acme/'");
    assert!(!script(call).contains("the-real-github-token"));
    let received = upstream.requests().pop().unwrap();
    assert_eq!(
        received.headers["authorization"],
        "Bearer the-real-github-token"
    );
    let first = address();
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
    assert!(TcpStream::connect(&first).is_err(), "the gateway has ended");
    assert!(!dev.log().contains("gateway has exited"), "{}", dev.log());

    let dev = start();
    script(call);
    assert!(script("chancery stop triage").contains("at all gateways"));
    let second = address();
    assert!(TcpStream::connect(&second).is_ok());
    drop(dev);
    until("the gateway had ended with its killed parent", async || {
        TcpStream::connect(&second).err()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_creates_no_files_when_it_cannot_serve() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [api, peer, admin] = free_addresses().map(|address| address.port().to_string());
    let ports = |api, peer, admin| {
        let mut ports = vec!["d", "--api-port", api, "--peer-port", peer];
        ports.extend(["--admin-port", admin]);
        ports
    };
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let occupied = listener.local_addr().unwrap().port().to_string();
    let message = fails(home, 1, &ports(&api, &peer, &occupied));
    assert!(
        message.contains("--admin-port") && message.contains(&occupied),
        "{message}"
    );
    let message = fails(home, 2, &ports(&api, &api, &admin));
    assert!(
        message.contains("would be assigned to two listeners"),
        "{message}"
    );
    let with = |option, value| [ports(&api, &peer, &admin), vec![option, value]].concat();
    let message = fails(home, 1, &with("--gateway-port", &occupied));
    assert!(message.contains("--gateway-port"), "{message}");
    let message = fails(home, 1, &with("--upstream-ca", "missing.pem"));
    assert!(message.contains("missing.pem"), "{message}");
    let three = |ports: Vec<_>| [ports, vec!["--nodes", "3"]].concat();
    let message = fails(home, 2, &three(ports("20001", "20002", "20011")));
    assert!(
        message.contains("port 20011 would be assigned to two listeners"),
        "{message}"
    );
    let message = fails(home, 2, &three(ports("20001", "20002", "65520")));
    assert!(
        message.contains("node 3 would need a port above"),
        "{message}"
    );
    assert!(!home.join("d").exists(), "no directory was created");

    let mut dev = Dev::start(home, Some("d"));
    let message = fails(home, 2, &["d", "--api-port", &occupied]);
    assert!(message.contains("d/node/node.toml"), "{message}");
    let message = fails(home, 1, &["d"]);
    assert!(message.contains("is already running"), "{message}");
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
}

/// Runs the quickstart's set-up commands, and then its Rust example.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_example_of_the_quickstart_mints_and_verifies() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), Some("./cluster"));
    let page = include_str!("../../../docs/getting-started/quickstart.md");
    let (_, register) = page.split_once("```console\n$ chancery owner add").unwrap();
    let register = register.split("```").next().unwrap().replace("\n$ ", "\n");
    let script = format!("chancery owner add{register}");
    let output = run_script(home.path(), &script, Some("./cluster/profile"));
    assert!(output.status.success(), "{}", stderr(&output));
    let example = chancery_testing::example_binary("mint_and_verify");
    let output = Command::new(example).current_dir(home.path()).output();
    let output = output.unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    let expected = "spiffe://dev.internal/billing may ledger:read\n";
    assert_eq!(shown, expected, "{}", stderr(&output));
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_creates_the_same_files_and_permissions_as_a_manual_setup() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), Some("dev"));
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());

    let by_hand = home.path().join("by-hand");
    fs::create_dir(&by_hand).unwrap();
    let request = "node request --dir node --name n --api 127.0.0.1:1 --peer 127.0.0.1:2";
    let init = "init --request node/request.json --san 127.0.0.1 --trust-domain dev.internal \
                --issuer-url https://dev.internal --operator o --ca ca --profile profile \
                --admission node.admission.json";
    let join = "join --dir node node.admission.json";
    let gateway = "gateway init gateway --profile profile";
    let seal = "connection seal a --preset openai --secret-file gateway/sealing-key.pub \
                --sealing-key gateway/sealing-key.pub --trust-domain dev.internal --profile profile";
    for command in [request, init, join, gateway, seal] {
        succeed(&by_hand, &command.split_whitespace().collect::<Vec<_>>());
    }
    fs::remove_file(home.path().join("dev/dev.json")).unwrap();
    assert_eq!(modes(&home.path().join("dev")), modes(&by_hand));
}

/// The permissions of each file in `directory`, except files that the cluster creates at run time.
fn modes(directory: &Path) -> BTreeMap<PathBuf, u32> {
    let written = [
        "node/calls",
        "node/data",
        "node/data.reached",
        "node/records",
        "node/issuing-ca.key",
        "node/checkpoint.key",
        "node/sealing.key",
        "node/shared-keys",
        "ca/workload-root.key",
        "ca/workload-root.pem",
        ".gitignore",
        "dev.pid",
        "gateway.log",
        "profile/connections",
    ]
    .map(|path| directory.join(path));
    let files = chancery_tests::trace::files(directory);
    let is_written = |file: &PathBuf| written.iter().any(|path| file.starts_with(path));
    let files = files.into_iter().filter(|file| !is_written(file));
    files
        .map(|file| {
            let mode = fs::metadata(&file).unwrap().permissions().mode() & 0o777;
            let file = file.strip_prefix(directory).unwrap();
            // A sealing key is named after its random id.
            let keys = Path::new("gateway/sealing-keys");
            (
                if file.starts_with(keys) { keys } else { file }.to_owned(),
                mode,
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn git_ignores_the_files_of_a_development_cluster() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), Some("dev"));
    let _ = dev.guide();
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
    fs::write(home.path().join("dev/notes"), "").unwrap();
    let git = |args: &[&str]| {
        let mut git = std::process::Command::new("git");
        let output = git.current_dir(home.path()).args(args).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    git(&["init"]);
    let untracked = git(&["ls-files", "--others", "--exclude-standard", "dev"]);
    assert_eq!(untracked, "dev/notes\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_without_a_directory_leaves_no_files() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), None);
    let guide = dev.guide();
    let export = format!("export CHANCERY_PROFILE={}/", home.path().display());
    assert!(guide.contains(&export), "{guide}");
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
    let left = fs::read_dir(home.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    assert_eq!(left.collect::<Vec<_>>(), ["dev.log"]);
}
