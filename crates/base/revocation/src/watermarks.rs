//! Watermarks: the revisions below which the tokens of a subject are revoked.

use std::hash::BuildHasher;

use chancery_credential::{GrantSetName, Name, OwnerName, Revision, SpiffeId, Subject};

use crate::facts::{NameForm, Parsed};
use crate::filter::Filter;
use crate::memory::{Hashing, Published, Table};

/// The Bloom filter's size in words (32 KiB). With 10,000 watermarks, its false positive rate is
/// 0.1%.
const WORDS: usize = if cfg!(loom) { 1 } else { 4096 };

/// One table for each kind of subject, so that a look-up needs nothing but the name in the token.
/// Hardly any name has a watermark, so one filter is in front of all tables. Only the view's one
/// writer may call the methods that change something.
#[derive(Debug)]
pub(crate) struct Watermarks {
    hasher: Hashing,
    marked: Filter,
    /// At least as high as every watermark.
    highest: Published,
    agents: Table<SpiffeId, Revision>,
    owners: Table<OwnerName, Revision>,
    grant_sets: Table<GrantSetName, Revision>,
    everything: Published,
}

impl Watermarks {
    pub(crate) fn new() -> Self {
        Self {
            hasher: Hashing::default(),
            marked: Filter::with_words(WORDS),
            highest: Published::new(0),
            agents: Table::new(),
            owners: Table::new(),
            grant_sets: Table::new(),
            everything: Published::new(0),
        }
    }

    /// No watermark is above this revision, so a token with this `rev` or a higher one needs no
    /// look-up of its names.
    pub(crate) fn highest(&self) -> Revision {
        Revision(self.highest.observe())
    }

    pub(crate) fn agent<F: NameForm>(&self, id: &F::Of<SpiffeId>) -> Revision {
        self.find::<F, _>(&self.agents, id)
    }

    pub(crate) fn owner<F: NameForm>(&self, name: &F::Of<OwnerName>) -> Revision {
        self.find::<F, _>(&self.owners, name)
    }

    pub(crate) fn grant_set<F: NameForm>(&self, name: &F::Of<GrantSetName>) -> Revision {
        self.find::<F, _>(&self.grant_sets, name)
    }

    /// The watermark of a name, or revision 0, which revokes nothing, when it has none.
    fn find<F: NameForm, N: Name>(&self, marks: &Table<N, Revision>, name: &F::Of<N>) -> Revision {
        if !self.marked.passes(self.hasher.hash_one(name.as_ref())) {
            return Revision(0);
        }
        marks
            .read(&F::parsed(name), |mark| *mark)
            .unwrap_or_default()
    }

    fn put<N: Name>(&self, marks: &Table<N, Revision>, name: &N, revision: Revision) {
        self.marked.add(self.hasher.hash_one(name.as_ref()));
        marks.put(name.clone(), revision);
    }

    pub(crate) fn everything(&self) -> Revision {
        Revision(self.everything.observe())
    }

    pub(crate) fn get(&self, subject: &Subject) -> Revision {
        match subject {
            Subject::Agent(id) => self.agent::<Parsed>(id),
            Subject::Owner(name) => self.owner::<Parsed>(name),
            Subject::GrantSet(name) => self.grant_set::<Parsed>(name),
            Subject::Everything => self.everything(),
        }
    }

    /// Raises the subject's watermark to `revision`, unless it is already at least that high.
    pub(crate) fn raise(&self, subject: &Subject, revision: Revision) {
        if revision <= self.get(subject) {
            return;
        }
        match subject {
            Subject::Agent(id) => self.put(&self.agents, id, revision),
            Subject::Owner(name) => self.put(&self.owners, name, revision),
            Subject::GrantSet(name) => self.put(&self.grant_sets, name, revision),
            Subject::Everything => self.everything.publish(revision.0),
        }
        self.highest.raise(revision.0, |held, new| new > held);
    }

    /// Drops the watermarks at or below the garbage-collection horizon. Call it only after
    /// publishing the horizon: readers read it after the watermarks, so it refuses any token whose
    /// watermark they miss.
    pub(crate) fn drop_through(&self, gc_horizon: Revision) {
        self.agents.retain(|_, mark| *mark > gc_horizon);
        self.owners.retain(|_, mark| *mark > gc_horizon);
        self.grant_sets.retain(|_, mark| *mark > gc_horizon);
        if self.everything() <= gc_horizon {
            self.everything.publish(0);
        }
        let mut left = Vec::new();
        self.collect_hashes(&self.agents, &mut left);
        self.collect_hashes(&self.owners, &mut left);
        self.collect_hashes(&self.grant_sets, &mut left);
        self.marked.narrow(left);
    }

    fn collect_hashes<N: Name>(&self, table: &Table<N, Revision>, hashes: &mut Vec<u64>) {
        table.visit(|name, _| hashes.push(self.hasher.hash_one(name.as_ref())));
    }

    /// All watermarks, in order of subject.
    pub(crate) fn list(&self) -> Vec<(Subject, Revision)> {
        let mut marks = Vec::new();
        self.agents
            .visit(|id, mark| marks.push((Subject::Agent(id.clone()), *mark)));
        self.owners
            .visit(|name, mark| marks.push((Subject::Owner(name.clone()), *mark)));
        self.grant_sets
            .visit(|name, mark| marks.push((Subject::GrantSet(name.clone()), *mark)));
        let everything = self.everything();
        if everything > Revision(0) {
            marks.push((Subject::Everything, everything));
        }
        marks.sort_unstable();
        marks
    }
}

#[cfg(all(test, not(loom)))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn agent(number: u64) -> Subject {
        let id = format!("spiffe://example.org/worker/{number}");
        Subject::Agent(id.parse().unwrap())
    }

    #[test]
    fn a_watermark_is_kept_until_the_gc_horizon_reaches_it() {
        let marks = Watermarks::new();
        for number in 1..=5_000 {
            marks.raise(&agent(number), Revision(number));
        }
        marks.drop_through(Revision(2_500));
        for number in 1..=5_000 {
            let left = if number > 2_500 { number } else { 0 };
            assert_eq!(marks.get(&agent(number)), Revision(left), "{number}");
        }
        marks.raise(&agent(1), Revision(6_000));
        assert_eq!(marks.get(&agent(1)), Revision(6_000));
    }

    #[test]
    fn highest_is_an_upper_bound_of_all_watermarks() {
        let marks = Watermarks::new();
        for revision in [7, 3, 9, 8] {
            marks.raise(&agent(revision), Revision(revision));
            assert!(marks.highest() >= Revision(revision));
        }
        assert_eq!(marks.highest(), Revision(9));
        marks.raise(&Subject::Everything, Revision(10));
        assert_eq!(marks.highest(), Revision(10));
        marks.drop_through(Revision(8));
        assert!(marks.highest() >= marks.get(&agent(9)));
    }

    /// The Bloom filter must be rebuilt when watermarks are dropped, or it would soon match every
    /// name.
    #[test]
    fn the_bloom_filter_stays_selective_after_many_watermarks_are_dropped() {
        let marks = Watermarks::new();
        for number in 1..=200_000 {
            marks.raise(&agent(number), Revision(number));
        }
        marks.drop_through(Revision(199_000));
        let passes = |number: &u64| {
            let id: SpiffeId = format!("spiffe://example.org/other/{number}")
                .parse()
                .unwrap();
            marks.marked.passes(marks.hasher.hash_one(id.as_str()))
        };
        let passed = (0..100_000).filter(passes).count();
        assert!(passed < 100, "{passed} of 100000");
    }
}
