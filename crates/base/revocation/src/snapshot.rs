//! A view as the changes that rebuild it.

use chancery_credential::{IssuerNumber, Revision};

use crate::change::{Change, Snapshot};
use crate::issuers::{Issuer, IssuerState};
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
        let assigned = self.issuers.next_number();
        let mut changes = Vec::new();

        let mut highest_listed = None;
        for (issuer, ids) in self.issuers.list(true) {
            highest_listed = Some(issuer.number);
            push_issuer(&mut changes, issuer);
            changes.extend(ids.into_iter().map(Change::TokenRevoked));
        }
        let highest = assigned
            .checked_sub(1)
            .and_then(|highest| u32::try_from(highest).ok())
            .map(IssuerNumber);
        if highest > highest_listed {
            changes.extend(highest.map(Change::IssuerExpired));
        }

        let marks = self.watermarks.list().into_iter();
        changes.extend(marks.map(|(subject, revision)| Change::Watermark { subject, revision }));
        // Read the garbage-collection horizon after the watermarks, so that it covers any watermark
        // that was dropped in between.
        let floor = self.floor();
        if floor > Revision(0) {
            changes.push(Change::Floor(floor));
        }
        let time = self.time();
        if time > 0 {
            changes.push(Change::Time(time));
        }
        Snapshot {
            lineage: self.lineage(),
            revision: serving.revision(),
            view_revision: serving.view_revision(),
            changes,
        }
    }
}

fn push_issuer(changes: &mut Vec<Change>, issuer: Issuer) {
    let Issuer {
        number,
        node,
        epoch,
        opened_at,
        keys,
        state,
    } = issuer;
    changes.push(Change::IssuerOpened {
        number,
        node,
        epoch,
        opened_at,
        keys: Box::new(keys),
    });
    match state {
        IssuerState::Open => {}
        IssuerState::Retired(retired_at) => {
            changes.push(Change::IssuerRetired { number, retired_at });
        }
        IssuerState::Revoked => changes.push(Change::IssuerRevoked(number)),
    }
}
