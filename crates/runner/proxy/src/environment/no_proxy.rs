//! `NO_PROXY`: the hosts that the program reaches without the proxy.

use std::net::IpAddr;

use chancery_connection::Authority;
use ipnet::IpNet;

use super::{Environment, Inputs, Variables};

pub(super) const NAMES: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// The proxies that `NO_PROXY` also turns off.
pub(crate) const PLAIN_HTTP: [&str; 4] = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The inherited entries, the loopback addresses and the cluster's nodes.
pub(crate) fn direct_hosts(inherited: &Variables, nodes: &[String]) -> Vec<String> {
    let nodes = nodes.iter().map(|node| {
        let host = node.rsplit_once(':').map_or(&**node, |(host, _)| host);
        host.trim_matches(['[', ']'])
    });
    let mut hosts = Vec::new();
    for host in entries(inherited).chain(LOOPBACK).chain(nodes) {
        if !hosts.iter().any(|known| known == host) {
            hosts.push(host.to_owned());
        }
    }
    hosts
}

fn entries(inherited: &Variables) -> impl Iterator<Item = &str> {
    let lists = NAMES.into_iter().filter_map(|name| inherited.text(name));
    (lists.flat_map(|list| list.split([',', ' ']))).filter(|entry| !entry.is_empty())
}

/// Sets `NO_PROXY` without the entries that cover a connection's host. The proxy itself applies the
/// removed entries to other hosts.
pub(super) fn set(environment: &mut Environment, inputs: &Inputs<'_>) {
    let is_dropped = |entry: &str| {
        let mut upstreams = inputs.connections.iter().flat_map(|it| &it.upstreams);
        upstreams.any(|(upstream, _)| may_cover(entry, upstream))
    };
    let mut hosts = direct_hosts(inputs.inherited, inputs.nodes);
    hosts.retain(|entry| !is_dropped(entry));
    if is_dropped(&inputs.address.ip().to_string()) {
        hosts.push(inputs.address.to_string());
    }
    for name in NAMES {
        environment.set(name, hosts.join(","));
    }
    let is_set = |name: &&str| inputs.inherited.get(name).is_some();
    if entries(inputs.inherited).any(|entry| entry == "*") {
        let removed = PLAIN_HTTP.map(|name| (name.to_owned(), None));
        environment.changes.extend(removed);
    } else if let Some(proxy) = PLAIN_HTTP.into_iter().find(is_set)
        && entries(inputs.inherited).any(is_dropped)
    {
        environment.notes.push(format!(
            "warning: NO_PROXY covered a connection's host, so that entry was removed. Plain HTTP \
             requests to the hosts that it covered go through {proxy}"
        ));
    }
}

/// Whether some client would match the entry with the host. Clients differ: some ignore the port,
/// and some match a suffix in the middle of a label.
fn may_cover(entry: &str, upstream: &Authority) -> bool {
    if let Ok(network) = entry.parse::<IpNet>() {
        return (upstream.host().parse::<IpAddr>()).is_ok_and(|ip| network.contains(&ip));
    }
    let entry = entry.split_once("://").map_or(entry, |(_, rest)| rest);
    let host = match entry.split_once(':') {
        Some((host, port)) if !port.contains(':') => host,
        _ => entry,
    };
    let suffix = host
        .trim_start_matches(['*', '.'])
        .trim_end_matches(['.', '/']);
    upstream.host().ends_with(&suffix.to_ascii_lowercase())
}
