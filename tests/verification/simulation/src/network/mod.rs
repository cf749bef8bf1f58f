//! A network on one thread. Connections are streams of segments, which have a latency, wait while
//! their link is cut, and are never lost within a connection, like in TCP. Segments of different
//! connections overtake each other.

mod stream;
mod wires;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    io,
    net::{Ipv4Addr, SocketAddr},
    ops::Range,
    sync::Arc,
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;

use self::{
    stream::Stream,
    wires::{Listener, Wires},
};
pub use self::{
    stream::Wire,
    wires::{Impairment, OpenConnections},
};

/// Which of a node's two listeners a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// For other nodes.
    Peers,
    /// For clients.
    Api,
}

/// The network of a cluster.
#[derive(Clone)]
pub struct Network {
    wires: Arc<Mutex<Wires>>,
}

impl Network {
    pub fn new(seed: u64, latency_us: Range<u64>) -> Self {
        let wires = Wires {
            now_us: 0,
            random: fastrand::Rng::with_seed(seed),
            pipes: BTreeMap::new(),
            next_pipe: 0,
            due: BinaryHeap::new(),
            sent: 0,
            listeners: BTreeMap::new(),
            cut: BTreeSet::new(),
            impaired: BTreeMap::new(),
            narrow: BTreeSet::new(),
            firewalls: BTreeMap::new(),
            bandwidths: BTreeMap::new(),
            latency_us,
            unplugged: BTreeSet::new(),
            held: BTreeSet::new(),
        };
        Self {
            wires: Arc::new(Mutex::new(wires)),
        }
    }

    /// Delivers everything that is due by `now_us`. Returns the number of segments sent so far.
    pub fn deliver(&self, now_us: u64) -> u64 {
        let mut woken = Vec::new();
        let mut wires = self.wires.lock();
        wires.now_us = now_us;
        while let Some(Reverse((due, _, id))) = wires.due.peek().copied() {
            if due > now_us {
                break;
            }
            wires.due.pop();
            woken.extend(wires.arrive(id));
        }
        let sent = wires.sent;
        drop(wires);
        woken.into_iter().for_each(Waker::wake);
        sent
    }

    /// Cuts one direction of a link.
    pub fn cut(&self, from: u64, to: u64) {
        self.wires.lock().cut.insert((from, to));
    }

    pub fn heal_link(&self, from: u64, to: u64) {
        let mut wires = self.wires.lock();
        wires.cut.remove(&(from, to));
        wires.resume();
    }

    /// Impairs one direction of a link.
    pub fn impair(&self, from: u64, to: u64, impairment: Impairment) {
        self.wires.lock().impaired.insert((from, to), impairment);
    }

    pub fn relieve(&self, from: u64, to: u64) {
        self.wires.lock().impaired.remove(&(from, to));
    }

    /// Loses large packets in one direction of a link.
    pub fn narrow(&self, from: u64, to: u64) {
        self.wires.lock().narrow.insert((from, to));
    }

    pub fn widen(&self, from: u64, to: u64) {
        let mut wires = self.wires.lock();
        wires.narrow.remove(&(from, to));
        wires.widen();
    }

    /// Keeps `from` from connecting to `to`. Connections in the other direction still work.
    pub fn block(&self, from: u64, to: u64, open: OpenConnections) {
        let mut wires = self.wires.lock();
        wires.firewalls.insert((from, to), open);
        if open == OpenConnections::Reset {
            let pipes = wires.pipes.iter();
            let opened = pipes.filter(|(_, pipe)| pipe.ends() == (from, to));
            for id in Vec::from_iter(opened.map(|(id, _)| *id)) {
                wires.close(id);
            }
        }
        wires.resume();
    }

    pub fn unblock(&self, from: u64, to: u64) {
        let mut wires = self.wires.lock();
        wires.firewalls.remove(&(from, to));
        wires.resume();
    }

    /// Limits each connection on one direction of a link to `kilobits` a second. Send buffers have
    /// no limit, so a ping waits for everything that was written before it.
    pub fn limit_bandwidth(&self, from: u64, to: u64, kilobits: u64) {
        self.wires.lock().bandwidths.insert((from, to), kilobits);
    }

    pub fn restore_bandwidth(&self, from: u64, to: u64) {
        self.wires.lock().speed_up((from, to));
    }

    pub fn heal_all_links(&self) {
        let mut wires = self.wires.lock();
        wires.cut.clear();
        wires.impaired.clear();
        wires.narrow.clear();
        wires.firewalls.clear();
        for link in std::mem::take(&mut wires.bandwidths).into_keys() {
            wires.speed_up(link);
        }
        for node in std::mem::take(&mut wires.held) {
            wires.read_on(node);
        }
        wires.widen();
    }

    /// Holds back the data for a machine whose process is stopped.
    pub fn hold(&self, node: u64) {
        self.wires.lock().held.insert(node);
    }

    /// Delivers held data when the process continues or another one starts.
    pub fn release(&self, node: u64) {
        let mut wires = self.wires.lock();
        if wires.held.remove(&node) {
            wires.read_on(node);
        }
    }

    /// Closes every connection between two nodes.
    pub fn reset(&self, one: u64, other: u64) {
        let mut wires = self.wires.lock();
        let between: Vec<u64> = wires
            .pipes
            .iter()
            .filter(|(_, pipe)| {
                (pipe.from, pipe.to) == (one, other) || (pipe.from, pipe.to) == (other, one)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in between {
            wires.close(id);
        }
    }

    /// Ends the connections of a process. After a power loss the other side does not notice before
    /// the machine is back.
    pub fn crash(&self, node: u64, without_power: bool) {
        let mut wires = self.wires.lock();
        let ports = [Port::Peers, Port::Api];
        let listeners = ports.map(|port| wires.listeners.remove(&(node, port)));
        if without_power {
            wires.unplugged.insert(node);
            for pipe in wires.pipes.values_mut() {
                pipe.is_silent |= pipe.from == node;
            }
        }
        drop(wires);
        // Connections that were not accepted end here.
        drop(listeners);
    }

    /// Restores a machine's power: peers that still wait on its old connections see them closed.
    pub fn plug_in(&self, node: u64) {
        let mut wires = self.wires.lock();
        wires.unplugged.remove(&node);
        let previous: Vec<u64> = wires
            .pipes
            .iter()
            .filter(|(_, pipe)| pipe.from == node && pipe.is_silent)
            .map(|(id, _)| *id)
            .collect();
        for id in previous {
            wires.send(id, None);
        }
        wires.resume();
    }

    /// Creates a listener of a node.
    pub fn listen(&self, node: u64, port: Port) -> Arc<Wire> {
        let mut wires = self.wires.lock();
        let previous = wires.listeners.insert((node, port), Listener::default());
        drop(wires);
        drop(previous);
        Arc::new(self.wire(node, port))
    }

    /// The network end of a machine that does not listen.
    pub fn plug(&self, machine: u64) -> Wire {
        self.wire(machine, Port::Api)
    }

    fn wire(&self, node: u64, port: Port) -> Wire {
        let network = self.clone();
        Wire {
            node,
            port,
            network,
        }
    }

    fn round_trip(&self, from: u64, to: u64) -> Option<Duration> {
        let mut wires = self.wires.lock();
        let is_blocked = wires.firewalls.contains_key(&(from, to));
        if is_blocked || wires.is_cut(from, to) || wires.is_cut(to, from) {
            return None;
        }
        let us = wires.latency(from, to, false) + wires.latency(to, from, false);
        Some(Duration::from_micros(us))
    }

    fn connect(&self, from: u64, (to, port): (u64, Port)) -> io::Result<Stream> {
        let mut wires = self.wires.lock();
        if !wires.listeners.contains_key(&(to, port)) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (there, back) = (wires.pipe(from, to), wires.pipe(to, from));
        if let Some(pipe) = wires.pipes.get_mut(&back) {
            pipe.is_of_asker = true;
        }
        let end = |write, read| Stream {
            network: self.clone(),
            write,
            read,
            peer: from,
        };
        let mut acceptor = None;
        if let Some(listener) = wires.listeners.get_mut(&(to, port)) {
            listener.incoming.push_back(end(back, there));
            acceptor = listener.acceptor.take();
        }
        drop(wires);
        acceptor.into_iter().for_each(Waker::wake);
        Ok(end(there, back))
    }
}

/// The address of a node's listener.
pub fn address_of(node: u64, port: Port) -> String {
    match port {
        Port::Peers => format!("node-{node}:7412"),
        Port::Api => format!("node-{node}:7411"),
    }
}

/// The peer address of a pool replica, which must be an IP address.
pub fn replica_address(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 1, (node >> 8) as u8, node as u8], 7412))
}

fn parse_address(address: &str) -> Option<(u64, Port)> {
    let (host, port) = address.split_once(':')?;
    let port = if port == "7411" {
        Port::Api
    } else {
        Port::Peers
    };
    match host.parse::<Ipv4Addr>() {
        Ok(ip) => Some(((ip.to_bits() & 0xffff).into(), port)),
        Err(_) => Some((host.strip_prefix("node-")?.parse().ok()?, port)),
    }
}
