//! The two clocks that token validation reads. The caller passes them in.

use std::time::Duration;

/// Nanoseconds of CLOCK_BOOTTIME, which is never set and continues while the machine is suspended.
/// Comparable only within one boot of one machine.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    /// How long ago `earlier` was; `None` when it is in the future.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> Option<Duration> {
        self.0.checked_sub(earlier.0).map(Duration::from_nanos)
    }

    /// Adds `duration`, saturating at the maximum.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    /// Subtracts `duration`, saturating at boot time.
    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(nanos))
    }
}

/// One reading of both clocks.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Now {
    /// Seconds since the Unix epoch: for `iat` and `exp` only.
    pub wall: u64,
    /// Time since boot, used only to check the read lease.
    pub boot: BootTime,
}

/// The source of the time. Validation reads it once, last, so that a thread that was paused notices
/// that its view has become stale.
pub trait Clock {
    /// Reads both clocks.
    fn now(&self) -> Now;
}

impl<C: Clock + ?Sized> Clock for &C {
    fn now(&self) -> Now {
        (**self).now()
    }
}

impl<C: Clock + ?Sized> Clock for std::sync::Arc<C> {
    fn now(&self) -> Now {
        (**self).now()
    }
}

/// A fixed clock. If the reading was taken before the view was read, validation with it does not
/// guarantee that the view is fresh.
impl Clock for Now {
    fn now(&self) -> Now {
        *self
    }
}
