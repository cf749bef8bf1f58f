//! Changes to a principal's registered keys.

use chancery_credential::KeyThumbprint;

use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};

/// A change of a principal's keys; it has 1 to 8 afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// Keys to add. No other principal or node has them.
    pub added: Vec<KeyThumbprint>,
    /// Keys to remove. Each of them is the principal's.
    pub removed: Vec<KeyThumbprint>,
}

impl KeyChange {
    /// The keys with the change made.
    ///
    /// # Errors
    /// [`Reason::KeyNotTheirs`] when a key is to be removed that is not there.
    pub(crate) fn applied_to(
        &self,
        previous: &[KeyThumbprint],
    ) -> Result<Vec<KeyThumbprint>, Rejection> {
        if let Some(foreign) = self.removed.iter().find(|key| !previous.contains(key)) {
            return Err(Rejection::new(Reason::KeyNotTheirs, foreign));
        }
        let kept = previous.iter().filter(|key| !self.removed.contains(key));
        let mut keys: Vec<KeyThumbprint> = kept.copied().collect();
        for key in &self.added {
            if !keys.contains(key) {
                keys.push(*key);
            }
        }
        Ok(keys)
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        for key in &self.added {
            details.field("key-added", key);
        }
        for key in &self.removed {
            details.field("key-removed", key);
        }
    }
}
