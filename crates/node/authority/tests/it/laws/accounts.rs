//! Checks the invariants about people's accounts (parts of L1, L8 and L9 in
//! `docs/concepts/laws.md`). A person is identified by their account, even if their name changes. A
//! key that an agent could read must not approve calls.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{Actor, Answer, CallAnswer, Command, Person, Reason, State};
use chancery_credential::{InstanceNumber, KeyThumbprint, Revision, SecretHash, SpiffeId, Subject};

use super::cluster::{Cluster, Request};

pub const RENAMED: &str = "L8: an account acts under a second name";
pub const REUSED: &str = "L8: an account has taken the name of another";
pub const ESCAPED: &str = "L1: a suspended account acts";
pub const LOGIN_READ: &str = "L9: a login that an agent could read approves";
pub const KEY_READ: &str = "L9: an operator approves the call of a run that can read their key";
pub const UNCONFIRMED: &str = "L9: a person approves without a recent ID token";

/// The person or operator who owns a key that a run's program can read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Account(SecretHash),
    Operator(Actor),
}

#[derive(Clone, Default)]
pub struct Accounts {
    /// The account that has acted under each name.
    holders: BTreeMap<SpiffeId, SecretHash>,
    /// For each account, the issue time of the newest ID token that any command has presented.
    confirmed_at: BTreeMap<SecretHash, u64>,
    /// The account of each login key.
    logins: BTreeMap<KeyThumbprint, SecretHash>,
    /// The login keys that have existed at the same time as a run that could read them.
    read: BTreeSet<KeyThumbprint>,
    /// The person or operator who created each enrolment secret for a run without isolation.
    secrets: BTreeMap<SecretHash, Owner>,
    readers: BTreeSet<(InstanceNumber, Owner)>,
}

impl Accounts {
    /// Updates the model with a request and its outcome, and returns the laws that the request
    /// breaks.
    pub fn check(
        &mut self,
        before: &Cluster,
        request: &Request,
        outcome: &Result<Answer, Reason>,
        after: &Cluster,
    ) -> Vec<&'static str> {
        let (state, mut broken) = (&before.state, Vec::new());
        let key = request.evidence.key();
        let login = key.and_then(|it| self.logins.get(it)).copied();
        let sender = login.map_or_else(|| Owner::Operator(request.actor.clone()), Owner::Account);
        let approved = match request.command {
            Command::Approve(number) => state.pending(number),
            _ => None,
        };
        let command = approved.map_or(&request.command, |it| &it.command);
        match (command, outcome) {
            (Command::ExposeKey(number), Ok(_)) => {
                self.readers.insert((*number, sender));
            }
            (_, Err(_) | Ok(Answer::Pending(_))) => {}
            (Command::LogIn(it), _) => {
                self.logins.insert(it.key, it.person.account);
                self.act(state, &it.person, &mut broken);
            }
            (Command::AddEnrolment(spec), _) => {
                let starter = approved.map_or(sender, |it| Owner::Operator(it.meta.actor.clone()));
                if spec.run.as_ref().is_some_and(|it| !it.is_isolated) {
                    self.secrets.insert(spec.secret, starter);
                }
                if let Some(person) = spec.run.as_ref().and_then(|it| it.person.as_ref()) {
                    self.act(state, person, &mut broken);
                }
            }
            (Command::Enrol { .. }, Ok(Answer::Instance(number))) => {
                if let chancery_authority::Evidence::EnrolmentSecret(secret) = &request.evidence {
                    let starter = self.secrets.remove(secret);
                    self.readers.extend(starter.map(|it| (*number, it)));
                }
            }
            (Command::ConfirmPeople(all), _) => {
                for (_, person) in all {
                    self.confirm(person.account, person.confirmed_at);
                }
            }
            (Command::NotePeople(all), _) => {
                for naming in all {
                    self.confirm(naming.account, naming.confirmed_at);
                }
            }
            (Command::ReleaseNames { people, .. }, _) => self.holders.retain(|name, _| {
                state.is_suspended(&Subject::Agent(name.clone()))
                    || !people.is_empty() && !people.contains(name)
            }),
            (Command::AnswerCall { number, answer }, _) if *answer != CallAnswer::No => {
                broken.extend(self.check_approval(before, *number, key, &sender));
            }
            _ => {}
        }
        let state = &after.state;
        (self.readers).retain(|(number, _)| state.current_instance(*number).is_some());
        for (key, account) in self.logins.iter().filter(|it| state.login(it.0).is_some()) {
            if (self.readers.iter()).any(|(_, owner)| *owner == Owner::Account(*account)) {
                self.read.insert(*key);
            }
        }
        broken
    }

    fn confirm(&mut self, account: SecretHash, issued_at: u64) {
        let newest = self.confirmed_at.entry(account).or_default();
        *newest = issued_at.max(*newest);
    }

    /// Updates the model when a person logs in or starts a run, and adds any violated laws to
    /// `broken`.
    fn act(&mut self, state: &State, person: &Person, broken: &mut Vec<&'static str>) {
        self.confirm(person.account, person.confirmed_at);
        let own = self.holders.iter().filter(|it| *it.1 == person.account);
        for (name, _) in own {
            broken.extend((*name != person.id).then_some(RENAMED));
            broken.extend(
                state
                    .is_suspended(&Subject::Agent(name.clone()))
                    .then_some(ESCAPED),
            );
        }
        let previous = self.holders.insert(person.id.clone(), person.account);
        broken.extend(previous.filter(|it| *it != person.account).map(|_| REUSED));
    }

    fn check_approval(
        &self,
        before: &Cluster,
        number: Revision,
        key: Option<&KeyThumbprint>,
        sender: &Owner,
    ) -> Option<&'static str> {
        let Owner::Account(account) = sender else {
            let mut runs = before.state.held_call(number)?.spec.instances();
            let can_read = runs.any(|it| self.readers.contains(&(it, sender.clone())));
            return can_read.then_some(KEY_READ);
        };
        let grace_s = before.state.settings()?.person_grace_s;
        let is_stale = self.confirmed_at[account] + grace_s <= before.now_ms / 1_000;
        (self.read.contains(key?).then_some(LOGIN_READ)).or(is_stale.then_some(UNCONFIRMED))
    }
}
