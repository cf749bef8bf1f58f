//! The network of an isolated program: which hosts it reaches, and which it was refused.
//!
//! The program's network namespace has no route out. Its listeners are served by this process.

pub(crate) mod dns;
pub(crate) mod downloads;
pub(crate) mod gate;
pub(crate) mod hosts;
pub(crate) mod registries;
pub(crate) mod serve;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
};

use chancery_client::{reasons::ReasonCode, v1};
use chancery_connection::{ApiKind, Authority, Refusal};
use futures::future::{BoxFuture, Shared};
use http::StatusCode;
use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

use self::{
    dns::{Addresses, Query},
    downloads::Links,
    gate::{Gate, Permit},
    hosts::{HostPattern, WEB_PORTS, option_for},
    registries::Registries,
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
    /// Each host at which git should use HTTP instead of SSH, and the beginning of its URLs.
    pub git_hosts: Vec<(String, String)>,
}

/// The hosts that the program was refused.
#[derive(Clone, Debug, Default)]
pub struct BlockedHosts {
    /// Each host, and the option of `agent run` that allows it.
    pub hosts: BTreeMap<String, String>,
    /// Whether there were too many to list.
    pub is_truncated: bool,
}

/// Receives a host when it is first refused, and the option that allows it.
pub type OnBlocked = Box<dyn Fn(&str, &str) + Send + Sync>;

pub(crate) struct Policy {
    /// The hosts that the user has named.
    named: Mutex<Vec<HostPattern>>,
    /// The allowed hosts that must pass a check before their first use, each with its pending
    /// check. If a check returns false, the host is removed from `named`, and so is no longer
    /// allowed.
    unchecked: Mutex<Vec<(HostPattern, Shared<BoxFuture<'static, bool>>)>>,
    nodes: Vec<Authority>,
    /// The agent's grants as of the gate's last check.
    confirmed: Mutex<Vec<v1::Grant>>,
    /// The connections that may still be open.
    open: Mutex<Vec<(Authority, Weak<CancellationToken>)>>,
    addresses: Mutex<Addresses>,
    blocked: Mutex<BlockedHosts>,
    on_blocked: OnceLock<OnBlocked>,
    gate: Gate,
    pub(crate) links: Arc<Links>,
    pub(crate) registries: Registries,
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
        // This includes grants that begin later, because only the user opens a port during the run.
        let services = table
            .grants()
            .iter()
            .filter_map(|it| HostPattern::of_audience(&it.audience));
        let all: Vec<_> = services.chain(upstreams(table)).chain(named).collect();
        let ports = all.iter().flat_map(HostPattern::ports).copied();
        let mut ports: BTreeSet<_> = ports.chain(WEB_PORTS).chain([SSH_PORT]).collect();
        let proxy_port = (PROXY_PORT..u16::MAX)
            .find(|it| !ports.contains(it))
            .unwrap_or(PROXY_PORT);
        ports.insert(proxy_port);
        let addresses: BTreeSet<_> = all.iter().filter_map(HostPattern::address).collect();
        Self {
            named: Mutex::new(hosts.to_vec()),
            unchecked: Mutex::default(),
            nodes,
            confirmed: Mutex::default(),
            open: Mutex::default(),
            on_blocked: OnceLock::new(),
            addresses: Mutex::default(),
            blocked: Mutex::default(),
            gate: Gate::default(),
            links: Arc::default(),
            registries: Registries::default(),
            plan: NetworkPlan {
                ports: ports.into_iter().collect(),
                addresses: addresses
                    .into_iter()
                    .chain([OWN_ADDRESS])
                    .map(IpAddr::V4)
                    .collect(),
                replaced: Vec::new(),
                git_hosts: git_hosts(hosts, table),
            },
            proxy_port,
        }
    }

    /// The hosts that the program reaches without a gateway, given these grants.
    fn direct(&self, grants: &[v1::Grant]) -> Vec<HostPattern> {
        let now = OffsetDateTime::now_utc().unix_timestamp().unsigned_abs();
        let valid = grants
            .iter()
            .filter(|it| it.from <= now && (it.until == 0 || now < it.until));
        let mut hosts = self.named.lock().clone();
        hosts.extend(self.nodes.iter().map(HostPattern::exact));
        hosts.extend(valid.filter_map(|it| HostPattern::of_audience(&it.audience)));
        hosts
    }

    /// Resets each open connection that neither a grant nor an option allows any more.
    fn close_disallowed(&self) {
        let allowed = self.direct(&self.confirmed.lock());
        self.open.lock().retain(|(target, cut)| {
            let cut = cut.upgrade();
            if let Some(cut) = &cut
                && !allowed.iter().any(|it| it.matches(target))
            {
                cut.cancel();
            }
            cut.is_some()
        });
    }

    /// Whether the program may reach a host only to follow download links.
    pub(crate) fn only_downloads_from(&self, table: &Table, target: &Authority) -> bool {
        self.links.has_host(target)
            && !self
                .direct(table.grants())
                .iter()
                .any(|it| it.matches(target))
    }

    /// Decides on a tunnel to a host that belongs to none of the agent's connections.
    pub(crate) async fn permit(
        &self,
        table: &Table,
        target: Option<&Authority>,
    ) -> Result<Permit, Refusal> {
        let target = target.ok_or_else(|| {
            blocked("an isolated run reaches only host names and IPv4 addresses".to_owned())
        })?;
        self.permit_if(table, target, |it| !it.only_downloads())
            .await
    }

    /// Decides on a connection to `target`, by the allowed hosts that `apply`.
    async fn permit_if(
        &self,
        table: &Table,
        target: &Authority,
        apply: fn(&HostPattern) -> bool,
    ) -> Result<Permit, Refusal> {
        let matching = |grants: &[v1::Grant]| {
            let mut hosts = self.direct(grants);
            hosts.retain(|it| it.matches(target) && apply(it));
            if hosts.is_empty() {
                self.record_blocked(target);
                let option = option_for(target);
                return Err(blocked(format!(
                    "this isolated run may not reach `{target}`: the user can allow it with {option}"
                )));
            }
            Ok(hosts)
        };
        self.check_first_use(target).await;
        matching(table.grants())?;
        let mut permit = self.gate.admit().await?;
        self.open
            .lock()
            .push((target.clone(), Arc::downgrade(&permit.cut)));
        // The table can be ten seconds old.
        let confirmed = self.confirmed.lock().clone();
        // Anybody may own a name under a wildcard, and point it at this machine.
        permit.allows_local = matching(&confirmed)?.iter().any(|it| !it.is_wildcard());
        Ok(permit)
    }

    async fn check_first_use(&self, target: &Authority) {
        let found = (self.unchecked.lock().iter())
            .find(|it| it.0.matches(target))
            .cloned();
        if let Some((host, check)) = found {
            let has_passed = check.await;
            let mut unchecked = self.unchecked.lock();
            // If the check failed, remove the host from the allowed hosts (`named`). Several
            // connections may await the same check, so do this only while the host is still in
            // `unchecked`. Otherwise a late connection could remove a host that the user has just
            // allowed again.
            if !has_passed && unchecked.iter().any(|it| it.0 == host) {
                self.named.lock().retain(|it| *it != host);
            }
            unchecked.retain(|it| it.0 != host);
        }
    }

    fn resolve(&self, table: &Table, query: &Query<'_>) -> Option<Ipv4Addr> {
        let target = query.host.as_ref()?;
        let host = target.host();
        if upstreams(table)
            .chain(self.direct(table.grants()))
            .any(|it| it.has_host(host))
            && host != "localhost"
            || self.links.has_host(target)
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
        if blocked.hosts.contains_key(&host) {
            return;
        }
        if blocked.hosts.len() == MAX_BLOCKED {
            blocked.is_truncated = true;
            return;
        }
        let option = option_for(target);
        if let Some(report) = self.on_blocked.get() {
            report(&host, &option);
        }
        blocked.hosts.insert(host, option);
    }
}

fn blocked(message: String) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, ReasonCode::HOST_BLOCKED, message)
}

fn upstreams(table: &Table) -> impl Iterator<Item = HostPattern> {
    let upstreams = table.connections.iter().flat_map(|it| &it.upstreams);
    upstreams.map(|(it, _)| HostPattern::exact(it))
}

/// The connections' hosts that may serve git, unless the user has opened another port of one, as for SSH.
fn git_hosts(named: &[HostPattern], table: &Table) -> Vec<(String, String)> {
    let has_other_port = |host: &str| {
        named
            .iter()
            .any(|it| it.has_host(host) && it.ports() != WEB_PORTS)
    };
    let connections = table
        .connections
        .iter()
        .filter(|it| matches!(it.kind, ApiKind::GitHub | ApiKind::Http));
    let mut hosts = BTreeMap::new();
    for connection in connections {
        for (upstream, _) in connection
            .upstreams
            .iter()
            .filter(|it| !has_other_port(it.0.host()))
        {
            let url = match connection.plain_upstreams.contains(upstream) {
                true => format!("http://{}:{}/", upstream.host(), upstream.port()),
                false => format!("https://{upstream}/"),
            };
            hosts.entry(upstream.host().to_owned()).or_insert(url);
        }
    }
    hosts.into_iter().collect()
}
