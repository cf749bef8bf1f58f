//! A model of read leases and enforcement. Each safety rule has a mutant that disables it.

/// The longer of the two lease durations (F) between which the setting can change, in ticks of the
/// slowest clock.
pub const LONG: u8 = 2;
pub const SHORT: u8 = 1;
/// The ratio between the rates of the fastest and the slowest clock.
pub const KAPPA: u8 = 2;
pub const TERMS: usize = 3;
pub const LEASES: usize = 2;

/// The limits of one exhaustive search.
#[derive(Copy, Clone, Debug)]
pub struct Size {
    pub terms: usize,
    pub processes: u8,
    /// The most leases that the observed node requests at once.
    pub leases: usize,
    /// Whether the observed node joins or leaves.
    pub membership: bool,
    /// Whether the search includes one change of the lease duration.
    pub settings: bool,
}

/// A deliberate bug: one safety rule is disabled, and the model checker must find a violation.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Mutant {
    HolderRecordedAfterReadIndex,
    /// A later record, made for a shorter F, replaces an earlier one.
    RecordShortened,
    LedgerNotBegun,
    /// The ledger begins with the nodes of a state that lacks entries of earlier terms.
    LedgerBegunBeforeOwnBlank,
    /// The ledger begins with the current F, not with the largest F that ever applied.
    LedgerBegunWithCurrentF,
    /// A lease is answered with another F than it was recorded with.
    FreshnessReadAfterRecord,
    LeaseCountedFromReply,
    FreshnessSurvivesRestart,
    /// A process starts as if it had a lease already.
    ServesBeforeFirstLease,
    ReplyTakenByLaterProcess,
    PublishedBeforeApplied,
    AcknowledgedBeforeApplied,
    RetiringNodeNotWaitedFor,
    RetiredWithoutEnforcement,
    /// A node that has applied its own `Retire`, and reported it, continues to serve.
    RetiringNodeServesOn,
    LearnerNotWaitedFor,
    WaitWithoutKappa,
    GrantWithoutQuorum,
    ReadIndexBelowOwnBlank,
}
use Mutant::*;

/// The position of an entry in the committed log, from 1; 0: there is no such entry.
pub type Revision = u8;

/// Whether the state at revision `applied` contains the entry.
pub fn contains(entry: Revision, applied: Revision) -> bool {
    entry != 0 && entry <= applied
}

/// The committed log: the position of each entry.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Log {
    pub last: Revision,
    pub admit: Revision,
    pub revoke: Revision,
    pub retire: Revision,
    pub retired: Revision,
    pub resize: Revision,
}

impl Log {
    fn member(&self, applied: Revision) -> bool {
        contains(self.admit, applied) && !contains(self.retired, applied)
    }

    fn retiring(&self, applied: Revision) -> bool {
        contains(self.retire, applied)
    }
}

/// The leader of a term, as long as it believes that it leads.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// Whether it is the observed node itself, and shares its clock and its state.
    pub here: bool,
    /// Whether it has applied its own blank entry and begun its ledger of leases.
    pub leading: bool,
    /// The last entry that it knows to be committed.
    pub known: Revision,
    pub applied: Revision,
    /// The time until the observed node's row in the ledger expires.
    pub row: u8,
    /// The ticks that this leader must still wait for the node's lease before the revocation is
    /// enforced; `None` if it is not waiting for one.
    pub revoke: Option<u8>,
    pub retire: Option<u8>,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    Requested,
    Reading { term: usize },
    Granted,
}

/// A lease that the node has requested.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lease {
    pub stage: Stage,
    /// The ticks since the node requested the lease, by the node's clock.
    pub age: u8,
    /// The last entry that was committed when the lease was requested.
    pub committed: Revision,
    /// The lease duration F with which the holder was recorded.
    pub freshness: u8,
    /// The read index.
    pub index: Revision,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub learner: bool,
    /// Whether F changes from short to long, not from long to short.
    pub raised: bool,
    pub log: Log,
    /// The index of the observed node's current process, which each restart increments.
    pub process: u8,
    /// The last entry that this process has applied.
    pub applied: Revision,
    /// The last entry that the node's previous process had applied.
    pub previous_applied: Revision,
    /// How long the process may still serve.
    pub fresh: u8,
    pub leases: [Option<Lease>; LEASES],
    /// The leader of each term, indexed by term. A leader that restarts is removed.
    pub leaders: [Option<Leader>; TERMS],
    pub elected: usize,
    pub retired_proposed: bool,
    pub enforced: bool,
    /// Whether a lease was used by a state that lacks an entry which was committed at its t0.
    pub outdated: bool,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes. The clocks whose bits are set run fast: the observed node's, then the leaders'.
    Tick(u8),
    /// The observed node requests a lease.
    Request,
    /// `(lease slot, term)`: that term's leader records the lease's holder and takes the read
    /// index.
    Record(usize, usize),
    /// A quorum has answered in the leader's term.
    Confirm(usize),
    Publish(usize),
    Apply,
    Restart,
    Admit,
    Revoke,
    Retire,
    Retired,
    Resize,
    Elect {
        here: bool,
    },
    Begin(usize),
    LeaderApply(usize),
    Acknowledge(usize),
}

pub struct Protocol {
    pub size: Size,
    pub mutant: Option<Mutant>,
}

/// The observed node and its leases.
impl Protocol {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    pub fn serves(&self, s: &State) -> bool {
        s.fresh > 0 && (!s.log.retiring(s.applied) || self.is(RetiringNodeServesOn))
    }

    pub fn request(&self, s: &mut State) -> Option<()> {
        if s.log.admit == 0 {
            return None;
        }
        let slot = (0..self.size.leases).find(|slot| s.leases[*slot].is_none())?;
        let (stage, committed) = (Stage::Requested, s.log.last);
        s.leases[slot] = Some(Lease {
            stage,
            age: 0,
            committed,
            freshness: LONG,
            index: 0,
        });
        Some(())
    }

    pub fn record(&self, s: &mut State, slot: usize, term: usize) -> Option<()> {
        let leader = s.leaders[term].as_mut().filter(|l| l.leading)?;
        if !s.log.member(leader.applied) || s.log.retiring(leader.applied) {
            return None;
        }
        let (freshness, _) = freshness_bounds(s.raised, &s.log, leader.applied);
        let lease = s.leases[slot]
            .as_mut()
            .filter(|p| p.stage == Stage::Requested)?;
        (lease.stage, lease.freshness, lease.index) =
            (Stage::Reading { term }, freshness, leader.known);
        if lease.age >= freshness {
            s.leases[slot] = None;
        }
        if !self.is(HolderRecordedAfterReadIndex) {
            self.record_holder(leader, freshness);
        }
        Some(())
    }

    pub fn confirm(&self, s: &mut State, slot: usize) -> Option<()> {
        let lease = s.leases[slot].as_mut()?;
        let Stage::Reading { term } = lease.stage else {
            return None;
        };
        if term + 1 != s.elected && !self.is(GrantWithoutQuorum) {
            return None;
        }
        let leader = s.leaders[term].as_mut()?;
        lease.stage = Stage::Granted;
        if self.is(FreshnessReadAfterRecord) {
            lease.freshness = freshness_bounds(s.raised, &s.log, leader.applied).0;
        }
        if self.is(HolderRecordedAfterReadIndex) {
            self.record_holder(leader, lease.freshness);
        }
        Some(())
    }

    pub fn publish(&self, s: &mut State, slot: usize) -> Option<()> {
        let lease = s.leases[slot].filter(|p| p.stage == Stage::Granted)?;
        if s.applied < lease.index && !self.is(PublishedBeforeApplied) {
            return None;
        }
        s.outdated |= s.applied < lease.committed;
        s.fresh = s.fresh.max(lease.freshness.saturating_sub(lease.age));
        s.leases[slot] = None;
        Some(())
    }

    pub fn apply(&self, s: &mut State) -> Option<()> {
        if s.applied == s.log.last || s.log.admit == 0 || contains(s.log.retired, s.applied) {
            return None;
        }
        s.applied += 1;
        let own = |l: &&mut Leader| l.here && l.leading;
        for leader in s.leaders.iter_mut().flatten().filter(own) {
            self.advance(s.learner, &s.log, leader);
        }
        Some(())
    }

    /// The process ends. The next one does not lead, and may have to apply all entries again.
    pub fn restart(&self, s: &mut State) -> Option<()> {
        s.process = Some(s.process + 1).filter(|p| *p < self.size.processes)?;
        (s.previous_applied, s.applied) = (s.applied, 0);
        if self.is(ServesBeforeFirstLease) {
            s.fresh = LONG;
        } else if !self.is(FreshnessSurvivesRestart) {
            s.fresh = 0;
        }
        if !self.is(ReplyTakenByLaterProcess) {
            s.leases = [None; LEASES];
        }
        for leader in &mut s.leaders {
            *leader = leader.filter(|l| !l.here);
        }
        Some(())
    }
}

/// The leaders and their ledgers.
impl Protocol {
    fn wait(&self, freshness: u8) -> u8 {
        if self.is(WaitWithoutKappa) {
            freshness
        } else {
            freshness * KAPPA
        }
    }

    /// Records in the ledger that the observed node may hold a lease.
    fn record_holder(&self, leader: &mut Leader, freshness: u8) {
        let kept = if self.is(RecordShortened) {
            0
        } else {
            leader.row
        };
        leader.row = self.wait(freshness).max(kept);
    }

    pub fn elect(&self, s: &mut State, here: bool) -> Option<()> {
        if s.elected == self.size.terms || here && (s.learner || s.log.retired != 0) {
            return None;
        }
        let applied = s.log.last;
        let known = if self.is(ReadIndexBelowOwnBlank) {
            0
        } else {
            applied
        };
        let (row, revoke, retire) = (0, None, None);
        let leader = Leader {
            here,
            leading: false,
            known,
            applied,
            row,
            revoke,
            retire,
        };
        s.leaders[s.elected] = Some(leader);
        s.elected += 1;
        Some(())
    }

    /// Starts a new leader's lease ledger, once it has applied all entries from before its
    /// election.
    pub fn begin(&self, s: &mut State, term: usize) -> Option<()> {
        let leader = s.leaders[term].as_mut().filter(|l| !l.leading)?;
        leader.leading = true;
        if leader.here {
            leader.applied = Some(s.applied).filter(|a| *a >= leader.applied)?;
        } else if self.is(LedgerBegunBeforeOwnBlank) {
            leader.applied = 0;
        }
        if s.log.member(leader.applied) && !self.is(LedgerNotBegun) {
            let (present, largest) = freshness_bounds(s.raised, &s.log, leader.applied);
            self.record_holder(
                leader,
                if self.is(LedgerBegunWithCurrentF) {
                    present
                } else {
                    largest
                },
            );
        }
        let copy = self.copy(s.learner, &s.log, leader);
        leader.revoke = contains(s.log.revoke, leader.applied).then_some(copy);
        leader.retire = contains(s.log.retire, leader.applied).then_some(copy);
        Some(())
    }

    pub fn leader_apply(&self, s: &mut State, term: usize) -> Option<()> {
        let leader = s.leaders[term].as_mut().filter(|l| l.leading && !l.here)?;
        if leader.applied == leader.known {
            return None;
        }
        self.advance(s.learner, &s.log, leader);
        Some(())
    }

    fn advance(&self, learner: bool, log: &Log, leader: &mut Leader) {
        leader.applied += 1;
        let copy = self.copy(learner, log, leader);
        if leader.applied == log.revoke {
            leader.revoke = Some(copy);
        }
        if leader.applied == log.retire {
            leader.retire = Some(copy);
        }
        if leader.applied == log.retired {
            leader.row = 0;
        }
    }

    /// The remaining lease time that a newly applied entry must wait for. Later leases do not
    /// extend it.
    fn copy(&self, learner: bool, log: &Log, leader: &Leader) -> u8 {
        let left_out = self.is(LearnerNotWaitedFor) && learner
            || self.is(RetiringNodeNotWaitedFor) && log.retiring(leader.applied);
        if left_out { 0 } else { leader.row }
    }

    pub fn acknowledge(&self, s: &mut State, term: usize) -> Option<()> {
        let early = self.is(AcknowledgedBeforeApplied);
        let applied = if early {
            s.log.last
        } else {
            s.applied.max(s.previous_applied)
        };
        let leader = s.leaders[term].as_mut().filter(|l| l.leading)?;
        for (entry, copy) in [
            (s.log.revoke, &mut leader.revoke),
            (s.log.retire, &mut leader.retire),
        ] {
            *copy = copy.map(|left| if contains(entry, applied) { 0 } else { left });
        }
        Some(())
    }

    pub fn commit(&self, s: &mut State, action: Action) -> Option<()> {
        s.leaders[s.elected.checked_sub(1)?].as_mut()?.known += 1;
        s.log.last += 1;
        let last = s.log.last;
        let (entry, allowed) = match action {
            Action::Admit => (&mut s.log.admit, true),
            Action::Revoke => (&mut s.log.revoke, true),
            Action::Resize => (&mut s.log.resize, self.size.settings),
            Action::Retire => (&mut s.log.retire, self.size.membership && s.log.admit != 0),
            Action::Retired => (&mut s.log.retired, s.retired_proposed && !s.enforced),
            _ => return None,
        };
        if !allowed || *entry != 0 {
            return None;
        }
        *entry = last;
        Some(())
    }
}

/// Time, and steps that follow without an action.
impl Protocol {
    /// Advances every clock by 1 or 2. Clocks that measure nothing always advance by 1, which saves
    /// states.
    pub fn tick(&self, s: &mut State, fast: u8) -> Option<()> {
        let rate = |clock: usize| 1 + (fast >> clock & 1);
        let mut timing = u8::from(s.fresh > 0);
        s.fresh = s.fresh.saturating_sub(rate(0));
        for slot in &mut s.leases {
            let timed = slot.as_mut().filter(|_| !self.is(LeaseCountedFromReply));
            let Some(lease) = timed else { continue };
            timing |= 1;
            lease.age += rate(0);
            if lease.age >= lease.freshness {
                *slot = None;
            }
        }
        for (term, leader) in s.leaders.iter_mut().enumerate() {
            let Some(l) = leader else { continue };
            let clock = if l.here { 0 } else { 1 + term };
            let timers = [Some(&mut l.row), l.revoke.as_mut(), l.retire.as_mut()];
            for left in timers.into_iter().flatten() {
                timing |= u8::from(*left > 0) << clock;
                *left = left.saturating_sub(rate(clock));
            }
        }
        (timing != 0 && fast & !timing == 0).then_some(())
    }

    /// Marks a revocation as enforced and a removal as proposed once their waits have ended, and
    /// clears irrelevant values to reduce the state space.
    pub fn settle(&self, s: &mut State) {
        for leader in s.leaders.iter().flatten() {
            let too_early = self.is(RetiredWithoutEnforcement) && s.log.retiring(leader.applied);
            s.retired_proposed |= leader.retire == Some(0) || too_early;
            s.enforced |= leader.revoke == Some(0);
        }
        for leader in s.leaders.iter_mut().flatten() {
            let copied = contains(s.log.revoke, leader.applied)
                && (!self.size.membership || s.log.retiring(leader.applied));
            if s.enforced || copied {
                leader.row = 0;
            }
            if s.enforced || s.retired_proposed {
                leader.retire = None;
            }
            if s.enforced {
                leader.revoke = None;
            }
        }
        if s.enforced {
            (s.previous_applied, s.retired_proposed) = (0, false);
        }
        s.leases.sort_unstable_by(|a, b| b.cmp(a));
    }
}

/// The lease duration F at a revision, and the largest that ever applied.
fn freshness_bounds(raised: bool, log: &Log, applied: Revision) -> (u8, u8) {
    match (raised, contains(log.resize, applied)) {
        (false, false) | (true, true) => (LONG, LONG),
        (false, true) => (SHORT, LONG),
        (true, false) => (SHORT, SHORT),
    }
}
