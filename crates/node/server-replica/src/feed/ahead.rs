//! Keeps services and gateways from resuming the revocation feed at a revision (a *position*) that
//! the cluster has lost.
//!
//! For example, the nodes are reverted to a snapshot while a service that has seen revision 90
//! keeps running. The log soon reaches revision 90 again, but with different changes. Resuming
//! there would mix two histories in the service's view. So a position that was not committed when a
//! service sent it stays refused until the cluster gets a new ID. Nodes share these positions,
//! because a node that starts later cannot tell them from valid ones.
//!
//! A service can lie about its revision. So a refused position affects only that service's own
//! subscriptions, and what operators are told.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::OnceLock,
};

use chancery_credential::{ClusterId, ConsistencyToken, PrincipalName, Revision};
use chancery_server_listener::caller::{Identity, refuse};
use chancery_wire::{peer::RefusedPositions, reasons::ReasonCode};
use parking_lot::Mutex;
use tonic::{Code, Status};

use super::RevocationFeed;

/// The maximum number of refused positions per service. Each process of a service may report a
/// different one. A service that reaches this limit cannot resume from any position.
const MAX_POSITIONS: usize = 64;
/// The maximum number of services whose refused positions are stored.
const MAX_SERVICES: usize = 1_024;

type Save = Box<dyn Fn(&str) + Send + Sync>;

/// The revisions (positions) from which this node refuses to resume the revocation feed, by
/// service.
#[derive(Default)]
pub struct ServicesAhead {
    positions: Mutex<BTreeMap<PrincipalName, BTreeSet<Revision>>>,
    /// The positions as text, with their digest, for sending to peers. `None` until there is a
    /// position.
    shared: Mutex<Option<RefusedPositions>>,
    save: OnceLock<Save>,
    /// Held while a change is published, so that an older list never replaces a newer one.
    publishing: Mutex<()>,
}

impl ServicesAhead {
    /// Loads the positions in `saved`, which an earlier process has stored. From then on, calls
    /// `save` with the full text after each change.
    pub fn persist(&self, saved: &str, cluster_id: ClusterId, save: Save) {
        self.merge(saved, cluster_id);
        let _ = self.save.set(save);
    }

    /// Adds the positions in `lines`. Lines of another cluster ID, and damaged lines, are ignored.
    pub(super) fn merge(&self, lines: &str, cluster_id: ClusterId) {
        let mut has_changed = false;
        for (service, position) in lines.lines().filter_map(|line| line.split_once(' ')) {
            if let (Ok(service), Ok(position)) =
                (service.parse(), position.parse::<ConsistencyToken>())
                && position.lineage == cluster_id
            {
                has_changed |= self.insert(&service, position.revision);
            }
        }
        if has_changed {
            self.publish(cluster_id);
        }
    }

    /// Returns the refused positions to send to a peer, or `None` if there are none. If the peer's
    /// digest `known` matches this node's, `lines` is left empty.
    pub(super) fn for_peer(&self, known: u64) -> Option<RefusedPositions> {
        let shared = self.shared.lock();
        let RefusedPositions { digest, lines } = shared.as_ref()?;
        let lines = (*digest != known).then(|| lines.clone());
        Some(RefusedPositions {
            digest: *digest,
            lines: lines.unwrap_or_default(),
        })
    }

    /// The services that resumed from a revision that the cluster had not committed.
    pub fn services(&self) -> Vec<PrincipalName> {
        self.positions.lock().keys().cloned().collect()
    }

    fn is_refused(&self, service: &PrincipalName, revision: Revision) -> bool {
        let positions = self.positions.lock();
        (positions.get(service))
            .is_some_and(|it| it.len() >= MAX_POSITIONS || it.contains(&revision))
    }

    /// Adds a refused position. Returns false if it was already stored, or if a size limit was
    /// reached.
    fn insert(&self, service: &PrincipalName, revision: Revision) -> bool {
        let mut positions = self.positions.lock();
        if positions.len() >= MAX_SERVICES && !positions.contains_key(service) {
            return false;
        }
        let own = positions.entry(service.clone()).or_default();
        own.len() < MAX_POSITIONS && own.insert(revision)
    }

    fn remember(&self, service: &PrincipalName, position: ConsistencyToken) {
        if !self.insert(service, position.revision) {
            return;
        }
        tracing::error!(
            %service, revision = %position.revision,
            "a service has seen a revision that this cluster has not committed: if the node was \
             reverted to a snapshot, stop it and run `chancery recover`"
        );
        self.publish(position.lineage);
    }

    /// Updates the list of refused positions that peers fetch, and saves it.
    fn publish(&self, cluster_id: ClusterId) {
        let _publishing = self.publishing.lock();
        let (mut lines, mut digest) = (String::new(), DefaultHasher::new());
        for (service, revisions) in &*self.positions.lock() {
            // If a service has reached `MAX_POSITIONS`, hash only its name. It is then refused at
            // every revision, so two nodes must get the same digest even if they stored different
            // revisions for it.
            let listed = (revisions.len() < MAX_POSITIONS).then_some(revisions);
            (service, listed).hash(&mut digest);
            for &revision in revisions {
                let position = ConsistencyToken {
                    lineage: cluster_id,
                    revision,
                };
                let _ = writeln!(lines, "{service} {position}");
            }
        }
        *self.shared.lock() = Some(RefusedPositions {
            digest: digest.finish(),
            lines: lines.clone(),
        });
        if let Some(save) = self.save.get() {
            save(&lines);
        }
    }
}

impl RevocationFeed {
    /// Waits until this node has applied the revision `since`, and checks that the caller may
    /// resume the feed from there. `since` must have the current cluster ID.
    pub(super) async fn check_resumption(
        &self,
        caller: &Identity,
        since: ConsistencyToken,
    ) -> Result<(), Status> {
        let reached = self.replica.wait_for_revision("since", since.revision);
        let reached = reached.await;
        let Identity::Service { name } = caller else {
            return reached;
        };
        let ahead = &self.subscriptions.ahead;
        match reached {
            // `FailedPrecondition` means that the revision was never committed, so refuse it from
            // now on. A node that merely lags cannot return this error, because it first needs a
            // read lease obtained after the call arrived. It catches up or returns `STALE`.
            Err(status) if status.code() == Code::FailedPrecondition => ahead.remember(name, since),
            Ok(()) if ahead.is_refused(name, since.revision) => {}
            other => return other,
        }
        Err(refuse(
            Code::FailedPrecondition,
            ReasonCode::REVISION_UNKNOWN,
            "`since` names a revision that this cluster had not committed when this service first \
             sent it, so the cluster may have been reverted to an earlier state",
            "ask an operator to run `chancery doctor`; a running verifier follows the cluster again \
             after `chancery recover`",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const CLUSTER_ID: ClusterId = ClusterId {
        generation: 1,
        random: 7,
    };

    fn at(revision: u64) -> ConsistencyToken {
        ConsistencyToken {
            lineage: CLUSTER_ID,
            revision: Revision(revision),
        }
    }

    fn name(number: usize) -> PrincipalName {
        format!("service-{number}").parse().unwrap()
    }

    /// Returns a `ServicesAhead` that has loaded `text`, and a list that collects each text that it
    /// saves.
    fn loaded(text: &str, cluster_id: ClusterId) -> (ServicesAhead, Arc<Mutex<Vec<String>>>) {
        let (ahead, saved) = (ServicesAhead::default(), Arc::<Mutex<Vec<_>>>::default());
        let texts = saved.clone();
        let save = move |text: &str| texts.lock().push(text.to_owned());
        ahead.persist(text, cluster_id, Box::new(save));
        (ahead, saved)
    }

    #[test]
    fn a_refused_revision_affects_only_its_service_and_lasts_until_the_cluster_id_changes() {
        let (ahead, saved) = loaded("", CLUSTER_ID);
        ahead.remember(&name(1), at(90));
        ahead.remember(&name(1), at(90));
        assert_eq!(saved.lock().len(), 1, "a retry writes nothing");
        let text = format!("damaged\nservice-3 line\n{}", saved.lock()[0]);
        for ahead in [ahead, loaded(&text, CLUSTER_ID).0] {
            assert_eq!(ahead.services(), [name(1)]);
            assert!(ahead.is_refused(&name(1), Revision(90)));
            assert!(!ahead.is_refused(&name(1), Revision(91)));
            assert!(!ahead.is_refused(&name(2), Revision(90)));
        }
        let recovered = ClusterId {
            generation: 2,
            ..CLUSTER_ID
        };
        assert_eq!(loaded(&text, recovered).0.services(), []);
    }

    #[test]
    fn refused_revisions_are_not_sent_to_a_peer_that_already_refuses_the_same_ones() {
        let [one, other] = [(), ()].map(|()| ServicesAhead::default());
        assert_eq!(one.for_peer(0), None);
        one.remember(&name(0), at(90));
        (100..200).for_each(|revision| one.remember(&name(1), at(revision)));
        (200..300).for_each(|revision| other.remember(&name(1), at(revision)));
        other.merge(&one.for_peer(0).unwrap().lines, CLUSTER_ID);
        assert!(other.is_refused(&name(0), Revision(90)));
        let known = other.for_peer(0).unwrap().digest;
        assert_eq!(one.for_peer(known).unwrap().lines, "");
    }

    #[test]
    fn a_flood_of_made_up_revisions_uses_bounded_memory_and_evicts_no_stored_revision() {
        let (ahead, saved) = loaded("", CLUSTER_ID);
        ahead.remember(&name(0), at(90));
        (100..1_000).for_each(|revision| ahead.remember(&name(1), at(revision)));
        assert_eq!(saved.lock().len(), 1 + MAX_POSITIONS);
        assert!(ahead.is_refused(&name(1), Revision(999)));
        (2..2 * MAX_SERVICES).for_each(|it| _ = ahead.insert(&name(it), Revision(90)));
        assert_eq!(ahead.services().len(), MAX_SERVICES);
        assert!(ahead.is_refused(&name(0), Revision(90)));
        assert!(!ahead.is_refused(&name(0), Revision(999)));
    }
}
