//! What a suspension covers, and which changes of the registry would bypass it, for the reference
//! model. No operator in these histories is both a registrar and a responder, so every bypass is
//! refused.

use std::collections::BTreeSet;

use chancery_authority::AgentSpec;
use chancery_credential::{AudiencePattern, Grant, GrantSetName, KeyThumbprint, SpiffeId, Subject};

use super::model::ReferenceModel;

/// Something that a suspension covers until it ends, although the registry no longer says so.
#[derive(PartialEq)]
pub enum Held {
    Agent(SpiffeId),
    Key(KeyThumbprint),
    Audience(AudiencePattern),
}

impl ReferenceModel {
    fn holding(&self, what: &Held) -> BTreeSet<Subject> {
        let held = self.held.iter().filter(|(_, held)| held == what);
        held.map(|(subject, _)| subject.clone()).collect()
    }

    /// The suspensions that cover an agent, other than that of everything.
    fn covering(&self, id: &SpiffeId) -> BTreeSet<Subject> {
        let mut all = self.holding(&Held::Agent(id.clone()));
        all.insert(Subject::Agent(id.clone()));
        if let Some(AgentSpec { terms, .. }) = self.agents.get(id) {
            all.extend(terms.owners.iter().cloned().map(Subject::Owner));
            all.extend(terms.grant_sets.iter().cloned().map(Subject::GrantSet));
        }
        all.retain(|subject| self.suspended.contains_key(subject));
        all
    }

    /// The suspensions that come with the id of a new agent, and with the keys that an agent gains.
    pub fn inherited(&self, previous: Option<&AgentSpec>, spec: &AgentSpec) -> BTreeSet<Subject> {
        let mut all = match previous {
            None => self.covering(&spec.id),
            Some(_) => BTreeSet::new(),
        };
        let is_new = |key: &&KeyThumbprint| previous.is_none_or(|it| !it.keys.contains(key));
        for key in spec.keys.iter().filter(is_new) {
            all.extend(self.holding(&Held::Key(*key)));
            for other in self.agents.values() {
                if other.keys.contains(key) && self.has_lapsed(other) {
                    all.extend(self.covering(&other.id));
                }
            }
        }
        all
    }

    /// Whether a suspended grant set has the grant's audience, or had it during its suspension.
    fn withholds(&self, set: &GrantSetName, grant: &Grant) -> bool {
        let subject = Subject::GrantSet(set.clone());
        let previous = self.held.iter().filter_map(|(by, held)| match held {
            Held::Audience(audience) if *by == subject => Some(audience),
            _ => None,
        });
        let present = self.grants_of(set).iter().map(|grant| &grant.audience);
        (present.chain(previous)).any(|audience| audience.may_overlap(&grant.audience))
    }

    fn grants_of(&self, set: &GrantSetName) -> &[Grant] {
        self.sets.get(set).map_or(&[], Vec::as_slice)
    }

    /// Whether an agent gains, by another way, an audience that a suspended grant set withholds.
    fn regains(&self, set: &GrantSetName, previous: Option<&AgentSpec>, spec: &AgentSpec) -> bool {
        let own = (spec.terms.grants.iter())
            .filter(|grant| previous.is_none_or(|it| is_new(&it.terms.grants, grant)));
        let joined = (spec.terms.grant_sets.iter())
            .filter(|other| *other != set)
            .filter(|other| previous.is_none_or(|it| !it.terms.grant_sets.contains(other)));
        own.chain(joined.flat_map(|other| self.grants_of(other)))
            .any(|grant| self.withholds(set, grant))
    }

    /// Whether registering an agent, or updating it from `previous`, would bypass a suspension.
    pub fn agent_bypasses(&self, previous: Option<&AgentSpec>, spec: &AgentSpec) -> bool {
        let terms = &spec.terms;
        let sheds = (self.inherited(previous, spec).iter()).any(|subject| match subject {
            Subject::Agent(id) => *id != spec.id,
            Subject::Owner(name) => !terms.owners.contains(name),
            Subject::GrantSet(set) => self.regains(set, None, spec),
            Subject::Everything => true,
        });
        let leaves = previous.is_some_and(|before| {
            (self.covering(&spec.id).iter()).any(|subject| match subject {
                Subject::Owner(name) => {
                    before.terms.owners.contains(name) && !terms.owners.contains(name)
                }
                Subject::GrantSet(set) => {
                    before.terms.grant_sets.contains(set) && !terms.grant_sets.contains(set)
                        || self.regains(set, previous, spec)
                }
                Subject::Agent(_) | Subject::Everything => false,
            })
        });
        sheds || leaves
    }

    /// Whether new grants of a set would give a member what another, suspended set withholds.
    pub fn set_bypasses(&self, name: &GrantSetName, grants: &[Grant]) -> bool {
        let gained = || grants.iter().filter(|it| is_new(self.grants_of(name), it));
        let members = (self.agents.values()).filter(|it| it.terms.grant_sets.contains(name));
        let mut suspensions = members.flat_map(|member| self.covering(&member.id));
        suspensions.any(|subject| {
            matches!(&subject, Subject::GrantSet(set)
                if set != name && gained().any(|grant| self.withholds(set, grant)))
        })
    }

    /// Keeps an agent under the suspended grant sets that it inherited without being a member.
    pub fn hold_heir(&mut self, spec: &AgentSpec, inherited: BTreeSet<Subject>) {
        for subject in inherited {
            if matches!(&subject, Subject::GrantSet(set) if !spec.terms.grant_sets.contains(set)) {
                self.held.push((subject, Held::Agent(spec.id.clone())));
            }
        }
    }

    /// Keeps something that an agent is about to lose under the suspensions that cover the agent.
    pub fn hold(&mut self, id: &SpiffeId, what: impl Fn() -> Held) {
        let covering = self.covering(id).into_iter();
        self.held.extend(covering.map(|subject| (subject, what())));
    }

    /// Keeps the audiences of a grant set that is about to change under its suspension.
    pub fn hold_audiences(&mut self, name: &GrantSetName) {
        let subject = Subject::GrantSet(name.clone());
        if self.suspended.contains_key(&subject) {
            for grant in self.grants_of(name).to_vec() {
                let audience = Held::Audience(grant.audience);
                self.held.push((subject.clone(), audience));
            }
        }
    }

    /// Removes an agent, if it is registered. Its id and its keys stay under its suspensions.
    pub fn drop_agent(&mut self, id: &SpiffeId) {
        if let Some(agent) = self.agents.get(id).cloned() {
            for key in &agent.keys {
                self.hold(id, || Held::Key(*key));
            }
            self.hold(id, || Held::Agent(id.clone()));
            self.agents.remove(id);
        }
    }

    /// Whether an agent has expired and may be dropped. A suspended owner retains its agents.
    pub fn has_lapsed(&self, agent: &AgentSpec) -> bool {
        let mut owners = agent.terms.owners.iter().cloned().map(Subject::Owner);
        self.has_ended(agent.expires_at) && !owners.any(|it| self.suspended.contains_key(&it))
    }
}

/// Whether none of the previous grants covers a grant.
fn is_new(previous: &[Grant], grant: &Grant) -> bool {
    !previous.iter().any(|old| old.covers(grant))
}
