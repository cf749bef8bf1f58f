//! The unexpired credentials that this node has issued. Revocation lists and status lists are built
//! from them.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    io::ErrorKind,
    ops::ControlFlow,
    path::Path,
    sync::Arc,
    time::Duration,
};

use chancery_credential::{Claims, GrantSetName, KeyId, OwnerName, Revision, SpiffeId, TokenId};
use chancery_records::{Filter, Found, find};
use chancery_revocation::{
    BootTime, Clock, Facts, Limits, Reason, Verdict, View, validate_certificate_facts,
};
use parking_lot::Mutex;

/// The maximum number of tracked credentials. At the limit, the node issues no more until some
/// expire.
const CAPACITY: usize = 1 << 20;
/// The limit for one agent, so that it cannot starve the others.
const MAX_PER_AGENT: u32 = 1 << 16;
/// The allowance for a verifier whose clock is behind this node's clock.
const LATER: Duration = Duration::from_secs(60);
/// The maximum lifetime of a credential.
pub(crate) const LONGEST: Duration = Duration::from_secs(3_600);
/// The minimum interval between full scans for expired credentials, while the tracker is full.
const SWEPT_EVERY: Duration = Duration::from_secs(10);

/// The claims that determine whether a credential is revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCredential {
    pub id: TokenId,
    subject: SpiffeId,
    actors: Box<[SpiffeId]>,
    owners: Box<[OwnerName]>,
    grant_sets: Box<[GrantSetName]>,
    ancestors: Box<[TokenId]>,
    revision: Revision,
    issued_at: u64,
    expires_at: u64,
    /// The boot time by which the credential has certainly expired. Wall time is not used, because
    /// a clock jump could drop a revoked credential from its list.
    ends: BootTime,
}

/// The boot time by which a credential has certainly expired, if clock rates differ by at most 10%.
/// `issued_at` and `expires_at` are in seconds.
fn end(now: BootTime, issued_at: u64, expires_at: u64) -> BootTime {
    let lasts = Duration::from_secs(expires_at.saturating_sub(issued_at));
    now.plus(lasts + lasts / 10 + LATER)
}

impl IssuedCredential {
    fn of(claims: &Claims, now: BootTime) -> Self {
        Self {
            id: claims.jti,
            subject: claims.sub.clone(),
            actors: claims.act.clone().into(),
            owners: claims.own.clone().into(),
            grant_sets: claims.set.clone().into(),
            ancestors: claims.anc.clone().into(),
            revision: claims.rev,
            issued_at: claims.iat,
            expires_at: claims.exp,
            ends: end(now, claims.iat, claims.exp),
        }
    }

    fn from_record(found: &Found, now: BootTime) -> Option<Self> {
        let actors = found.actors.iter().map(|id| id.parse().ok());
        let owners = found.owners.iter().map(|name| name.parse().ok());
        let grant_sets = found.grant_sets.iter().map(|name| name.parse().ok());
        Some(Self {
            id: found.id,
            subject: found.subject.parse().ok()?,
            actors: actors.collect::<Option<_>>()?,
            owners: owners.collect::<Option<_>>()?,
            grant_sets: grant_sets.collect::<Option<_>>()?,
            ancestors: found.ancestors.clone().into(),
            revision: found.revision,
            issued_at: found.issued_at,
            expires_at: found.expires_at,
            ends: end(now, found.issued_at, found.expires_at),
        })
    }

    /// Whether the standard validity check finds the credential revoked. Expiry alone is not
    /// revocation.
    pub(crate) fn is_revoked(&self, view: &View, clock: &impl Clock) -> bool {
        let facts = Facts {
            // A placeholder: the token id identifies the signing key.
            key_id: KeyId::from_bytes([0; 32]),
            token_id: self.id,
            revision: self.revision,
            subject: &self.subject,
            actors: &self.actors,
            owners: &self.owners,
            grant_sets: &self.grant_sets,
            ancestors: &self.ancestors,
            issued_at: self.issued_at,
            expires_at: self.expires_at,
        };
        // Disable the time checks, which mattered only at issuance.
        let limits = Limits {
            leeway: u64::MAX,
            ttl_cap: u64::MAX,
        };
        let verdict = validate_certificate_facts(&facts, None, limits, view, clock);
        let was_revoked = |reason: &Reason| !matches!(reason, Reason::Expired { .. });
        matches!(verdict, Verdict::Refused(reason) if was_revoked(&reason))
    }
}

/// Unexpired credentials, grouped into lists with keys of type `L`.
pub struct IssuedCredentials<L>(Mutex<IssuedIndex<L>>);

struct IssuedIndex<L> {
    /// The number of tracked credentials of each agent.
    of_agents: HashMap<SpiffeId, u32>,
    /// The total number of tracked credentials.
    count: usize,
    /// Whether the credentials of this node's previous processes have been loaded.
    is_loaded: bool,
    /// Each list's credentials, in order of issuance.
    lists: BTreeMap<L, VecDeque<Arc<IssuedCredential>>>,
    /// The time of the last full scan for expired credentials.
    swept: BootTime,
}

impl<L> Default for IssuedCredentials<L> {
    fn default() -> Self {
        Self(Mutex::new(IssuedIndex {
            of_agents: HashMap::new(),
            count: 0,
            is_loaded: false,
            lists: BTreeMap::new(),
            swept: BootTime(0),
        }))
    }
}

impl<L: Ord + Copy> IssuedCredentials<L> {
    /// Loads the credentials of this node's previous processes from the issuance log. `now_s` is in
    /// seconds since the Unix epoch, and must not be ahead of the true time.
    ///
    /// # Errors
    /// What is wrong with the records: some credentials may be missing.
    pub(crate) fn recall(
        &self,
        directory: &Path,
        filter: Filter,
        list_of: impl Fn(&TokenId) -> L,
        now_s: u64,
        now: BootTime,
    ) -> Result<(), String> {
        let filter = Filter {
            since: Some(now_s.saturating_sub(LONGEST.as_secs())),
            ..filter
        };
        let mut recalled = Vec::new();
        let read = find(directory, &filter, &mut |found| {
            // The names of a record always parse, because the node wrote them from typed values.
            let credential = IssuedCredential::from_record(&found, now);
            recalled.extend(credential.filter(|credential| credential.expires_at > now_s));
            ControlFlow::Continue(())
        });
        self.0.lock().put_before(recalled, list_of);
        match read {
            Ok(damage) => match damage.first() {
                Some(damage) => Err(format!("segment {}: {}", damage.segment, damage.what)),
                None => Ok(()),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Marks the credentials of this node's previous processes as loaded, as far as they were
    /// readable.
    pub(crate) fn set_loaded(&self) {
        self.0.lock().is_loaded = true;
    }

    /// Whether the credentials of this node's previous processes have been loaded.
    pub fn is_loaded(&self) -> bool {
        self.0.lock().is_loaded
    }

    /// Adds a credential to a list; `None` if there is no room.
    pub fn add(&self, list: L, claims: &Claims, now: BootTime) -> Option<Arc<IssuedCredential>> {
        let credential = Arc::new(IssuedCredential::of(claims, now));
        let mut kept = self.0.lock();
        kept.drop_first_ended(now);
        if kept.is_full_for(&claims.sub) {
            kept.drop_ended(now);
            if kept.is_full_for(&claims.sub) {
                return None;
            }
        }
        *kept.of_agents.entry(claims.sub.clone()).or_default() += 1;
        kept.count += 1;
        kept.lists
            .entry(list)
            .or_default()
            .push_back(credential.clone());
        Some(credential)
    }

    /// The credentials of a list that may be unexpired; `None` if the list is unknown or all have
    /// expired.
    pub fn list(&self, list: &L, now: BootTime) -> Option<Vec<Arc<IssuedCredential>>> {
        let kept = self.0.lock();
        let present = kept
            .lists
            .get(list)?
            .iter()
            .filter(|credential| credential.ends > now);
        Some(present.cloned().collect()).filter(|present: &Vec<_>| !present.is_empty())
    }
}

impl<L: Ord + Copy> IssuedIndex<L> {
    fn is_full_for(&self, agent: &SpiffeId) -> bool {
        let of_agent = self.of_agents.get(agent).copied().unwrap_or(0);
        self.count >= CAPACITY || of_agent >= MAX_PER_AGENT
    }

    /// Prepends credentials from the issuance log to those that this process has issued.
    fn put_before(&mut self, recalled: Vec<IssuedCredential>, list_of: impl Fn(&TokenId) -> L) {
        // Skip duplicates: the log may already contain credentials of this process.
        let own = self
            .lists
            .values()
            .flatten()
            .map(|credential| credential.id);
        let own: HashSet<TokenId> = own.collect();
        let mut lists: BTreeMap<L, VecDeque<_>> = BTreeMap::new();
        for credential in recalled {
            if !own.contains(&credential.id) {
                let list = lists.entry(list_of(&credential.id)).or_default();
                list.push_back(Arc::new(credential));
            }
        }
        for (list, mut issued) in std::mem::take(&mut self.lists) {
            lists.entry(list).or_default().append(&mut issued);
        }
        self.lists = lists;
        self.recount();
    }

    /// Drops what has expired at the beginning of the first list.
    fn drop_first_ended(&mut self, now: BootTime) {
        while let Some(mut first) = self.lists.first_entry() {
            match first.get().front() {
                Some(credential) if credential.ends > now => return,
                Some(_) => {
                    let ended = first.get_mut().pop_front();
                    self.count -= 1;
                    if let Some(ended) = ended {
                        forget(&mut self.of_agents, &ended.subject);
                    }
                }
                None => {
                    first.remove();
                }
            }
        }
    }

    /// Drops all expired credentials, including those queued behind longer-lived ones. This full
    /// scan is slow, so it runs rarely.
    fn drop_ended(&mut self, now: BootTime) {
        if now.since(self.swept).is_some_and(|age| age < SWEPT_EVERY) {
            return;
        }
        self.swept = now;
        for list in self.lists.values_mut() {
            list.retain(|credential| credential.ends > now);
        }
        self.lists.retain(|_, list| !list.is_empty());
        self.recount();
    }

    fn recount(&mut self) {
        self.of_agents.clear();
        self.count = 0;
        for credential in self.lists.values().flatten() {
            let count = self.of_agents.entry(credential.subject.clone());
            *count.or_default() += 1;
            self.count += 1;
        }
    }
}

fn forget(of_agents: &mut HashMap<SpiffeId, u32>, agent: &SpiffeId) {
    if let Some(count) = of_agents.get_mut(agent) {
        *count -= 1;
        if *count == 0 {
            of_agents.remove(agent);
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::Scopes;

    use super::*;

    fn claims(id: u8, issued_at: u64, lasts: u64) -> Claims {
        let agent: SpiffeId = "spiffe://example.org/a".parse().unwrap();
        Claims {
            iss: "https://issuer.example.org".into(),
            sub: agent.clone(),
            aud: "https://ledger.example".parse().unwrap(),
            client_id: agent,
            iat: issued_at,
            exp: issued_at + lasts,
            jti: TokenId::from_bytes([id; 16]),
            scope: Scopes::default(),
            rev: Revision(5),
            own: Vec::new(),
            set: Vec::new(),
            anc: Vec::new(),
            act: Vec::new(),
            cnf: None,
            narrowed: None,
        }
    }

    fn at(seconds: u64) -> BootTime {
        BootTime(0).plus(Duration::from_secs(seconds))
    }

    fn listed(issued: &IssuedCredentials<u8>, list: u8, now: BootTime) -> Vec<u8> {
        let found = issued.list(&list, now).unwrap_or_default();
        found
            .iter()
            .map(|credential| credential.id.as_bytes()[0])
            .collect()
    }

    #[test]
    fn a_wall_clock_that_is_ahead_takes_no_credential_off_the_list() {
        let issued = IssuedCredentials::default();
        assert!(issued.add(1, &claims(1, 1_000, 300), at(0)).is_some());
        let ahead = claims(2, 1_000 + 86_400, 300);
        assert!(issued.add(1, &ahead, at(1)).is_some());
        assert_eq!(listed(&issued, 1, at(2)), [1, 2]);
        assert!(issued.add(1, &claims(3, 1_400, 300), at(400)).is_some());
        assert_eq!(listed(&issued, 1, at(400)), [3]);
    }

    #[test]
    fn a_list_is_gone_once_all_in_it_have_expired() {
        let issued = IssuedCredentials::default();
        assert!(issued.add(1, &claims(1, 1_000, 300), at(0)).is_some());
        assert!(issued.add(2, &claims(2, 1_000, 900), at(0)).is_some());
        assert_eq!(issued.list(&3, at(1)), None);
        assert_eq!(issued.list(&1, at(400)), None);
        assert!(issued.add(2, &claims(3, 1_400, 300), at(400)).is_some());
        assert_eq!(listed(&issued, 2, at(400)), [2, 3]);
        let kept = issued.0.lock();
        assert_eq!((kept.lists.len(), kept.count), (1, 2));
    }

    #[test]
    fn one_agent_cannot_fill_the_credential_tracker() {
        let issued = IssuedCredentials::default();
        // The first credential outlives all that are queued behind it.
        assert!(issued.add(1, &claims(1, 1_000, 3_000), at(0)).is_some());
        let bad = claims(2, 1_000, 300);
        for _ in 1..MAX_PER_AGENT {
            assert!(issued.add(1, &bad, at(0)).is_some());
        }
        assert!(issued.add(1, &bad, at(0)).is_none());
        let other = Claims {
            sub: "spiffe://example.org/b".parse().unwrap(),
            ..claims(3, 1_000, 300)
        };
        assert!(issued.add(1, &other, at(0)).is_some());
        assert!(issued.add(1, &bad, at(400)).is_some(), "most have expired");
        assert_eq!(listed(&issued, 1, at(400)), [1, 2]);
    }
}
