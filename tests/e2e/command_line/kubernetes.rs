//! `chancery kubernetes` against a mock of `kubectl proxy`.

use std::{
    fs::{self, Permissions},
    io::{BufRead as _, BufReader, Write as _},
    os::unix::{fs::PermissionsExt as _, net::UnixListener},
    path::Path,
};

use chancery_tests::chancery::{Build, succeed};
use serde_json::{Value, json};

/// A fake `kubectl` that links the proxy's socket to the test's. It requires
/// `--append-server-path`, without which the real one drops the server URL's path.
const KUBECTL: &str = r#"#!/bin/sh
[ "$2" = --append-server-path ] || exit 1
ln -s "$PWD/api" "${3#--unix-socket=}"
echo 'Your session has expired' >&2
echo 'Starting to serve'
exec sleep 120
"#;

/// Runs a command against a mock Kubernetes API served by `respond`. On failure, returns stderr.
fn run(
    home: &Path,
    line: &str,
    mut respond: impl FnMut(&str) -> (u16, Value) + Send + 'static,
) -> Result<(), String> {
    fs::write(home.join("kubectl"), KUBECTL).unwrap();
    fs::set_permissions(home.join("kubectl"), Permissions::from_mode(0o700)).unwrap();
    let listener = UnixListener::bind(home.join("api")).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = respond(&head[0]);
            let headers = "retry-after: 0\r\nconnection: close";
            let _ = write!(stream, "HTTP/1.1 {status} -\r\n{headers}\r\n\r\n{body}");
        }
    });
    let build = Build::this()
        .with("PATH", format!("{}:/usr/bin:/bin", home.display()))
        .with("KUBECONFIG", home.join("unused"));
    let output = build.run(home, &Vec::from_iter(line.split(' ')));
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

fn fetch(statuses: impl IntoIterator<Item = u16, IntoIter: Send + 'static>) -> Result<(), String> {
    let (home, mut statuses) = (tempfile::tempdir().unwrap(), statuses.into_iter());
    let respond = move |_: &str| (statuses.next().unwrap(), json!({ "data": {} }));
    run(home.path(), "kubernetes fetch chancery-ca", respond)
}

#[test]
fn a_throttled_request_is_retried_a_limited_number_of_times() {
    assert_eq!(fetch([429, 429, 200]), Ok(()));
    let error = fetch(std::iter::repeat(429)).unwrap_err();
    assert!(error.contains("overloaded"), "{error}");
}

#[test]
fn a_credential_plugins_error_is_shown() {
    let error = fetch([500]).unwrap_err();
    assert!(error.contains("Your session has expired"), "{error}");
}

#[test]
fn init_refuses_to_create_a_cluster_while_a_data_volume_has_no_pod() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let request = "kubernetes request --pod chancery-0 --namespace chancery --dir volume --bundles . --out report";
    succeed(home, &Vec::from_iter(request.split(' ')));
    let report = fs::read_to_string(home.join("report")).unwrap();
    let pod = json!({
        "metadata": { "name": "chancery-0" },
        "status": { "initContainerStatuses": [
            { "name": "request", "state": { "terminated": { "message": report } } },
            { "name": "join", "state": { "running": {} } },
        ] },
    });
    let claims = ["data-chancery-0", "data-chancery-2", "backups"];
    let claims = claims.map(|name| json!({ "metadata": { "name": name } }));
    let respond = move |line: &str| match line {
        _ if line.contains("/scale") => (200, json!({ "spec": { "replicas": 1 } })),
        _ if line.contains("/pods") => (200, json!({ "items": [pod] })),
        _ if line.contains("/persistentvolumeclaims") => (200, json!({ "items": claims })),
        _ => (404, json!({})),
    };
    let init = "kubernetes init --trust-domain test.example --issuer-url https://test.example --operator ann";
    let error = run(home, init, respond).unwrap_err();
    assert!(error.contains("data: data-chancery-2\n"), "{error}");
    assert!(!home.join("chancery-ca").exists());
}
