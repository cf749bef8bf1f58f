//! Runs for people.

use chancery_client::v1;

/// Whether a person's run has no access for lack of a new ID token, as on a machine that sleeps.
pub fn has_lapsed(run: &v1::Instance) -> bool {
    (run.person.as_ref()).is_some_and(|it| it.valid_until <= crate::time::now())
}
