//! The task that learns the members, probes them, and chooses the node that a client prefers.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use chancery_revocation::BootTime;
use chancery_wire::v1::{self, membership_service_client::MembershipServiceClient};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    Progress,
    list::{Member, MemberList},
};
use crate::{
    call::jitter,
    clock::SystemClock,
    endpoints::{Endpoints, Node},
};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The initial pause between membership polls while calls fail. It doubles up to `MAX_BACKOFF`.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);
/// How long a new client waits for its first seed before it probes the other nodes too.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before the first probes, which spares short-lived programs their TLS handshakes.
const PROBE_DELAY: Duration = Duration::from_secs(2);
/// How long a successful probe is valid.
const PROBE_LIFETIME: Duration = Duration::from_secs(600);
/// A member that seems distant may only have been busy, as a new one is with the probes of all
/// clients. If the client would prefer it otherwise, it is probed again after each of these pauses.
const DISTANT_RETRIES: [Duration; 3] = [
    Duration::from_secs(5),
    Duration::from_secs(30),
    Duration::from_secs(120),
];
/// A client picks randomly among members whose round-trip time is within this of the shortest.
const LATENCY_WINDOW: Duration = Duration::from_millis(15);
/// How many nearby members a client needs: the one that it calls, and two for failover.
const NEARBY_MEMBERS: usize = 3;

/// The outcome of `ListMembers` at one node.
enum Reply {
    /// The member list, and the round-trip time of the request.
    Members(v1::ListMembersResponse, Duration),
    /// The node did not reply in time. It may be overloaded or unreachable.
    TimedOut,
    Failed,
}

/// What is known about an address.
#[derive(Clone, Copy)]
enum Contact {
    /// The node responded, with this round-trip time.
    Reachable(Duration),
    Unreachable,
}

#[derive(Default)]
pub(super) struct Tracker {
    seeds: Vec<String>,
    directory: Option<PathBuf>,
    list: Option<MemberList>,
    saved: Option<MemberList>,
    contacts: BTreeMap<String, (Contact, BootTime)>,
    /// The addresses that were not ready for new clients at the last contact.
    unready: BTreeSet<String>,
    /// How often each member was probed since it was first reached.
    repeated_probes: BTreeMap<String, usize>,
    /// Orders the members differently for each client (rendezvous hashing), so that a change of
    /// the membership moves few clients.
    rank: RandomState,
}

impl Tracker {
    /// Loads the saved members, so that the first call skips seeds that were removed.
    pub(super) fn new(endpoints: &Endpoints, directory: Option<PathBuf>) -> Self {
        let seeds = endpoints.membership.seeds.clone();
        let saved = (directory.as_ref()).and_then(|path| MemberList::load(path, &seeds));
        let saved = saved.filter(|list| endpoints.seen.allows(list.cluster_id));
        if let Some(saved) = &saved {
            endpoints.set_addresses(&saved.endpoints());
        }
        Self {
            seeds,
            directory,
            list: saved.clone(),
            saved,
            ..Self::default()
        }
    }

    pub(super) async fn run(mut self, endpoints: Weak<Endpoints>, refresh: Arc<Notify>) {
        if let Some(endpoints) = endpoints.upgrade()
            && !matches!(
                timeout(FIRST_POLL_TIMEOUT, self.poll(&endpoints)).await,
                Ok(Some(_))
            )
        {
            self.probe_members(&endpoints, true).await;
            endpoints.membership.advance(Progress::Asked);
        }
        let (mut pause, mut backoff) = (PROBE_DELAY, MIN_INTERVAL);
        loop {
            let Some(preferred) = endpoints.upgrade().and_then(|it| it.preferred()) else {
                return;
            };
            // Holding the node would keep its connection open.
            let announcements = preferred.announcements.clone();
            drop(preferred);
            let is_regular = tokio::select! {
                biased;
                () = refresh.notified() => false,
                () = announcements.changed() => false,
                () = sleep(pause) => true,
            };
            if is_regular {
                backoff = MIN_INTERVAL;
            }
            let Some(endpoints) = endpoints.upgrade() else {
                return;
            };
            self.update(&endpoints, is_regular).await;
            endpoints.membership.advance(Progress::Chosen);
            drop(endpoints);
            // While calls keep failing, polls must not add to the cluster's load.
            let spread = |time: Duration| time * (768 + u32::from(jitter())) / 1024;
            sleep(spread(backoff)).await;
            pause = spread(POLL_INTERVAL - backoff);
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn update(&mut self, endpoints: &Endpoints, is_regular: bool) {
        let reported = self.report();
        let current = match is_regular.then(|| self.confirmed(endpoints)).flatten() {
            Some(address) => Some(address),
            None => self.poll(endpoints).await,
        };
        self.probe_members(endpoints, current.is_none()).await;
        // Send the updated report to the current node, and then to the node that the client moves
        // to.
        if current.is_some() && self.report() != reported {
            self.poll(endpoints).await;
        }
        if self.choose(endpoints, current.as_deref()).await || current.is_some() {
            endpoints.disconnect_unused();
        }
    }

    /// The preferred node's address, if its streams have done the work of a poll.
    fn confirmed(&mut self, endpoints: &Endpoints) -> Option<String> {
        let (node, now) = (endpoints.preferred()?, SystemClock::boot());
        let is_confirmed = node.announcements.replace_poll(&self.report(), now);
        match self.contacts.get_mut(&node.address)? {
            (Contact::Reachable(_), at) if is_confirmed => *at = now,
            _ => return None,
        }
        Some(node.address.clone())
    }

    /// Asks the preferred node for the members. Returns its address if it serves.
    async fn poll(&mut self, endpoints: &Endpoints) -> Option<String> {
        let node = endpoints.preferred()?;
        let reply = ask(&node, self.report()).await;
        // Do not mark a slow node unreachable: the resulting probes would worsen an overload.
        if !matches!(reply, Reply::TimedOut) {
            self.record(endpoints, &node.address, reply);
        }
        (self.is_reachable(&node.address)).then(|| node.address.clone())
    }

    /// Probes the members that are due, and such seeds too if `with_seeds`.
    async fn probe_members(&mut self, endpoints: &Endpoints, with_seeds: bool) {
        let (mut due, mut probed) = (self.due(with_seeds, SystemClock::boot()), Vec::new());
        while !due.is_empty() {
            let mut probes = FuturesUnordered::new();
            probed.extend(due.clone());
            for address in due {
                if self.is_reachable(&address) {
                    *self.repeated_probes.entry(address.clone()).or_default() += 1;
                }
                let (node, report) = (endpoints.node(&address), self.report());
                probes.push(async move { (address, probe(node, report).await) });
            }
            while let Some((address, reply)) = probes.next().await {
                self.record(endpoints, &address, reply);
            }
            // Members that turned out to be distant or unreachable are replaced by others on the
            // shortlist. Probe those new candidates in the next round.
            let is_new = |it: &&String| !self.contacts.contains_key(*it) && !probed.contains(it);
            due = self
                .shortlist()
                .into_iter()
                .filter(is_new)
                .cloned()
                .collect();
        }
    }

    /// Chooses the cluster members whose round-trip times to probe. The list is short, so that a
    /// client's number of TLS handshakes does not grow with the cluster.
    ///
    /// Members are added in this client's hash order (`rank`) until the list has three candidates.
    /// A candidate can mint, and is either not probed yet, or ready and nearby (within
    /// `LATENCY_WINDOW`). Until a nearby member is found, each distant, unready or unreachable
    /// member widens the search by one more candidate.
    fn shortlist(&self) -> Vec<&String> {
        let mut members = Vec::from_iter(self.members());
        members.sort_by_cached_key(|member| self.rank.hash_one(&member.address));
        let (mut nearby, mut untried, mut missed) = (0, 0, 0);
        let mut shortlist = Vec::new();
        for member in members {
            if nearby + untried >= NEARBY_MEMBERS + if nearby == 0 { missed } else { 0 } {
                break;
            }
            match self.contacts.get(&member.address) {
                _ if member.check_only => {}
                None => untried += 1,
                Some((Contact::Reachable(time), _))
                    if *time <= LATENCY_WINDOW && !self.unready.contains(&member.address) =>
                {
                    nearby += 1
                }
                Some(_) => missed += 1,
            }
            shortlist.push(&member.address);
        }
        shortlist
    }

    /// The addresses that have not been reached, and at most one whose probe has expired. Each probe
    /// costs a TLS handshake, and the probes of clients that started together expire together.
    fn due(&self, with_seeds: bool, now: BootTime) -> Vec<String> {
        let seeds = self.seeds.iter().filter(|_| with_seeds);
        let all = BTreeSet::from_iter(self.shortlist().into_iter().chain(seeds));
        let (reached, unreached): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| self.is_reachable(it));
        let has_expired = |address: &&String| {
            let contact = self.contacts.get(*address);
            contact.is_some_and(|(_, at)| at.plus(self.probe_lifetime(address)) <= now)
        };
        let expired = reached.into_iter().filter(has_expired);
        let first = expired.min_by_key(|address| self.rank.hash_one(address));
        unreached.into_iter().chain(first).cloned().collect()
    }

    fn probe_lifetime(&self, address: &str) -> Duration {
        let repeated = self.repeated_probes.get(address).copied().unwrap_or(0);
        let is_distant = self.round_trip(address) > Some(self.longest_near_round_trip());
        let is_missed = is_distant && self.outranks_candidates(address);
        let retry = DISTANT_RETRIES.get(repeated).filter(|_| is_missed);
        retry.copied().unwrap_or(PROBE_LIFETIME)
    }

    fn outranks_candidates(&self, address: &str) -> bool {
        let rank = self.rank.hash_one(address);
        (self.candidates().iter()).all(|it| !self.is_reachable(it) || rank < self.rank.hash_one(it))
    }

    fn longest_near_round_trip(&self) -> Duration {
        let minting = self.members().filter(|member| !member.check_only);
        let times = minting.filter_map(|member| self.round_trip(&member.address));
        times.min().unwrap_or_default() + LATENCY_WINDOW
    }

    /// Moves the client to the first candidate that is ready, unless it is at a better one.
    /// Returns whether it has moved.
    async fn choose(&mut self, endpoints: &Endpoints, current: Option<&str>) -> bool {
        for address in self.candidates() {
            if current == Some(&address) {
                break;
            }
            if endpoints.has_problem(&address) {
                continue;
            }
            let reply = probe(endpoints.node(&address), self.report()).await;
            let is_ready = matches!(&reply, Reply::Members(response, _) if response.ready);
            self.record(endpoints, &address, reply);
            if is_ready && self.is_reachable(&address) {
                endpoints.prefer(&address);
                return true;
            }
        }
        false
    }

    /// The addresses to prefer, best first. Leading seeds that are not voters were chosen on
    /// purpose: they are load balancers, tunnels or read replicas.
    fn candidates(&self) -> Vec<String> {
        let Some(list) = &self.list else {
            return Vec::new();
        };
        let is_voter = |seed: &String| self.members().any(|it| it.voter && it.address == *seed);
        let seeds = self.seeds.iter().filter(|it| !list.removed.contains(it));
        let dedicated = seeds.take_while(|seed| !is_voter(seed));
        let minting = self.members().filter(|member| !member.check_only);
        let mut near: Vec<_> = minting
            .filter_map(|member| Some((self.round_trip(&member.address)?, &member.address)))
            .collect();
        let longest = self.longest_near_round_trip();
        near.retain(|(time, _)| *time <= longest);
        near.sort_by_key(|(_, address)| self.rank.hash_one(address));
        let near = near.into_iter().map(|(_, address)| address);
        dedicated.chain(near).cloned().collect()
    }

    /// Takes in a reply, and updates the addresses that calls may use.
    fn record(&mut self, endpoints: &Endpoints, address: &str, reply: Reply) {
        let contact = match reply {
            Reply::Members(response, time) => {
                let is_serving = response.serving;
                match response.ready {
                    true => self.unready.remove(address),
                    false => self.unready.insert(address.to_owned()),
                };
                let list = MemberList::new(&self.seeds, response);
                let list = list.filter(|list| endpoints.seen.allows(list.cluster_id));
                let time = self
                    .round_trip(address)
                    .map_or(time, |previous| previous.min(time));
                match list.is_some_and(|list| self.learn(list, is_serving)) && is_serving {
                    true => Contact::Reachable(time),
                    false => Contact::Unreachable,
                }
            }
            Reply::TimedOut | Reply::Failed => Contact::Unreachable,
        };
        (self.contacts).insert(address.to_owned(), (contact, SystemClock::boot()));
        endpoints.set_addresses(&self.usable(&endpoints.addresses()));
        self.save();
        if self.is_reachable(address) {
            endpoints.membership.advance(Progress::Asked);
        }
    }

    /// Stores `list` unless it is empty or an older list of the same cluster. Returns `false` if it
    /// rejects the list's cluster ID: a different ID, as after a restore, is adopted only if the
    /// sender is serving and no known node is confirmed.
    fn learn(&mut self, list: MemberList, is_serving: bool) -> bool {
        match &self.list {
            Some(known) if known.cluster_id != list.cluster_id => {
                // A restored cluster replaces the known one only when that no longer serves.
                if !is_serving
                    || self
                        .contacts
                        .keys()
                        .any(|address| self.is_confirmed(address))
                {
                    return false;
                }
                self.contacts.clear();
            }
            Some(known) if known.revision > list.revision => return true,
            _ => {}
        }
        // A key that is not registered gets no members.
        if !list.members.is_empty() {
            let is_member = |address: &String| list.members.iter().any(|it| it.address == *address);
            let is_seed = |it: &String| self.seeds.contains(it) && !list.removed.contains(it);
            (self.contacts).retain(|address, _| is_member(address) || is_seed(address));
            (self.repeated_probes).retain(|address, _| self.contacts.contains_key(address));
            (self.unready).retain(|address| self.contacts.contains_key(address));
            self.list = Some(list);
        }
        true
    }

    /// The addresses that calls may use: the seeds, and each member that was reachable once. A
    /// client behind a tunnel thus never waits for a member's own address.
    fn usable(&self, in_use: &[String]) -> Vec<String> {
        let is_removed = |seed: &String| self.list.iter().any(|list| list.removed.contains(seed));
        let seeds = self.seeds.iter();
        let seeds = seeds.filter(|seed| !is_removed(seed) || self.is_reachable(seed));
        let learned = self
            .members()
            .map(|member| &member.address)
            .filter(|address| {
                !self.seeds.contains(address)
                    && (self.is_reachable(address) || in_use.contains(address))
            });
        seeds.chain(learned).cloned().collect()
    }

    fn save(&mut self) {
        if let (Some(directory), Some(list)) = (&self.directory, &self.list)
            && list.differs_from(self.saved.as_ref())
            && list.save(directory)
        {
            self.saved = Some(list.clone());
        }
    }

    fn report(&self) -> v1::ListMembersRequest {
        let addresses = self.contacts.keys().cloned();
        let (reachable, unreachable) = addresses.partition(|address| self.is_reachable(address));
        v1::ListMembersRequest {
            reachable,
            unreachable,
            ..Default::default()
        }
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.list.iter().flat_map(|list| &list.members)
    }

    fn is_reachable(&self, address: &str) -> bool {
        matches!(self.contacts.get(address), Some((Contact::Reachable(_), _)))
    }

    /// Whether the node at `address` was found reachable within the last poll interval.
    fn is_confirmed(&self, address: &str) -> bool {
        let contact = self.contacts.get(address);
        matches!(contact, Some((Contact::Reachable(_), at)) if SystemClock::elapsed(*at) < POLL_INTERVAL)
    }

    fn round_trip(&self, address: &str) -> Option<Duration> {
        match self.contacts.get(address)? {
            (Contact::Reachable(time), _) => Some(*time),
            (Contact::Unreachable, _) => None,
        }
    }
}

/// Requests the members from a node, twice if it is serving, because the first round-trip time
/// includes the handshake.
async fn probe(node: Option<Arc<Node>>, report: v1::ListMembersRequest) -> Reply {
    let Some(node) = node else {
        return Reply::Failed;
    };
    match ask(&node, report.clone()).await {
        Reply::Members(response, _) if response.serving => ask(&node, report).await,
        other => other,
    }
}

async fn ask(node: &Node, report: v1::ListMembersRequest) -> Reply {
    let mut service = MembershipServiceClient::new(node.channel.clone());
    let began = SystemClock::boot();
    node.announcements.forget();
    match timeout(POLL_TIMEOUT, service.list_members(report.clone())).await {
        Ok(Ok(response)) => {
            let response = response.into_inner();
            node.announcements.polled(report, response.version);
            Reply::Members(response, SystemClock::elapsed(began))
        }
        Ok(Err(_)) => Reply::Failed,
        Err(_) => Reply::TimedOut,
    }
}

#[cfg(test)]
mod tests;
