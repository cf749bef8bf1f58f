//! Three nodes of etcd on this machine: a comparison for durable writes.

use std::{
    process::{Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use chancery_testing::Process;
use chancery_tests::until::until;
use tempfile::TempDir;
use tonic::{Status, transport::Channel};

use crate::{
    closed_loop::{CONNECTIONS, load},
    foreign::call,
    sample::Sample,
};

/// From Debian's package `etcd-server`.
const PROGRAM: &str = "etcd";
const CLIENTS: usize = 64;
/// The size of each etcd value: about as much as an agent's registration writes.
const VALUE_BYTES: usize = 400;

/// A cluster of three nodes. Stopped when this is dropped.
pub struct Etcd {
    members: Vec<Process>,
    _home: TempDir,
}

/// The needed fields of `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The needed fields of `etcdserverpb.TxnRequest`, for puts only.
#[derive(Clone, PartialEq, prost::Message)]
struct Transaction {
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
}

/// `etcdserverpb.RequestOp`.
#[derive(Clone, PartialEq, prost::Message)]
struct Operation {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Done {}

impl Etcd {
    /// Starts the cluster with its defaults: a majority syncs each write. `None` when etcd is not
    /// installed.
    #[must_use]
    pub fn start() -> Option<Self> {
        let home = tempfile::tempdir().unwrap();
        let peers = (1..=3).map(|member| format!("m{member}=http://{}", address(member, 2380)));
        let peers = peers.collect::<Vec<_>>().join(",");
        let mut started = Self {
            members: Vec::new(),
            _home: home,
        };
        for member in 1..=3 {
            let (name, data) = (format!("m{member}"), started._home.path());
            let peer = format!("http://{}", address(member, 2380));
            let client = format!("http://{}", address(member, 2379));
            let process = Command::new(PROGRAM)
                .args(["--name", &name, "--initial-cluster", &peers])
                .args(["--listen-peer-urls", &peer])
                .args(["--initial-advertise-peer-urls", &peer])
                .args(["--listen-client-urls", &client])
                .args(["--advertise-client-urls", &client])
                .arg("--data-dir")
                .arg(data.join(&name))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .map(Process);
            started.members.push(process.ok()?);
        }
        Some(started)
    }

    /// Measures 64 clients that put new keys. If `batch` exceeds 1, each call is a transaction of
    /// that many puts.
    ///
    /// # Panics
    /// When a put fails.
    pub async fn puts(&self, span: Duration, batch: u32) -> Sample {
        let mut clients = Vec::new();
        for member in (1..=3).cycle().take(CONNECTIONS) {
            clients.push((connected(member).await, batch));
        }
        let members: Vec<_> = self.members.iter().map(|process| process.id()).collect();
        let sample = load(&members, &clients, CLIENTS / CONNECTIONS, span, write).await;
        sample.batched(batch)
    }
}

async fn write((channel, batch): (Channel, u32)) {
    static WRITTEN: AtomicU64 = AtomicU64::new(0);
    let next = || {
        put(&format!(
            "agent/{}",
            WRITTEN.fetch_add(1, Ordering::Relaxed)
        ))
    };
    let answered = match batch {
        1 => alone(&channel, next()).await,
        _ => in_transaction(&channel, (0..batch).map(|_| next()).collect()).await,
    };
    answered.unwrap();
}

async fn connected(member: u8) -> Channel {
    let uri = format!("http://{}", address(member, 2379));
    until("etcd took a write", || async {
        let channel = Channel::from_shared(uri.clone()).unwrap().connect().await;
        let channel = channel.ok()?;
        alone(&channel, put("first")).await.ok()?;
        Some(channel)
    })
    .await
}

fn put(key: &str) -> Put {
    Put {
        key: key.as_bytes().to_vec(),
        value: vec![b'x'; VALUE_BYTES],
    }
}

async fn alone(channel: &Channel, put: Put) -> Result<Done, Status> {
    call(channel, "/etcdserverpb.KV/Put", put).await
}

async fn in_transaction(channel: &Channel, puts: Vec<Put>) -> Result<Done, Status> {
    let success = puts.into_iter().map(|put| Operation { put: Some(put) });
    let success = success.collect();
    call(channel, "/etcdserverpb.KV/Txn", Transaction { success }).await
}

/// A loopback address that nothing else uses.
fn address(member: u8, port: u16) -> String {
    format!("127.7.7.{member}:{port}")
}
