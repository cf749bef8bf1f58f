//! Limits the calls of throttled agents, with the generic cell rate algorithm (a token bucket).

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use chancery_credential::{Claims, GrantSetName, SpiffeId};
use chancery_revocation::Now;
use chancery_wire::v1;
use parking_lot::Mutex;

/// The period of a throttle's limit.
const PERIOD_NS: u64 = 300_000_000_000;
/// The burst size: a throttled agent may make ten seconds' worth of calls at once, and at least
/// one.
const BURST_NS: u64 = 10_000_000_000;

/// The active throttles at one enforcement point, and how much of its rate each throttled agent has
/// used.
#[derive(Debug, Default)]
pub struct Throttles {
    /// Whether `agents` has an entry. Most of the time it has none.
    any: AtomicBool,
    agents: Mutex<HashMap<SpiffeId, Throttle>>,
    names: ArcSwap<ThrottledNames>,
}

/// The keys of `Throttles::agents`, so that the calls of other agents take no lock.
#[derive(Debug, Default)]
struct ThrottledNames {
    agents: HashSet<SpiffeId>,
    /// Maps a throttled template's grant set name, which its agents' tokens carry, to the
    /// template's SPIFFE ID.
    templates: HashMap<GrantSetName, SpiffeId>,
}

#[derive(Debug, Default)]
struct Throttle {
    /// Each limit's calls per five minutes, and its expiry in milliseconds since the Unix epoch.
    limits: Vec<(u64, u64)>,
    /// When the bucket will be full again, in nanoseconds of boot time.
    full_at: u64,
}

impl Throttles {
    /// Replaces all throttles. An agent whose throttles are unchanged keeps the state of its token
    /// bucket. Returns true if any agent is throttled that was not before.
    pub fn replace(&self, throttles: &[v1::CallThrottle]) -> bool {
        let mut next = HashMap::<SpiffeId, Throttle>::new();
        for throttle in throttles {
            if let Ok(agent) = throttle.agent.parse() {
                let limit = (throttle.calls.max(1), throttle.until_ms);
                next.entry(agent).or_default().limits.push(limit);
            }
        }
        let templates = next
            .keys()
            .map(|agent| (GrantSetName::of_template(agent), agent.clone()));
        let mut agents = self.agents.lock();
        self.names.store(Arc::new(ThrottledNames {
            agents: next.keys().cloned().collect(),
            templates: templates.collect(),
        }));
        for (agent, throttle) in &mut next {
            let known = agents
                .get(agent)
                .filter(|bucket| bucket.limits == throttle.limits);
            throttle.full_at = known.map_or(0, |known| known.full_at);
        }
        self.any.store(!next.is_empty(), Ordering::Relaxed);
        let has_new = next.keys().any(|agent| !agents.contains_key(agent));
        *agents = next;
        has_new
    }

    /// Whether an agent in a credential, or one of their templates, is throttled.
    pub fn covers(&self, claims: &Claims) -> bool {
        !self.is_empty() && self.names.load().in_claims(claims).next().is_some()
    }

    /// Counts `count` calls against the throttles of a credential's subject, its acting agents, and
    /// the templates that they were registered from.
    ///
    /// # Errors
    /// The time to wait, if a throttle is exceeded.
    pub fn take_for(
        &self,
        claims: &Claims,
        count: u32,
        now: impl FnOnce() -> Now,
    ) -> Result<(), Duration> {
        if !self.covers(claims) {
            return Ok(());
        }
        self.take(self.names.load().in_claims(claims), count, now)
    }

    /// Whether no agent is throttled.
    pub fn is_empty(&self) -> bool {
        !self.any.load(Ordering::Relaxed)
    }

    /// Counts `count` calls against every throttled agent in `chain`, or against none of them.
    ///
    /// # Errors
    /// The time until all of them may make that many calls, if a burst can be so large.
    pub fn take<'a>(
        &self,
        chain: impl Iterator<Item = &'a SpiffeId>,
        count: u32,
        now: impl FnOnce() -> Now,
    ) -> Result<(), Duration> {
        if self.is_empty() || count == 0 {
            return Ok(());
        }
        let now = now();
        let mut agents = self.agents.lock();
        let (mut wait, mut counted) = (0, Vec::new());
        for agent in chain {
            match agents
                .get(agent)
                .and_then(|bucket| bucket.after_calls(count, now))
            {
                Some(Ok(full_at)) => counted.push((agent, full_at)),
                Some(Err(own)) => wait = own.max(wait),
                None => {}
            }
        }
        if wait > 0 {
            return Err(Duration::from_nanos(wait));
        }
        for (agent, full_at) in counted {
            if let Some(throttle) = agents.get_mut(agent) {
                throttle.full_at = full_at;
            }
        }
        Ok(())
    }
}

impl ThrottledNames {
    /// The throttled agents and templates of a credential.
    fn in_claims<'a>(&'a self, claims: &'a Claims) -> impl Iterator<Item = &'a SpiffeId> {
        let agents = [&claims.sub].into_iter().chain(&claims.act);
        let templates = claims
            .set
            .iter()
            .filter_map(|name| self.templates.get(name));
        agents
            .filter(|agent| self.agents.contains(*agent))
            .chain(templates)
    }
}

impl Throttle {
    /// `full_at` after `count` more calls, or else the nanoseconds to wait. `None` if the throttle has
    /// ended.
    fn after_calls(&self, count: u32, now: Now) -> Option<Result<u64, u64>> {
        let now_ms = now.wall.saturating_mul(1_000);
        let active = self.limits.iter().filter(|(_, until)| *until > now_ms);
        let (calls, until_ms) = active.min()?;
        let cost = PERIOD_NS / calls;
        let full_at = self
            .full_at
            .max(now.boot.0)
            .saturating_add(cost.saturating_mul(count.into()));
        let left = (until_ms - now_ms).saturating_mul(1_000_000);
        Some(
            match (full_at - now.boot.0).saturating_sub(BURST_NS.max(cost)) {
                0 => Ok(full_at),
                wait => Err(wait.min(left)),
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use chancery_revocation::BootTime;

    use super::*;

    fn throttle(agent: &str, calls: u64, until_s: u64) -> v1::CallThrottle {
        v1::CallThrottle {
            agent: format!("spiffe://a.b/{agent}"),
            calls,
            until_ms: until_s * 1_000,
        }
    }

    /// Makes a call by the agents in `chain`. Returns the seconds to wait, or 0 if it is allowed.
    fn call(throttles: &Throttles, chain: &[&str], second: u64) -> u64 {
        let id = |agent| format!("spiffe://a.b/{agent}").parse().unwrap();
        let chain: Vec<SpiffeId> = chain.iter().map(id).collect();
        let now = || Now {
            wall: second,
            boot: BootTime(second * 1_000_000_000),
        };
        let taken = throttles.take(chain.iter(), 1, now);
        taken.err().unwrap_or_default().as_secs()
    }

    #[test]
    fn a_throttled_agent_gets_a_burst_and_then_its_rate() {
        let throttles = Throttles::default();
        throttles.replace(&[throttle("a", 60, 1_000)]);
        let waits = [100, 100, 100, 103, 105, 105].map(|at| call(&throttles, &["a"], at));
        assert_eq!(waits, [0, 0, 5, 2, 0, 5]);
        assert_eq!(call(&throttles, &["neighbour"], 105), 0);

        // Another agent's throttle does not refill the bucket.
        throttles.replace(&[throttle("a", 60, 1_000), throttle("b", 1, 1_000)]);
        assert_eq!(call(&throttles, &["a"], 105), 5);
        throttles.replace(&[]);
        assert_eq!(call(&throttles, &["a"], 105), 0);
    }

    #[test]
    fn the_strictest_throttle_applies_until_it_expires() {
        let throttles = Throttles::default();
        throttles.replace(&[throttle("a", 3_000, 1_000), throttle("a", 1, 120)]);
        let waits = [100, 100, 1_000, 1_000].map(|at| call(&throttles, &["a"], at));
        assert_eq!(waits, [0, 20, 0, 0]);
    }

    #[test]
    fn a_delegated_call_counts_for_all_in_the_chain_or_for_none() {
        let throttles = Throttles::default();
        throttles.replace(&[throttle("a", 1, 1_000), throttle("b", 60, 1_000)]);
        assert_eq!(call(&throttles, &["a", "free", "b", "a"], 100), 0);
        assert_eq!(call(&throttles, &["a", "free"], 100), 300);
        assert_eq!(call(&throttles, &["b", "a"], 100), 300);
        assert_eq!([(); 2].map(|()| call(&throttles, &["b"], 100)), [0, 5]);
    }
}
