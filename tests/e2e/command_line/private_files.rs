//! Only the owner of a file with a secret can read it.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use chancery_tests::{
    agent::AUDIENCE,
    chancery::{run, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
};

use super::shell::stderr;

fn mode(file: &Path) -> u32 {
    fs::metadata(file).unwrap().permissions().mode() & 0o777
}

fn open_to_others(file: &Path) {
    fs::set_permissions(file, Permissions::from_mode(0o640)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_files_are_private_and_keys_readable_by_others_are_refused() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    for kind in ["agent", "operator", "service"] {
        succeed(&home, &[kind, "key", kind, "--profile", "profile"]);
    }
    for key in [
        "agent/identity.key",
        "operator/identity.key",
        "service/identity.key",
        "profile/identity.key",
        "ca/root.key",
        "n1/peer.key",
        "n1/server.key",
    ] {
        let key = home.join(key);
        assert_eq!(mode(&key), 0o600, "{}", key.display());
        assert_eq!(mode(key.parent().unwrap()), 0o700, "{}", key.display());
    }

    let san = cluster.nodes[0].address.to_string();
    let whoami = ["whoami", "--profile", "profile"];
    let renew = [
        "node",
        "renew",
        "n1.admission",
        "--san",
        &san,
        "--ca",
        "ca",
        "--admission",
        "renewed",
    ];
    for (key, command) in [
        ("profile/identity.key", &whoami[..]),
        ("ca/root.key", &renew[..]),
    ] {
        let key = home.join(key);
        open_to_others(&key);
        let refused = run(&home, command);
        assert_eq!(refused.status.code(), Some(1), "{}", stderr(&refused));
        let advice = format!("chmod 600 {}", key.display());
        let advice = advice.replace(&format!("{}/", home.display()), "");
        assert!(
            stderr(&refused).contains(&advice),
            "{advice}: {}",
            stderr(&refused)
        );
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        succeed(&home, command);
    }

    // A node refuses to start with a key that others can read, and exits with the code that
    // prevents a restart.
    cluster.nodes[0].kill();
    open_to_others(&home.join("n1/server.key"));
    let configuration = cluster.nodes[0].configuration();
    let refused = run(
        &home,
        &["serve", "--config", configuration.to_str().unwrap()],
    );
    assert_eq!(refused.status.code(), Some(3), "{}", stderr(&refused));
    assert!(
        stderr(&refused).contains("chmod 600"),
        "{}",
        stderr(&refused)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_owner_can_read_a_token_file_and_no_file_is_overwritten() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let id = format!("spiffe://{TRUST_DOMAIN}/writer");
    let grant = format!("{AUDIENCE} ledger:read");
    succeed(&home, &["owner", "add", "payments", "--profile", "profile"]);
    succeed(&home, &["agent", "key", "agent", "--profile", "profile"]);
    succeed(
        &home,
        &[
            "agent",
            "register",
            &id,
            "--owner",
            "payments",
            "--grant",
            &grant,
            "--public-key",
            "agent/identity.pub",
            "--profile",
            "profile",
        ],
    );
    let mint = [
        "token",
        "mint",
        "--audience",
        AUDIENCE,
        "--scope",
        "ledger:read",
        "--out",
        "token",
        "--profile",
        "agent",
    ];
    succeed(&home, &mint);
    assert_eq!(mode(&home.join("token")), 0o600);
    let token = fs::read_to_string(home.join("token")).unwrap();
    let again = run(&home, &mint);
    assert_eq!(again.status.code(), Some(1), "{}", stderr(&again));
    assert_eq!(fs::read_to_string(home.join("token")).unwrap(), token);
}
