//! A resumed person starts afresh, because whatever they had before may be why they were suspended.
//!
//! This happens at the resumption, and not at the suspension. It then also covers the ID tokens that
//! were issued in between, and running programs still learn why they were stopped.

use chancery_credential::{SpiffeId, Subject};

use crate::bounds::{MAX_CLIENT_CLOCK_LAG_MS, TOMBSTONE_MS};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::state::State;
use crate::suspension::link::{Link, Linked};
use crate::transition::{Transition, refuse};

impl State {
    /// The subject's name, if it is that of a person.
    pub(crate) fn person_named_by<'a>(&self, subject: &'a Subject) -> Option<&'a SpiffeId> {
        let Subject::Agent(id) = subject else {
            return None;
        };
        let is_person = self.is_person(id) || self.has_account_named(id);
        (is_person && self.agent(id).is_none()).then_some(id)
    }

    /// The time before which a resumed person's ID tokens are refused.
    fn not_before(&self, person: &SpiffeId) -> Option<u64> {
        let link = |time_s| Link {
            subject: Subject::Agent(person.clone()),
            to: Linked::NotBefore(time_s),
        };
        let mut links = self.tables.links.range(link(0)..=link(u64::MAX));
        links.find_map(|(link, _)| match link.to {
            Linked::NotBefore(time_s) => Some(time_s),
            _ => None,
        })
    }

    /// Checks a person's ID token that was issued at `issued_at`, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// The person has been resumed since.
    pub fn check_issued_after_resumption(
        &self,
        person: &SpiffeId,
        issued_at: u64,
    ) -> Result<(), Rejection> {
        match self.not_before(person) {
            Some(time_s) if issued_at < time_s => refuse(Reason::IdTokenBeforeResumption, person),
            _ => Ok(()),
        }
    }
}

impl Transition<'_> {
    /// Ends a person's logins and runs, and refuses the ID tokens that were issued so far. The
    /// identity provider's clock may be slightly behind.
    pub(crate) fn end_earlier_logins(&mut self, person: &SpiffeId) {
        self.end_runs_of(&Actor::Person(person.clone()));
        let subject = Subject::Agent(person.clone());
        if let Some(previous_s) = self.state.not_before(person) {
            self.unlink(subject.clone(), Linked::NotBefore(previous_s));
        }
        let time_s = (self.now.wall_clock_ms()).saturating_sub(MAX_CLIENT_CLOCK_LAG_MS) / 1_000;
        self.link_for(subject, Linked::NotBefore(time_s), TOMBSTONE_MS);
    }
}
