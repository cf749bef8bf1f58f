//! Reads the fields of a call's details that some stored records lack.

use crate::v1::{CallDetails, CallOperation};

impl CallDetails {
    /// Whether it is not known for certain what the call does. If the record does not say,
    /// a change without an operation counts.
    #[must_use]
    pub fn is_unclassified(&self) -> bool {
        self.unclassified
            .unwrap_or(self.is_change && self.operations.is_empty())
    }

    /// The call's operations, followed by the probable ones.
    pub fn all_operations(&self) -> impl Iterator<Item = &CallOperation> {
        self.operations.iter().chain(&self.probable_operations)
    }
}
