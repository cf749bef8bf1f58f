//! The order in which a reader reads the parts of a view.

use std::time::Duration;

use chancery_credential::Revision;

use crate::clock::{BootTime, Clock, Now};
use crate::freshness::{Freshness, Stale};
use crate::view::View;

/// The values that must be read from the view before anything else that a response depends on.
/// [`View::answer`] enforces this order:
///
/// ```text
/// freshness, revision, view revision, time     this
/// the caller's status                          what the answer depends on
/// the clock                                    last: is it still fresh?
/// ```
///
/// A token that is minted in this order has [`view_revision()`](Self::view_revision) as its `rev`.
/// A suspension at a revision R is then either seen by the mint, or R is higher than the token's
/// `rev`, and the token is revoked from the start.
#[derive(Copy, Clone, Debug)]
#[must_use = "an answer that is not finished is not known to be fresh"]
pub struct Serving {
    freshness: Option<Freshness>,
    revision: Revision,
    view_revision: Revision,
    time: u64,
}

/// The revision, age and time of the view from which a response was built.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Current {
    /// The answer takes every change up to this revision into account.
    pub revision: Revision,
    /// How old the view was at most.
    pub age: Duration,
    /// The later of this machine's clock and the cluster wall clock, in seconds since the Unix
    /// epoch. Used for `iat`.
    pub time: u64,
    /// CLOCK_BOOTTIME when the answer was finished.
    pub boot: BootTime,
}

impl View {
    /// Makes one answer, or mints one token, from this node's view: reads what comes first
    /// ([`Serving`]), then calls `read` for everything that the answer depends on, then reads the
    /// clock.
    ///
    /// # Errors
    ///
    /// [`Stale`]: nothing that was read may be sent, not even a refusal. Otherwise the error of
    /// `read`.
    pub fn answer<T, E: From<Stale>>(
        &self,
        clock: &impl Clock,
        read: impl FnOnce(&Serving) -> Result<T, E>,
    ) -> Result<(T, Current), E> {
        let serving = self.begin();
        let answer = read(&serving);
        let current = serving.finish(clock)?;
        Ok((answer?, current))
    }

    /// Starts a response by reading the read lease, the revision, the view revision and the time,
    /// in that order.
    ///
    /// The lease is published after the revision that it covers, so reading it first never pairs a
    /// new lease with an old revision. The view revision is published before the revision, so
    /// reading it afterwards yields at least the last change up to that revision.
    #[inline]
    pub fn begin(&self) -> Serving {
        let freshness = self.freshness.observe();
        let revision = Revision(self.revision.observe());
        let view_revision = Revision(self.view_revision.observe());
        Serving {
            freshness,
            // The writer may have published the view revision and not yet the revision. Whatever is
            // read next includes the changes up to the later of the two.
            revision: revision.max(view_revision),
            view_revision,
            time: self.time.observe(),
        }
    }
}

impl Serving {
    /// Whatever is read from now on includes every change up to this revision.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// The `rev` of a token that is minted from what is read from now on. Only a signing key that
    /// was registered at or before this revision may sign it.
    #[must_use]
    pub const fn view_revision(&self) -> Revision {
        self.view_revision
    }

    /// The cluster wall clock, in seconds since the Unix epoch.
    #[must_use]
    pub const fn time(&self) -> u64 {
        self.time
    }

    /// Reads the clock and checks that the read lease is still valid. Call it after reading
    /// everything that the answer depends on.
    ///
    /// # Errors
    ///
    /// [`Stale`]: there is no read lease, or it has expired. The answer must not be sent.
    pub fn finish(&self, clock: &impl Clock) -> Result<Current, Stale> {
        self.at(clock.now())
    }

    #[inline]
    pub(crate) fn at(&self, now: Now) -> Result<Current, Stale> {
        let age = self.freshness.ok_or(Stale)?.age(now.boot)?;
        Ok(Current {
            revision: self.revision,
            age,
            time: self.time_at(now),
            boot: now.boot,
        })
    }

    pub(crate) fn time_at(&self, now: Now) -> u64 {
        now.wall.max(self.time)
    }
}
