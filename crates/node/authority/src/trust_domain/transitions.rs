//! Federated trust domains, and their bundles.

use std::sync::Arc;

use chancery_credential::{NodeNumber, TrustDomain};

use crate::bounds::MAX_TRUST_DOMAINS;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;
use crate::trust_domain::{
    BundleRenewal, FetchedBundle, RefreshFailure, TrustDomainRecord, TrustDomainSpec,
};

impl Transition<'_> {
    /// Adds a trust domain or replaces its configuration. The last fetched bundle is kept, unless
    /// the admin supplies one.
    pub(crate) fn put_trust_domain(&mut self, spec: &TrustDomainSpec) -> Result<Answer, Rejection> {
        let name = &spec.name;
        let settings = self.state.settings();
        let own = settings.map(|settings| &settings.trust_domain);
        let own = own.ok_or_else(|| Rejection::new(Reason::TrustDomainUnknown, name))?;
        spec.check(own)?;
        let previous = self.state.trust_domain(name).cloned();
        let mut asked_ms = self.asked_ms_to_record();
        if let Some(previous) = &previous {
            self.check_not_outdated(previous.asked_ms, format_args!("trust domain {name}"))?;
            asked_ms = asked_ms.max(previous.asked_ms);
        } else if self.state.trust_domains().count() >= MAX_TRUST_DOMAINS {
            return Err(Rejection::new(Reason::TrustDomainsFull, MAX_TRUST_DOMAINS));
        }
        let (given, fetched) = match (&spec.bundle, previous) {
            (None, Some(previous)) => (previous.spec.bundle.clone(), previous.fetched.clone()),
            (given, _) => (given.clone(), None),
        };
        if spec.serves_itself() && given.is_none() && fetched.is_none() {
            let why = "its bundle endpoint is authenticated with its own bundle, so you must supply the \
                 initial bundle";
            return Err(Rejection::new(Reason::TrustDomainInvalid, why));
        }
        self.put(Row::TrustDomain(Arc::new(TrustDomainRecord {
            spec: TrustDomainSpec {
                bundle: given,
                ..spec.clone()
            },
            changed_at: self.revision,
            asked_ms,
            fetched,
            failure: None,
        })));
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_trust_domain(&mut self, name: &TrustDomain) -> Result<Answer, Rejection> {
        if self.state.trust_domain(name).is_none() {
            return Err(Rejection::new(Reason::TrustDomainUnknown, name));
        }
        self.erase(RowKey::TrustDomain(name.clone()));
        Ok(Answer::Nothing)
    }

    /// Records the bundle that the leader fetched, or why the fetch failed. After a failure the
    /// last bundle stays in use.
    pub(crate) fn renew_trust_bundle(
        &mut self,
        renewal: &BundleRenewal,
    ) -> Result<Answer, Rejection> {
        let name = &renewal.trust_domain;
        let Actor::Node(node) = *self.actor else {
            return Err(Rejection::new(Reason::RoleMissing, self.actor));
        };
        let unknown = || Rejection::new(Reason::TrustDomainUnknown, name);
        let previous = self.state.trust_domain(name).cloned().ok_or_else(unknown)?;
        if previous.changed_at != renewal.changed_at {
            return Err(Rejection::new(Reason::TrustDomainChanged, name));
        }
        renewal.check()?;
        let now_ms = self.now.wall_clock_ms();
        let mut record = TrustDomainRecord::clone(&previous);
        match &renewal.outcome {
            Ok(bundle) => {
                record.failure = None;
                // An unchanged bundle keeps its revision, so that consumers need not reload it.
                let is_same = (record.fetched.as_ref()).is_some_and(|it| it.bundle == *bundle);
                if !is_same {
                    record.fetched = Some(FetchedBundle {
                        bundle: bundle.clone(),
                        node,
                        since: self.revision,
                        since_ms: now_ms,
                    });
                }
            }
            Err(why) => {
                let before = record.failure.as_ref();
                record.failure = Some(RefreshFailure {
                    node,
                    since_ms: before.map_or(now_ms, |failure| failure.since_ms),
                    why: why.clone(),
                });
            }
        }
        self.put(Row::TrustDomain(Arc::new(record)));
        Ok(Answer::Nothing)
    }

    /// Drops the bundles that a revoked node fetched, because it may have forged them. The
    /// admin-supplied bundles apply until the leader fetches new ones.
    pub(crate) fn drop_bundles_of(&mut self, node: NodeNumber) {
        let by_node = |record: &&Arc<TrustDomainRecord>| {
            (record.fetched.as_ref()).is_some_and(|fetched| fetched.node == node)
        };
        let records: Vec<_> = (self.state.trust_domains().filter(by_node))
            .cloned()
            .collect();
        for record in records {
            self.put(Row::TrustDomain(Arc::new(TrustDomainRecord {
                fetched: None,
                ..TrustDomainRecord::clone(&record)
            })));
        }
    }
}
