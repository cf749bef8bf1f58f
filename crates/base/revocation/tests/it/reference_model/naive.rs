//! A naive reference model of the view and validation, with linear searches and no garbage
//! collection.

use std::collections::BTreeMap;

use chancery_credential::{KeyId, Revision, Subject, TokenId};
use chancery_revocation::{Change, Delta, Facts, Limits, Snapshot};

#[derive(Copy, Clone, PartialEq)]
enum State {
    Open,
    Retired(Revision),
    Expired,
    Revoked,
}

struct Issuer {
    key_id: KeyId,
    opened_at: Revision,
    state: State,
}

#[derive(Default)]
pub struct Naive {
    pub revision: Revision,
    pub view_revision: Revision,
    time: u64,
    pub gc_horizon: Revision,
    signing_keys: BTreeMap<u32, Issuer>,
    watermarks: BTreeMap<Subject, Revision>,
    /// Each revoked id, with the revision of its first revocation.
    revoked: BTreeMap<TokenId, Revision>,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelVerdict {
    Valid,
    Refused,
    Behind,
    Stale,
}

impl Naive {
    pub fn after(deltas: &[Delta]) -> Self {
        let mut model = Self::default();
        deltas.iter().for_each(|delta| model.apply(delta));
        model
    }

    /// Whether a node could have minted the token. An id is revoked after its token was minted, and
    /// a node that has applied the revocation derives no token from it.
    pub fn could_exist(&self, facts: &Facts<'_>) -> bool {
        let ids = facts.ancestors.iter().chain([&facts.token_id]);
        ids.filter_map(|id| self.revoked.get(id))
            .all(|revoked_at| facts.revision < *revoked_at)
    }

    /// The snapshot without the ids that the horizon makes redundant. A view may keep or drop them.
    pub fn essential(&self, mut snapshot: Snapshot) -> Snapshot {
        snapshot.changes.retain(|change| match change {
            Change::TokenRevoked(id) => self.revoked[id] > self.gc_horizon,
            _ => true,
        });
        snapshot
    }

    fn apply(&mut self, delta: &Delta) {
        for change in &delta.changes {
            self.change(change, delta.revision);
            if change.changes_the_view() {
                self.view_revision = delta.revision;
            }
        }
        self.revision = delta.revision;
    }

    fn change(&mut self, change: &Change, at: Revision) {
        match change {
            Change::SigningKeyOpened {
                number,
                opened_at,
                keys,
                ..
            } => {
                let signing_key = Issuer {
                    key_id: keys.ed25519.key_id(),
                    opened_at: *opened_at,
                    state: State::Open,
                };
                self.signing_keys.insert(number.0, signing_key);
            }
            Change::SigningKeyRetired { number, retired_at } => {
                let signing_key = self.signing_keys.get_mut(&number.0).unwrap();
                if signing_key.state == State::Open {
                    signing_key.state = State::Retired(*retired_at);
                }
            }
            Change::SigningKeyExpired(number) => {
                self.signing_keys.get_mut(&number.0).unwrap().state = State::Expired;
            }
            Change::SigningKeyRevoked(number) => {
                let signing_key = self.signing_keys.get_mut(&number.0).unwrap();
                if signing_key.state != State::Expired {
                    signing_key.state = State::Revoked;
                }
            }
            Change::Watermark { subject, revision } => {
                self.watermarks.insert(subject.clone(), *revision);
            }
            Change::TokenRevoked(id) => {
                self.revoked.entry(*id).or_insert(at);
            }
            Change::GcHorizon(gc_horizon) => self.gc_horizon = self.gc_horizon.max(*gc_horizon),
            Change::Time(time) => self.time = self.time.max(*time),
        }
    }

    /// The model's verdict on a token. `fresh` says whether the view has a valid read lease.
    pub fn validate(
        &self,
        facts: &Facts<'_>,
        limits: Limits,
        now: u64,
        fresh: bool,
    ) -> ModelVerdict {
        let signing_key = self.signing_keys.iter().find(|(_, signing_key)| {
            signing_key.key_id == facts.key_id && signing_key.state != State::Expired
        });
        let number = facts.token_id.issuer().0;
        let refused_by_issuer = match signing_key {
            Some((found, signing_key)) => {
                *found != number
                    || !verifies(signing_key)
                    || facts.revision < signing_key.opened_at
                    || matches!(signing_key.state, State::Retired(at) if facts.revision > at)
            }
            // Numbers are never reused: this signing key has expired, or has another key.
            None => self.signing_keys.contains_key(&number),
        };
        let t = now.max(self.time);
        let refused = refused_by_issuer
            || facts.owners.is_empty()
            || facts.expires_at <= facts.issued_at
            || facts.expires_at - facts.issued_at > limits.ttl_cap
            || !(facts.issued_at <= t + limits.leeway && t < facts.expires_at)
            || facts.revision < self.gc_horizon
            || !self.is_above_watermarks(facts)
            || self.revoked.contains_key(&facts.token_id)
            || facts.ancestors.iter().any(|id| self.revokes(id, facts));
        if refused {
            ModelVerdict::Refused
        } else if signing_key.is_none() || facts.revision > self.revision {
            ModelVerdict::Behind
        } else if fresh {
            ModelVerdict::Valid
        } else {
            ModelVerdict::Stale
        }
    }

    fn is_above_watermarks(&self, facts: &Facts<'_>) -> bool {
        let agents = facts.actors.iter().chain([facts.subject]).cloned();
        agents
            .map(Subject::Agent)
            .chain(facts.owners.iter().cloned().map(Subject::Owner))
            .chain(facts.grant_sets.iter().cloned().map(Subject::GrantSet))
            .chain([Subject::Everything])
            .filter_map(|subject| self.watermarks.get(&subject))
            .all(|watermark| *watermark <= facts.revision)
    }

    fn revokes(&self, ancestor: &TokenId, facts: &Facts<'_>) -> bool {
        self.revoked.contains_key(ancestor)
            || match self.signing_keys.get(&ancestor.issuer().0) {
                Some(signing_key) => {
                    !verifies(signing_key) || signing_key.opened_at > facts.revision
                }
                None => facts.revision <= self.revision,
            }
    }
}

fn verifies(signing_key: &Issuer) -> bool {
    matches!(signing_key.state, State::Open | State::Retired(_))
}
