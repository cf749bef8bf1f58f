//! Cuts links with proxies, where network namespaces are not permitted.
//!
//! Peers connect to a proxy in front of each node. The proxy finds the node that connected by the
//! process which has the other end of the connection (proc(5)), so that a cut affects one node and
//! one direction, as in a network. Data on a cut link is held back and not refused, and continues
//! when the link is healed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

/// The size of one read in bytes, and the number of reads that a delayed link buffers.
const BUFFER: usize = 16 << 10;
const FAR: usize = 64;

/// The cut links and the processes of the nodes.
#[derive(Debug)]
struct Links {
    cuts: watch::Sender<BTreeSet<(u8, u8)>>,
    processes: Mutex<BTreeMap<u8, u32>>,
    /// The one-way latency of each link, by source and destination node.
    delays: Mutex<BTreeMap<(u8, u8), Duration>>,
}

/// The proxies of a cluster. They stop when this is dropped.
#[derive(Debug)]
pub struct Proxies {
    links: Arc<Links>,
    listening: Vec<JoinHandle<()>>,
}

impl Default for Proxies {
    fn default() -> Self {
        let links = Links {
            cuts: watch::Sender::new(BTreeSet::new()),
            processes: Mutex::default(),
            delays: Mutex::default(),
        };
        Self {
            links: Arc::new(links),
            listening: Vec::new(),
        }
    }
}

impl Proxies {
    /// Forwards the connections at `front` to `node`, which listens at `behind`.
    pub async fn listen_in_front_of(&mut self, node: u8, front: SocketAddr, behind: SocketAddr) {
        let listener = TcpListener::bind(front).await.unwrap();
        let links = self.links.clone();
        let listening = tokio::spawn(async move {
            while let Ok((dialled, from)) = listener.accept().await {
                let links = links.clone();
                tokio::spawn(async move {
                    let finds = links.clone();
                    let dialler = spawn_blocking(move || finds.node_of(from, front)).await;
                    let dialler = dialler.unwrap();
                    // Wait while the link is cut, as if the SYN were lost and retransmitted.
                    links.open(dialler, node).await;
                    if let Ok(answered) = TcpStream::connect(behind).await {
                        relay(dialled, answered, dialler, node, &links).await;
                    }
                });
            }
        });
        self.listening.push(listening);
    }

    /// Records a node's process ID, which identifies its connections. Call this after each start.
    pub fn set_process(&self, node: u8, pid: u32) {
        self.links.processes.lock().unwrap().insert(node, pid);
    }

    /// Cuts the link in one direction.
    pub fn cut(&self, from: u8, to: u8) {
        self.links.cuts.send_modify(|cuts| {
            cuts.insert((from, to));
        });
    }

    /// Heals all links; data that was held back continues.
    pub fn heal(&self) {
        self.links.cuts.send_modify(BTreeSet::clear);
    }

    /// Sets the one-way latency between two nodes. Connections that are already open are not
    /// affected.
    pub fn separate(&self, one: u8, other: u8, by: Duration) {
        let mut delays = self.links.delays.lock().unwrap();
        delays.extend([((one, other), by), ((other, one), by)]);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        for listening in &self.listening {
            listening.abort();
        }
    }
}

impl Links {
    /// Waits while the link is cut.
    async fn open(&self, from: u8, to: u8) {
        let mut cuts = self.cuts.subscribe();
        let _ = cuts.wait_for(|cuts| !cuts.contains(&(from, to))).await;
    }

    fn delay(&self, from: u8, to: u8) -> Duration {
        let delays = self.delays.lock().unwrap();
        delays.get(&(from, to)).copied().unwrap_or_default()
    }

    /// The number of the node that connected from `from` to `front`, or 0 if no node did.
    fn node_of(&self, from: SocketAddr, front: SocketAddr) -> u8 {
        let processes = self.processes.lock().unwrap().clone();
        let inode = inode(from, front);
        let holds = |pid: u32| inode.is_some_and(|inode| has_socket(pid, inode));
        let dialler = processes.into_iter().find(|(_, pid)| holds(*pid));
        dialler.map_or(0, |(node, _)| node)
    }
}

/// The inode of the socket that is connected from `local` to `remote` (proc(5), `/proc/net/tcp`).
/// Both must match, because other sockets, even closed ones, can have the same local address.
fn inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let addresses = format!(" {} {} ", in_table(local)?, in_table(remote)?);
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let (_, after) = table.split_once(&addresses)?;
    after.split_whitespace().nth(6)?.parse().ok()
}

/// An address as `/proc/net/tcp` writes it.
fn in_table(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else {
        return None;
    };
    let ip = u32::from_ne_bytes(address.ip().octets());
    Some(format!("{ip:08X}:{:04X}", address.port()))
}

fn has_socket(pid: u32, inode: u64) -> bool {
    let socket = format!("socket:[{inode}]");
    let open = fs::read_dir(format!("/proc/{pid}/fd"));
    open.is_ok_and(|open| {
        open.filter_map(Result::ok).any(|entry| {
            fs::read_link(entry.path()).is_ok_and(|target| target.as_os_str() == socket.as_str())
        })
    })
}

/// Forwards both directions of a connection until either ends.
async fn relay(dialled: TcpStream, answered: TcpStream, dialler: u8, node: u8, links: &Arc<Links>) {
    let _ = (dialled.set_nodelay(true), answered.set_nodelay(true));
    let (from_dialler, to_dialler) = dialled.into_split();
    let (from_node, to_node) = answered.into_split();
    tokio::select! {
        () = pass(from_dialler, to_node, (dialler, node), links) => {}
        () = pass(from_node, to_dialler, (node, dialler), links) => {}
    }
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    (sender, receiver): (u8, u8),
    links: &Links,
) {
    let delay = links.delay(sender, receiver);
    let (queue, mut on_its_way) = mpsc::channel(if delay.is_zero() { 1 } else { FAR });
    let reading = async move {
        let mut buffer = vec![0; BUFFER];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let data = buffer[..count].to_vec();
            if queue.send((Instant::now() + delay, data)).await.is_err() {
                return;
            }
        }
    };
    let writing = async {
        while let Some((arrives, data)) = on_its_way.recv().await {
            tokio::time::sleep_until(arrives).await;
            links.open(sender, receiver).await;
            if to.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    // What was read still arrives when the sender has ended.
    tokio::select! {
        () = writing => {}
        () = async { reading.await; std::future::pending().await } => {}
    }
}
