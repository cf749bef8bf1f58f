//! A view as the changes that rebuild it.

use chancery_credential::{Revision, SigningKeyNumber};

use crate::change::{Change, Snapshot};
use crate::signing_keys::{KnownSigningKey, SigningKeyState};
use crate::view::View;

impl View {
    /// A snapshot of at least the published revision. Views with the same content give the same
    /// order of changes.
    ///
    /// It blocks neither readers nor the writer. Changes that are published meanwhile may be in it
    /// although they are newer than its `revision`. Deltas continue from `revision` all the same,
    /// because applying a change again does nothing.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let serving = self.begin();
        let assigned = self.signing_keys.next_number();
        let mut changes = Vec::new();

        let mut highest_listed = None;
        for (signing_key, ids) in self.signing_keys.list(true) {
            highest_listed = Some(signing_key.number);
            push_signing_key(&mut changes, signing_key);
            changes.extend(ids.into_iter().map(Change::TokenRevoked));
        }
        let highest = assigned
            .checked_sub(1)
            .and_then(|highest| u32::try_from(highest).ok())
            .map(SigningKeyNumber);
        if highest > highest_listed {
            changes.extend(highest.map(Change::SigningKeyExpired));
        }

        let marks = self.watermarks.list().into_iter();
        changes.extend(marks.map(|(subject, revision)| Change::Watermark { subject, revision }));
        // Read the garbage-collection horizon after the watermarks, so that it covers any watermark
        // that was dropped in between.
        let gc_horizon = self.gc_horizon();
        if gc_horizon > Revision(0) {
            changes.push(Change::GcHorizon(gc_horizon));
        }
        let time = self.time();
        if time > 0 {
            changes.push(Change::Time(time));
        }
        Snapshot {
            cluster_id: self.cluster_id(),
            revision: serving.revision(),
            view_revision: serving.view_revision(),
            changes,
        }
    }
}

fn push_signing_key(changes: &mut Vec<Change>, signing_key: KnownSigningKey) {
    let KnownSigningKey {
        number,
        node,
        epoch,
        opened_at,
        keys,
        state,
    } = signing_key;
    changes.push(Change::SigningKeyOpened {
        number,
        node,
        epoch,
        opened_at,
        keys: Box::new(keys),
    });
    match state {
        SigningKeyState::Open => {}
        SigningKeyState::Retired(retired_at) => {
            changes.push(Change::SigningKeyRetired { number, retired_at });
        }
        SigningKeyState::Revoked => changes.push(Change::SigningKeyRevoked(number)),
    }
}
