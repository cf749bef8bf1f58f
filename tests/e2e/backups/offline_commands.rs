//! Tests which files offline commands, such as `recover`, leave in a stopped node's directory.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt as _, chown, lchown, symlink},
    path::{Path, PathBuf},
};

use chancery_tests::{
    agent::add_owner,
    chancery::{Build, run, succeed, write_secret},
    cluster::Cluster,
};

use super::{PROFILE, back_up, make_key, owners};

const NODE_USER: u32 = 7411;
const OPERATOR_USER: u32 = 7412;

#[derive(PartialEq)]
struct Entry {
    owner: (u32, u32),
    mode: u32,
    changed: (i64, i64),
    content: Vec<u8>,
}

/// Everything in a directory, and the directory itself.
fn listing(directory: &Path) -> BTreeMap<PathBuf, Entry> {
    let (mut found, mut left) = (BTreeMap::new(), vec![directory.to_owned()]);
    while let Some(path) = left.pop() {
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        }
        let entry = Entry {
            owner: (metadata.uid(), metadata.gid()),
            mode: metadata.mode(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            content: fs::read(&path).unwrap_or_default(),
        };
        found.insert(path, entry);
    }
    found
}

fn give(directory: &Path, user: u32) {
    for path in listing(directory).keys() {
        chown(path, Some(user), Some(user)).unwrap();
    }
}

#[track_caller]
fn assert_belongs_to(directory: &Path, user: u32) {
    let mut others = listing(directory);
    others.retain(|_, entry| entry.owner != (user, user));
    assert!(others.is_empty(), "{:?}", others.keys());
}

/// Returns whether the test runs as root, which it needs to create files for other users. Reports a
/// skipped test otherwise.
fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        chancery_testing::skip("only root can create files for other users");
    }
    is_root
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_of_recover_writes_nothing() {
    let mut cluster = Cluster::create(&[]).await;
    let (home, node) = (cluster.path(), cluster.nodes[0].directory());
    add_owner(&cluster.operator(), "the-last").await;
    cluster.nodes[0].kill();
    let dry_run = || {
        let before = listing(&node);
        let output = run(&home, &["recover", "--dir", "n1"]);
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(told.contains("every change up to revision"), "{told}");
        let after = listing(&node);
        let mut paths = before.keys().chain(after.keys());
        assert_eq!(paths.find(|it| before.get(*it) != after.get(*it)), None);
    };
    dry_run();

    // Simulate a recovery that was interrupted between its two file renames.
    let admission = fs::read(node.join("admission.json")).unwrap();
    succeed(&home, &["recover", "--dir", "n1", "--yes"]);
    fs::rename(node.join("data"), node.join("data.unfinished")).unwrap();
    fs::write(node.join("admission.json"), admission).unwrap();
    dry_run();
    succeed(
        &home,
        &[&["recover", "--dir", "n1", "--yes"][..], &PROFILE].concat(),
    );
    cluster.start(0).await;
    assert!(owners(&home).contains("the-last"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_root_creates_in_a_nodes_directory_belong_to_the_nodes_user() {
    if !is_root() {
        return;
    }
    let mut cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    back_up(&home, "last.age");
    let joining = cluster.request();
    let node = cluster.nodes[joining].directory();
    give(&node, NODE_USER);
    let san = cluster.nodes[joining].address.to_string();
    let add = ["node", "add", "--request", "n2/request.json", "--san", &san];
    let files = ["--ca", "ca", "--admission", "bundle"];
    succeed(&home, &[&add[..], &files, &PROFILE].concat());
    cluster.nodes[joining].join("bundle");
    assert_belongs_to(&node, NODE_USER);
    cluster.start(joining).await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    assert_belongs_to(&node, NODE_USER);

    give(&home.join("profile"), OPERATOR_USER);
    succeed(
        &home,
        &[&["recover", "--dir", "n2", "--yes"][..], &PROFILE].concat(),
    );
    assert_belongs_to(&node, NODE_USER);
    assert_belongs_to(&home.join("profile"), OPERATOR_USER);

    // Check that new node directories also get the node's user as their owner, even below
    // `private`, which only root can enter.
    let parent = home.join("private/volume");
    chancery_files::durable::create_private_directory(&parent).unwrap();
    give(&parent, NODE_USER);
    let node = "--name n3 --api 127.0.0.1:7411 --peer 127.0.0.1:7412 --dir private/volume";
    for line in [
        format!("node request {node}/requested"),
        format!("restore last.age --key backup.key --ca ca --san 127.0.0.1 {node}/restored"),
    ] {
        succeed(&home, &Vec::from_iter(line.split(' ')));
    }
    // The command must also work with a passphrase file that only root can read.
    let passphrase = home.join("passphrase");
    write_secret(&passphrase, "a long enough passphrase");
    let line = format!("node request {node}/encrypted --key-passphrase");
    let build = Build::this().with("CHANCERY_PASSPHRASE_FILE", passphrase);
    build.succeed(&home, &Vec::from_iter(line.split(' ')));
    assert_belongs_to(&parent, NODE_USER);
}

#[test]
fn root_does_not_write_through_a_symlink_owned_by_the_nodes_user() {
    if !is_root() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let (target, link) = (home.path().join("etc"), home.path().join("node"));
    chancery_files::durable::create_private_directory(&target).unwrap();
    symlink(&target, &link).unwrap();
    lchown(&link, Some(NODE_USER), Some(NODE_USER)).unwrap();
    let request = |directory: &str| {
        let line = "node request --name n1 --api 127.0.0.1:7411 --peer 127.0.0.1:7412 --dir";
        let words = line.split(' ').chain([directory]);
        run(home.path(), &Vec::from_iter(words)).status.success()
    };
    for directory in ["node", "node/", "node/new"] {
        assert!(!request(directory), "{directory}");
        assert_eq!(listing(&target).len(), 1);
    }
    lchown(&link, Some(0), Some(0)).unwrap();
    assert!(request("node"));
}
