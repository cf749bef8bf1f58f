//! A network whose links can be cut: each node has a network namespace, and a link of its own to a
//! switch, which drops packets as the test says.
//!
//! ```text
//! harness ──┐             ┌── n1
//!           ├── switch ───┼── n2     every line is a pair of veth; a cut is a rule
//!           ┘             └── n3     of the switch, for one direction
//! ```
//!
//! Needs permission to create namespaces. Without it, [`super::Proxies`] are used.

use std::{collections::BTreeSet, net::Ipv4Addr, path::Path, process::Command, sync::Mutex};

use chancery_testing::Lease;

/// The last byte of the test process's IP address. Nodes use their numbers, from 1.
pub const HARNESS: u8 = 200;
/// The last byte of the switch's IP address, which is the same on every link.
const SWITCH: u8 = 254;

/// The MTU of a link that drops large packets, in bytes.
const NARROW_MTU: u32 = 1_300;

/// The lease namespace for subnet numbers.
const SUBNET: &str = "namespace subnet";
/// The beginning of the names of namespaces and links; the subnet follows. A link's name has at
/// most 15 bytes.
const PREFIX: &str = "chanc";

/// A switch and the links to it. Removed when this is dropped.
#[derive(Debug)]
pub struct Namespaces {
    name: String,
    /// The third byte of every address.
    subnet: u8,
    cuts: Mutex<BTreeSet<(u8, u8)>>,
    /// The nodes whose large packets are lost.
    narrow: Mutex<BTreeSet<u8>>,
    /// Keeps other tests from using this subnet, and the namespace names derived from it.
    _lease: Lease,
}

impl Namespaces {
    /// Creates a network with the harness on it; `None` where that is not permitted.
    #[must_use]
    pub fn set_up() -> Option<Self> {
        sweep();
        let (subnet, lease) = lease_subnet()?;
        let network = Self {
            name: format!("{PREFIX}{subnet}"),
            subnet,
            cuts: Mutex::default(),
            narrow: Mutex::default(),
            _lease: lease,
        };
        // The first `ip netns add` on a machine mounts /run/netns; two at once can hide each other's.
        let adding = Lease::take("first namespace");
        let is_added = run("ip", &["netns", "add", &network.namespace(SWITCH)]);
        drop(adding);
        if !is_added {
            return None;
        }
        let forward = "net.ipv4.ip_forward=1";
        network.within_switch(&["sysctl", "-qw", forward]);
        // This lets a rule recognize the switch's own errors by their source address.
        let named = "net.ipv4.icmp_errors_use_inbound_ifaddr=1";
        network.within_switch(&["sysctl", "-qw", named]);
        network.within_switch(&["ip", "link", "set", "lo", "up"]);
        network.connect(HARNESS);
        Some(network)
    }

    /// Creates the link of a node.
    pub fn connect(&self, number: u8) {
        let (line, plug) = (self.line(number), self.plug(number));
        let switch = self.namespace(SWITCH);
        let at_switch = ["type", "veth", "peer", "name", &plug, "netns", &switch];
        let switch_address = format!("{}/32", self.address(SWITCH));
        let (own, gateway) = (
            self.address(number).to_string(),
            self.address(SWITCH).to_string(),
        );
        let network = format!("198.18.{}.0/24", self.subnet);
        if number == HARNESS {
            must("ip", &[&["link", "add", &line], &at_switch[..]].concat());
        } else {
            let namespace = self.namespace(number);
            must("ip", &["netns", "add", &namespace]);
            let add = ["link", "add", &line, "netns", &namespace];
            must("ip", &[&add, &at_switch[..]].concat());
            self.ip(number, &["link", "set", "lo", "up"]);
        }
        self.ip(number, &["addr", "add", &format!("{own}/32"), "dev", &line]);
        self.ip(number, &["link", "set", &line, "up"]);
        self.within_switch(&["ip", "addr", "add", &switch_address, "dev", &plug]);
        self.within_switch(&["ip", "link", "set", &plug, "up"]);
        self.within_switch(&["ip", "route", "add", &own, "dev", &plug]);
        self.ip(
            number,
            &["route", "add", &gateway, "dev", &line, "src", &own],
        );
        self.ip(
            number,
            &["route", "add", &network, "via", &gateway, "src", &own],
        );
    }

    /// The address of a node, or of the harness, by its number.
    #[must_use]
    pub const fn address(&self, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, number)
    }

    /// The command and arguments that run a process in a node's namespace.
    #[must_use]
    pub fn enter(&self, number: u8) -> Vec<String> {
        let namespace = format!("--net=/run/netns/{}", self.namespace(number));
        vec!["nsenter".to_owned(), namespace]
    }

    /// Cuts the link from one node to another; the other direction is not affected.
    pub fn cut(&self, from: u8, to: u8) {
        if self.cuts.lock().unwrap().insert((from, to)) {
            self.rule("add", from, to);
        }
    }

    /// Drops the packets of `from` to other nodes that have more than 1,300 bytes, without any
    /// error to the sender, like a VPN with a smaller MTU behind a firewall that drops ICMP.
    pub fn lose_large_packets(&self, from: u8) {
        if !self.narrow.lock().unwrap().insert(from) {
            return;
        }
        let (table, mtu) = (table(from), NARROW_MTU.to_string());
        for to in (1..HARNESS).filter(|to| *to != from && self.exists(*to)) {
            let (address, plug) = (self.address(to).to_string(), self.plug(to));
            let route = ["ip", "route", "replace", &address, "dev", &plug];
            let narrow = ["mtu", "lock", &mtu, "table", &table];
            self.within_switch(&[&route[..], &narrow].concat());
        }
        self.narrowing("add", from);
    }

    fn narrowing(&self, verb: &str, from: u8) {
        let sender = self.address(from).to_string();
        let switch = self.address(SWITCH).to_string();
        let rule = ["ip", "rule", verb, "from"];
        let (route, silence) = (
            [&sender, "lookup", &table(from)],
            [&switch, "to", &sender, "blackhole"],
        );
        self.within_switch(&[&rule[..], &route].concat());
        self.within_switch(&[&rule[..], &silence].concat());
    }

    /// Heals all links.
    pub fn heal(&self) {
        for from in std::mem::take(&mut *self.narrow.lock().unwrap()) {
            self.narrowing("del", from);
        }
        for (from, to) in std::mem::take(&mut *self.cuts.lock().unwrap()) {
            self.rule("del", from, to);
        }
    }

    /// Limits the link to a node to `kilobits` per second; `None` removes the limit.
    pub fn throttle(&self, number: u8, kilobits: Option<u32>) {
        let plug = self.plug(number);
        let line = ["tc", "qdisc"];
        match kilobits {
            Some(rate) => {
                let rate = format!("{rate}kbit");
                let bucket = [
                    "root", "tbf", "rate", &rate, "burst", "16kb", "latency", "400ms",
                ];
                self.within_switch(&[&line[..], &["replace", "dev", &plug], &bucket].concat());
            }
            None => {
                self.within_switch(&[&line[..], &["del", "dev", &plug, "root"]].concat());
            }
        }
    }

    /// Adds an nftables rule for the packets that a node receives, such as `tcp dport 7412 drop`.
    pub fn filter_incoming(&self, number: u8, rule: &str) {
        let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
        let enter = format!("--net=/run/netns/{}", self.namespace(number));
        let table = format!("table inet test {{ {chain}; }}");
        must("nsenter", &[&enter, "nft", &table]);
    }

    fn rule(&self, verb: &str, from: u8, to: u8) {
        let (from, to) = (self.address(from).to_string(), self.address(to).to_string());
        let rule = ["ip", "rule", verb, "from", &from, "to", &to, "blackhole"];
        self.within_switch(&rule);
    }

    fn ip(&self, number: u8, arguments: &[&str]) {
        if number == HARNESS {
            must("ip", arguments);
        } else {
            must(
                "ip",
                &[&["-n", &self.namespace(number)], arguments].concat(),
            );
        }
    }

    fn within_switch(&self, command: &[&str]) {
        let enter = format!("--net=/run/netns/{}", self.namespace(SWITCH));
        must("nsenter", &[&[enter.as_str()], command].concat());
    }

    fn exists(&self, number: u8) -> bool {
        Path::new("/run/netns")
            .join(self.namespace(number))
            .exists()
    }

    fn namespace(&self, number: u8) -> String {
        format!("{}n{number}", self.name)
    }

    fn line(&self, number: u8) -> String {
        format!("{}l{number}", self.name)
    }

    fn plug(&self, number: u8) -> String {
        format!("{}p{number}", self.name)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // A link is removed with either of its ends.
        let mut all = vec![SWITCH];
        all.extend(1..HARNESS);
        for number in all {
            if self.exists(number) {
                run("ip", &["netns", "del", &self.namespace(number)]);
            }
        }
    }
}

/// The switch's routing table for the packets of one node.
fn table(from: u8) -> String {
    (100 + u32::from(from)).to_string()
}

/// Reserves the third byte of a subnet that this machine does not use. `None` without `ip`.
fn lease_subnet() -> Option<(u8, Lease)> {
    let routes = Command::new("ip").args(["-4", "route"]).output().ok()?;
    let routes = String::from_utf8_lossy(&routes.stdout);
    let (subnet, lease) = Lease::any(SUBNET, 0..256, |subnet| {
        !routes.contains(&format!("198.18.{subnet}."))
            && namespaces().all(|(other, _)| other != subnet)
    });
    Some((u8::try_from(subnet).unwrap(), lease))
}

/// The subnet and the name of each namespace of any test.
fn namespaces() -> impl Iterator<Item = (u16, String)> {
    let entries = std::fs::read_dir("/run/netns")
        .into_iter()
        .flatten()
        .flatten();
    entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let (subnet, _) = name.strip_prefix(PREFIX)?.split_once('n')?;
        Some((subnet.parse().ok()?, name))
    })
}

/// Removes the network namespaces that killed test processes left behind.
fn sweep() {
    for (subnet, name) in namespaces() {
        if let Some(_abandoned) = Lease::try_take(&format!("{SUBNET}/{subnet}")) {
            run("ip", &["netns", "del", &name]);
        }
    }
}

fn run(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output();
    output.is_ok_and(|output| output.status.success())
}

fn must(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{program} {}: {said}",
        arguments.join(" ")
    );
}
