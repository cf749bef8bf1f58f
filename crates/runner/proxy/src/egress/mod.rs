//! The network of an isolated program: which hosts it reaches, and which it was refused.
//!
//! The program's network namespace has no route out. Its listeners are served by this process.

pub(crate) mod dns;
pub(crate) mod gate;
pub(crate) mod hosts;
pub(crate) mod serve;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
};

use chancery_connection::{Authority, Refusal};
use http::StatusCode;
use parking_lot::Mutex;
use time::OffsetDateTime;

use self::{
    dns::{Addresses, Query},
    gate::{Gate, Permit},
    hosts::{HostPattern, WEB_PORTS, option_for},
};
use crate::{Variables, catalog::Table};

/// The proxy's port inside the namespace, unless a reachable host uses it.
const PROXY_PORT: u16 = 17410;
/// Always open, so that a blocked `git push` over SSH appears in the summary.
const SSH_PORT: u16 = 22;
/// The dummy address of RFC 7600. With only loopback addresses, `AI_ADDRCONFIG` lookups for IPv4 fail.
const OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const MAX_BLOCKED: usize = 50;

/// The settings of an isolated run.
#[derive(Clone, Copy)]
pub struct Isolation<'a> {
    /// The hosts that the run names.
    pub hosts: &'a [HostPattern],
    /// The inherited variables that reach the program.
    pub passed: &'a Variables,
}

/// What the proxy needs inside the program's namespaces.
#[derive(Clone, Debug, Default)]
pub struct NetworkPlan {
    /// The TCP ports to listen on, at every address.
    pub ports: Vec<u16>,
    /// The addresses to add to the loopback interface.
    pub addresses: Vec<IpAddr>,
    /// Each of the system's trust stores, and the file that replaces it.
    pub replaced: Vec<(PathBuf, PathBuf)>,
}

/// The hosts that the program was refused.
#[derive(Clone, Debug, Default)]
pub struct BlockedHosts {
    /// Each host, and the option of `agent run` that allows it.
    pub hosts: BTreeMap<String, String>,
    /// Whether there were too many to list.
    pub is_truncated: bool,
}

pub(crate) struct Policy {
    /// The hosts that the run names, and the cluster's nodes.
    named: Vec<HostPattern>,
    nodes: Vec<Authority>,
    addresses: Mutex<Addresses>,
    blocked: Mutex<BlockedHosts>,
    gate: Arc<Gate>,
    plan: NetworkPlan,
    pub(crate) proxy_port: u16,
}

impl Policy {
    pub(crate) fn new(hosts: &[HostPattern], nodes: &[String], table: &Table) -> Self {
        let nodes: Vec<Authority> = nodes.iter().filter_map(|it| it.parse().ok()).collect();
        let named: Vec<_> = hosts
            .iter()
            .cloned()
            .chain(nodes.iter().map(HostPattern::exact))
            .collect();
        // This includes grants that begin later, because no port can be opened during the run.
        let services = table
            .grants()
            .iter()
            .filter_map(|it| HostPattern::of_audience(&it.audience));
        let all: Vec<_> = services
            .chain(upstreams(table))
            .chain(named.clone())
            .collect();
        let ports = all.iter().flat_map(HostPattern::ports).copied();
        let mut ports: BTreeSet<_> = ports.chain(WEB_PORTS).chain([SSH_PORT]).collect();
        let proxy_port = (PROXY_PORT..u16::MAX)
            .find(|it| !ports.contains(it))
            .unwrap_or(PROXY_PORT);
        ports.insert(proxy_port);
        let addresses: BTreeSet<_> = (all.iter().filter_map(HostPattern::address))
            .filter(|it| {
                !(it.is_loopback() || it.is_unspecified() || it.is_multicast() || it.is_broadcast())
            })
            .collect();
        Self {
            named,
            nodes,
            addresses: Mutex::default(),
            blocked: Mutex::default(),
            gate: Arc::default(),
            plan: NetworkPlan {
                ports: ports.into_iter().collect(),
                addresses: addresses
                    .into_iter()
                    .chain([OWN_ADDRESS])
                    .map(IpAddr::V4)
                    .collect(),
                replaced: Vec::new(),
            },
            proxy_port,
        }
    }

    /// The hosts that the program reaches without a gateway.
    fn direct<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = HostPattern> + 'a {
        let now = OffsetDateTime::now_utc().unix_timestamp().unsigned_abs();
        let valid = table
            .grants()
            .iter()
            .filter(move |it| it.from <= now && (it.until == 0 || now < it.until));
        let services = valid.filter_map(|it| HostPattern::of_audience(&it.audience));
        self.named.iter().cloned().chain(services)
    }

    /// Decides on a connection to a host that belongs to none of the agent's connections.
    pub(crate) async fn permit(
        &self,
        table: &Table,
        target: Option<&Authority>,
    ) -> Result<Permit, Refusal> {
        let refusal = |message| Refusal::new(StatusCode::FORBIDDEN, "HOST_BLOCKED", message);
        let Some(target) = target else {
            return Err(refusal(
                "an isolated run reaches only host names and IPv4 addresses".to_owned(),
            ));
        };
        let matching: Vec<_> = self.direct(table).filter(|it| it.matches(target)).collect();
        if matching.is_empty() {
            self.record_blocked(target);
            let option = option_for(target);
            return Err(refusal(format!(
                "this isolated run may not reach `{target}`: start it with {option}"
            )));
        }
        let mut permit = self.gate.admit().await?;
        // Anybody may own a name under a wildcard, and point it at this machine.
        permit.allows_local = matching.iter().any(|it| !it.is_wildcard());
        Ok(permit)
    }

    fn resolve(&self, table: &Table, query: &Query<'_>) -> Option<Ipv4Addr> {
        let target = query.host.as_ref()?;
        let host = target.host();
        if upstreams(table)
            .chain(self.direct(table))
            .any(|it| it.has_host(host))
            && host != "localhost"
        {
            return self.addresses.lock().assign(host);
        }
        // RFC 6761 §6.3.
        if host.rsplit('.').next() == Some("localhost") {
            return Some(Ipv4Addr::LOCALHOST);
        }
        if query.is_for_address() {
            self.record_blocked(target);
        }
        None
    }

    fn record_blocked(&self, target: &Authority) {
        let (mut blocked, host) = (self.blocked.lock(), target.to_string());
        if blocked.hosts.len() < MAX_BLOCKED {
            blocked.hosts.insert(host, option_for(target));
        } else if !blocked.hosts.contains_key(&host) {
            blocked.is_truncated = true;
        }
    }
}

fn upstreams(table: &Table) -> impl Iterator<Item = HostPattern> {
    let upstreams = table.connections.iter().flat_map(|it| &it.upstreams);
    upstreams.map(|(it, _)| HostPattern::exact(it))
}
