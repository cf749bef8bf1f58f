//! What the log has decided, as the first node that applied an entry reported it: the entry at each
//! revision, what it revoked, and since when it was certainly committed.

use std::collections::{BTreeMap, VecDeque};

use chancery_authority::{Event, State};
use chancery_credential::{Claims, Revision, SigningKeyNumber, Subject, TokenId};
use chancery_revocation::Change;

/// A revision, and when the first node had applied it, microseconds of true time.
#[derive(Clone, Copy, Debug)]
pub struct Decided {
    pub revision: u64,
    pub at_us: u64,
}

#[derive(Default)]
pub struct Truth {
    /// The effect of each entry, as text that is the same on every node.
    entries: BTreeMap<u64, String>,
    digests: BTreeMap<u64, [u8; 32]>,
    /// The recent history of the highest revision applied on any node, with the time of each rise.
    reached: VecDeque<Decided>,
    watermarks: BTreeMap<Subject, Vec<Decided>>,
    suspended: BTreeMap<Subject, Vec<(Decided, bool)>>,
    revoked_issuers: BTreeMap<SigningKeyNumber, Decided>,
    retired_issuers: BTreeMap<SigningKeyNumber, Decided>,
    revoked_tokens: BTreeMap<TokenId, Decided>,
    newest_signing_key: Option<SigningKeyNumber>,
    removed: BTreeMap<u64, Decided>,
    pub newest_node: u64,
    /// The cluster wall clock at the newest entry that any node has applied.
    pub wall_clock_ms: u64,
    wall_clock_at: u64,
    /// How long `reached` goes back: longer than any state can be fresh.
    remembered_us: u64,
}

impl Truth {
    pub fn remembering(remembered_us: u64) -> Self {
        Self {
            remembered_us,
            ..Self::default()
        }
    }

    /// Records that a node has applied an entry with `events`. Returns an error if that contradicts
    /// earlier reports.
    pub fn applied(
        &mut self,
        at_us: u64,
        revision: u64,
        state: &State,
        events: &[Event],
    ) -> Result<(), String> {
        if revision > self.wall_clock_at {
            (self.wall_clock_at, self.wall_clock_ms) = (revision, state.wall_clock_ms());
        }
        let words = format!("{events:?}");
        if let Some(known) = self.entries.get(&revision) {
            if *known != words {
                return Err(format!(
                    "entry {revision} is {words} here, and was {known} elsewhere"
                ));
            }
        } else {
            self.entries.insert(revision, words);
            let decided = Decided { revision, at_us };
            for event in events {
                self.decide(decided, state, events, event)?;
            }
        }
        self.reach(Decided { revision, at_us });
        if state.revision().0 == revision {
            self.digest(revision, state.digest())?;
        }
        Ok(())
    }

    /// Records a state digest, and returns an error if it differs from another at the same
    /// revision.
    pub fn digest(&mut self, revision: u64, digest: [u8; 32]) -> Result<(), String> {
        if revision == 0 {
            return Ok(());
        }
        match self.digests.insert(revision, digest) {
            Some(known) if known != digest => {
                Err(format!("two states at revision {revision} differ"))
            }
            _ => Ok(()),
        }
    }

    pub fn reach(&mut self, reached: Decided) {
        if self
            .reached
            .back()
            .is_none_or(|last| last.revision < reached.revision)
        {
            self.reached.push_back(reached);
        }
        while self.reached.len() > 1 && self.reached[1].at_us + self.remembered_us < reached.at_us {
            self.reached.pop_front();
        }
    }

    fn decide(
        &mut self,
        decided: Decided,
        state: &State,
        events: &[Event],
        event: &Event,
    ) -> Result<(), String> {
        match event {
            Event::View(Change::Watermark { subject, revision })
                if revision.0 == decided.revision =>
            {
                let marks = self.watermarks.entry(subject.clone()).or_default();
                marks.push(decided);
            }
            Event::View(Change::SigningKeyRevoked(number)) => {
                self.revoked_issuers.entry(*number).or_insert(decided);
            }
            Event::View(Change::SigningKeyRetired { number, .. }) => {
                self.retired_issuers.entry(*number).or_insert(decided);
            }
            Event::View(Change::TokenRevoked(id)) => {
                self.revoked_tokens.entry(*id).or_insert(decided);
            }
            Event::View(Change::SigningKeyOpened { number, .. }) => {
                if self
                    .newest_signing_key
                    .is_some_and(|newest| *number <= newest)
                {
                    return Err(format!("issuer number {number} is handed out again"));
                }
                self.newest_signing_key = Some(*number);
            }
            Event::AgentChanged(id) => {
                let subject = Subject::Agent(id.clone());
                // A suspension revokes the agent's tokens; a registration and a resumption do not.
                let kills = |event: &Event| match event {
                    Event::View(Change::Watermark {
                        subject: killed, ..
                    }) => *killed == subject,
                    _ => false,
                };
                let is = events.iter().any(kills);
                let states = self.suspended.entry(subject).or_default();
                states.push((decided, is));
            }
            Event::NodeChanged(node) => {
                self.newest_node = self.newest_node.max(node.0);
                let is_removed = state.revision().0 == decided.revision
                    && state
                        .node(*node)
                        .is_none_or(|node| node.removed_at.is_some());
                if is_removed {
                    self.removed.entry(node.0).or_insert(decided);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The highest revision that any node had applied before that moment.
    pub fn reached_before(&self, at_us: u64) -> u64 {
        let before = self
            .reached
            .iter()
            .rev()
            .find(|reached| reached.at_us < at_us);
        before.map_or(0, |reached| reached.revision)
    }

    pub fn newest(&self) -> u64 {
        self.reached.back().map_or(0, |reached| reached.revision)
    }

    /// All revocations that cover a token with these claims.
    pub fn revocations_of(&self, claims: &Claims, signing_key: SigningKeyNumber) -> Vec<Decided> {
        let mut subjects = vec![Subject::Agent(claims.sub.clone()), Subject::Everything];
        subjects.extend(claims.own.iter().cloned().map(Subject::Owner));
        let mut revocations: Vec<Decided> = subjects
            .iter()
            .filter_map(|subject| self.watermarks.get(subject))
            .flatten()
            .filter(|mark| mark.revision > claims.rev.0)
            .copied()
            .collect();
        revocations.extend(self.revoked_issuers.get(&signing_key));
        revocations.extend(self.revoked_tokens.get(&claims.jti));
        let retired = self.retired_issuers.get(&signing_key);
        revocations.extend(retired.filter(|retired| retired.revision < claims.rev.0));
        revocations
    }

    /// The suspension that prevents an agent from minting at a node which has certainly seen the
    /// entries through `must`, and may have seen those through `seen`.
    pub fn suspension_seen_by(
        &self,
        agent: &Subject,
        must: Revision,
        seen: Revision,
    ) -> Option<Decided> {
        let states = self.suspended.get(agent)?;
        let (since, is_down) = states.iter().rev().find(|(at, _)| at.revision <= must.0)?;
        let resumed = states
            .iter()
            .any(|(at, is)| !is && at.revision > must.0 && at.revision <= seen.0);
        (*is_down && !resumed).then_some(*since)
    }

    /// The latest entry about an agent, if that is a suspension.
    pub fn current_suspension(&self, agent: &Subject) -> Option<Decided> {
        let (since, is_down) = self.suspended.get(agent)?.last()?;
        is_down.then_some(*since)
    }

    pub fn removed(&self, node: u64) -> Option<Decided> {
        self.removed.get(&node).copied()
    }
}
