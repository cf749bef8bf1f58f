//! The invariants of the state, as the comments on the records state them. Every test checks them
//! after every command; a node checks them after it has loaded its tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use chancery_credential::{GrantSetName, KeyThumbprint, NodeNumber, Revision, SigningKeyNumber};

use crate::bounds::{
    MAX_DESCRIPTION_BYTES, MAX_GRANTS, MAX_NODE_SIGNING_KEYS, MAX_NODES, MAX_OPERATORS,
    MAX_REQUESTS, MAX_SHARED_KEY_REVOKED_TOKENS,
};
use crate::cluster::MetaRecord;
use crate::node::NodeRecord;
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::State;
use crate::state::digest::RowSetHash;
use crate::state::key_holders::Holder;
use crate::state::lists::is_ordered;
use crate::state::row::{Row, Table};

/// An invariant that does not hold. No log leads to such a state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node's state is corrupt: {0}; remove this node from the cluster, and join it again so \
     that it copies the state from its peers"
)]
pub struct Broken(String);

pub(crate) fn ensure(condition: bool, what: impl Display) -> Result<(), Broken> {
    if condition {
        Ok(())
    } else {
        Err(Broken(what.to_string()))
    }
}

impl State {
    /// Checks every invariant. Walks the whole state, the hashes of all its rows
    /// included.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn validate(&self) -> Result<(), Broken> {
        for agent in self.tables.agents.values() {
            self.validate_holder(&agent.keys, &Holder::Agent(agent.id.clone()))?;
        }
        self.validate_rows()?;
        self.validate_ends()?;
        self.validate_sets_in_use()?;
        self.validate_sums()
    }

    /// Checks the invariants of the rows. Assumes that the indexes and hashes were just built from
    /// them, and so are correct.
    pub(crate) fn validate_rows(&self) -> Result<(), Broken> {
        let tables = &self.tables;
        let (Some(meta), Some(settings)) = (tables.meta, &tables.settings) else {
            let only_clock = tables.rows().all(|row| matches!(row, Row::Clock(_)));
            return ensure(
                only_clock,
                "the state holds data although the cluster was never created",
            );
        };
        self.validate_clock(&meta)?;
        ensure(
            settings.check().is_ok(),
            "the stored settings violate a constraint",
        )?;
        ensure(
            self.past(settings.previous.since),
            "the previous cluster settings have a revision that has not been applied yet",
        )?;
        for agent in tables.agents.values() {
            agent.validate(self)?;
        }
        for instance in tables.instances.values() {
            instance.validate(self)?;
        }
        for enrolment in tables.enrolments.values() {
            enrolment.validate(self)?;
        }
        for audience in tables.audiences.values() {
            audience.validate(self)?;
        }
        for identity_provider in
            (tables.identity_providers.values()).chain(tables.previous_identity_providers.values())
        {
            identity_provider.validate(self)?;
        }
        for token in tables.provider_tokens.values() {
            token.validate(self)?;
        }
        for ca in tables.issuing_cas.values() {
            ca.validate(self)?;
        }
        for key in tables.public_keys.values() {
            key.validate()?;
        }
        for domain in tables.trust_domains.values() {
            domain.validate(self)?;
        }
        for finding in tables.findings.values() {
            finding.validate(self)?;
        }
        for pending in tables.pending.values() {
            pending.validate(self)?;
        }
        for connection in tables.connections.values() {
            connection.validate(self)?;
        }
        for budget in tables.budgets.values() {
            budget.validate(self)?;
        }
        for list in tables.prices.values() {
            list.validate(self)?;
        }
        for pool in self.pools() {
            ensure(
                pool.check().is_ok(),
                format_args!("the stored record of pool {} is invalid", pool.name),
            )?;
        }
        self.validate_links()?;
        self.validate_principals()?;
        self.validate_keys()?;
        for node in tables.nodes.values() {
            self.validate_node(node, &meta)?;
        }
        self.validate_names_of_nodes()?;
        for signing_key in tables.signing_keys.values() {
            self.validate_issuer(signing_key, &meta)?;
        }
        self.validate_issuer_keys()?;
        self.validate_revocations(&meta)?;
        ensure(
            tables.requests.len() <= MAX_REQUESTS,
            "the state tracks more request ids than the limit allows",
        )
    }

    /// Whether a revision is one that was applied.
    fn past(&self, revision: Revision) -> bool {
        revision <= self.revision()
    }

    fn validate_clock(&self, meta: &MetaRecord) -> Result<(), Broken> {
        ensure(
            self.has_wall_clock() == self.tables.version.is_some(),
            "the state must have a cluster wall clock exactly when it has a cluster version",
        )?;
        ensure(
            meta.gc_horizon <= meta.view_revision,
            "the garbage-collection horizon is later than the revision that new tokens are minted \
             with",
        )?;
        ensure(
            self.past(meta.view_revision),
            "the revocation state has a revision that has not been applied yet",
        )?;
        let Some(epoch) = self.epoch() else {
            return ensure(false, "the state has no current signing key epoch");
        };
        ensure(epoch.number.0 > 0, "epoch numbers must start at 1")?;
        ensure(
            self.past(epoch.opened_at),
            "the current epoch began at a revision that has not been applied yet",
        )?;
        ensure(
            epoch.opened_at_ms <= self.log_time_ms(),
            "the current epoch began later than the time in the Raft log",
        )
    }

    fn validate_principals(&self) -> Result<(), Broken> {
        let tables = &self.tables;
        for owner in tables.owners.values() {
            let sound =
                owner.description.len() <= MAX_DESCRIPTION_BYTES && self.past(owner.added_at);
            ensure(
                sound,
                format!("the stored record of owner {} is invalid", owner.name),
            )?;
        }
        for set in tables.grant_sets.values() {
            let sound = set.grants.len() <= MAX_GRANTS && self.past(set.changed_at);
            ensure(
                sound,
                format!("the stored record of grant set {} is invalid", set.name),
            )?;
        }
        for service in tables.services.values() {
            ensure(
                service.is_sound(self.revision()),
                format!("the stored record of service {} is invalid", service.name),
            )?;
        }
        for operator in tables.operators.values() {
            ensure(
                operator.is_sound(self.revision()),
                format!("the stored record of operator {} is invalid", operator.name),
            )?;
        }
        ensure(
            tables.operators.len() <= MAX_OPERATORS,
            "the state has more operators than the limit allows",
        )?;
        let persistent = self
            .operators()
            .any(|operator| operator.is_permanent_admin());
        ensure(persistent, "the state has no admin without an expiry date")
    }

    /// Checks the index of the agents under each grant set.
    fn validate_sets_in_use(&self) -> Result<(), Broken> {
        let mut counted: BTreeMap<&GrantSetName, u64> = BTreeMap::new();
        for set in self
            .tables
            .agents
            .values()
            .flat_map(|agent| &agent.terms.grant_sets)
        {
            *counted.entry(set).or_default() += 1;
        }
        let indexed = self.tables.agents_under.iter();
        let same = indexed.eq(counted.iter().map(|(set, agents)| (*set, agents)));
        ensure(
            same,
            "the index of agents by grant set does not match the agents",
        )
    }

    fn validate_holder(&self, keys: &[KeyThumbprint], holder: &Holder) -> Result<(), Broken> {
        ensure(
            keys.iter()
                .all(|key| self.holder(key).as_ref() == Some(holder)),
            format_args!("the key index lists a key of {holder:?} under a different holder"),
        )
    }

    /// Checks that no key is in two records. The index has one entry for a key of two agents, and
    /// names the agent for a key that an agent shares with another principal.
    fn validate_keys(&self) -> Result<(), Broken> {
        let mut count: usize = self
            .tables
            .agents
            .values()
            .map(|agent| agent.keys.len())
            .sum();
        let mut check = |keys: &[KeyThumbprint], holder: &Holder| {
            count += keys.len();
            self.validate_holder(keys, holder)
        };
        for operator in self.tables.operators.values() {
            check(&operator.keys, &Holder::Operator(operator.name.clone()))?;
        }
        for service in self.tables.services.values() {
            check(&service.keys, &Holder::Service(service.name.clone()))?;
        }
        for node in self.tables.nodes.values() {
            check(&[node.peer_key.thumbprint()], &Holder::Node(node.number))?;
        }
        for key in self.tables.logins.keys() {
            check(&[*key], &Holder::Login(*key))?;
        }
        for instance in self.tables.instances.values() {
            check(&[instance.key], &Holder::Instance(instance.number))?;
        }
        ensure(
            count == self.tables.keys.len(),
            "a key belongs to two registrations, or to none",
        )
    }

    /// Checks the index of registrations by expiry.
    fn validate_ends(&self) -> Result<(), Broken> {
        let agents = (self.tables.agents.values())
            .map(|agent| (agent.expires_at, Holder::Agent(agent.id.clone())));
        let operators = (self.tables.operators.values())
            .map(|operator| (operator.expires_at, Holder::Operator(operator.name.clone())));
        let logins =
            (self.tables.logins.values()).map(|login| (login.expires_at, Holder::Login(login.key)));
        let expected: BTreeSet<_> = agents
            .chain(operators)
            .chain(logins)
            .filter(|(at, _)| *at != 0)
            .collect();
        ensure(
            expected == self.tables.ends,
            "the index of expiry times does not match the registrations",
        )?;
        let tables = &self.tables;
        let links = tables.links.values().filter(|ends| **ends != 0).count();
        let indexed = tables.log_time_ends.len()
            == tables.instances.len()
                + tables.enrolments.len()
                + tables.provider_tokens.len()
                + tables.held_calls.len()
                + links
            && tables.agent_instances.len() == tables.instances.len()
            && tables.agent_enrolments.len() == tables.enrolments.len();
        ensure(
            indexed,
            "the index of instances does not match the instances",
        )
    }

    fn validate_node(&self, node: &NodeRecord, meta: &MetaRecord) -> Result<(), Broken> {
        let number = node.number;
        let handed_out = NodeNumber(0) < number && number.0 < meta.next_node;
        ensure(
            handed_out,
            format!("node {number} has a number that was never assigned"),
        )?;
        ensure(
            self.past(node.admitted_at),
            format!("node {number} was added at a revision that has not been applied yet"),
        )?;
        let removal = node.removed_at.is_none_or(|at| {
            (node.retiring || node.quarantined) && node.admitted_at <= at && self.past(at)
        });
        ensure(
            removal,
            format!(
                "the removal status of node {number} is inconsistent with the rest of the node's \
                 record"
            ),
        )?;
        let seated = node.lead_asked_at.is_none_or(|at| self.past(at))
            && !(node.check_only && node.votes && number != NodeNumber(1))
            && !(node.is_pooled() && node.votes);
        ensure(
            seated,
            format!("node {number} has an invalid membership role"),
        )?;
        let newest = node.newest_signing_key.unwrap_or(SigningKeyNumber(0));
        ensure(
            newest.0 < meta.next_signing_key,
            format!("the newest signing key of node {number} was never registered"),
        )?;
        let signing_keys: Vec<_> = self.signing_keys_of(number).collect();
        ensure(
            signing_keys.len() <= MAX_NODE_SIGNING_KEYS,
            format!("node {number} has too many signing keys"),
        )?;
        ensure(
            signing_keys
                .iter()
                .all(|signing_key| signing_key.number <= newest),
            format!(
                "node {number} has a signing key that is newer than the key recorded as its \
                 newest"
            ),
        )?;
        ensure(
            !node.check_only || signing_keys.is_empty(),
            format!("node {number} is check-only, but has a signing key"),
        )?;
        let revoked = |signing_key: &SigningKeyRecord| {
            matches!(signing_key.status, SigningKeyStatus::Revoked(_))
        };
        ensure(
            !node.quarantined || signing_keys.iter().all(|signing_key| revoked(signing_key)),
            format!("node {number} is quarantined, but has a signing key that is not revoked"),
        )?;
        let open: Vec<_> = (signing_keys.iter())
            .filter(|signing_key| signing_key.status == SigningKeyStatus::Open)
            .collect();
        ensure(
            !node.retiring || open.is_empty(),
            format!("node {number} is being removed, but has an active signing key"),
        )?;
        let (persistent, open): (Vec<&&Arc<SigningKeyRecord>>, Vec<_>) =
            (open.into_iter()).partition(|signing_key| signing_key.is_persistent());
        ensure(
            persistent.len() <= 2,
            format!("node {number} has too many persistent signing keys"),
        )?;
        let one_process = open.windows(2).all(|pair| match pair {
            [older, newer] => older.process == newer.process && older.epoch < newer.epoch,
            _ => true,
        });
        ensure(
            one_process,
            format!("node {number} still has active signing keys from before it restarted"),
        )
    }

    fn validate_names_of_nodes(&self) -> Result<(), Broken> {
        let mut names = BTreeMap::new();
        for node in self
            .permanent_nodes()
            .filter(|node| node.removed_at.is_none())
        {
            let other = names.insert(&node.name, node.number);
            ensure(
                other.is_none(),
                format!("two nodes are named {}", node.name),
            )?;
        }
        ensure(
            self.permanent_nodes().count() <= MAX_NODES
                && self.nodes().count() <= MAX_NODES + crate::MAX_REPLICA_RECORDS,
            "the state has more nodes than the limit allows",
        )
    }

    fn validate_issuer(
        &self,
        signing_key: &SigningKeyRecord,
        meta: &MetaRecord,
    ) -> Result<(), Broken> {
        let number = signing_key.number;
        let handed_out = SigningKeyNumber(0) < number && number.0 < meta.next_signing_key;
        ensure(
            handed_out,
            format!("signing key {number} has a number that was never assigned"),
        )?;
        let has_owner = match signing_key.shared {
            Some(_) => signing_key.node == crate::NO_NODE,
            None => self.node(signing_key.node).is_some(),
        };
        ensure(
            has_owner,
            format!("signing key {number} belongs to an unknown node"),
        )?;
        let newest = self.epoch().map(|epoch| epoch.number);
        ensure(
            Some(signing_key.epoch) <= newest,
            format!("signing key {number} belongs to an epoch that does not exist"),
        )?;
        let since = match signing_key.status {
            SigningKeyStatus::Open => signing_key.opened_at,
            SigningKeyStatus::Retired(at) | SigningKeyStatus::Revoked(at) => at,
        };
        let dated = signing_key.opened_at <= since && since <= meta.view_revision;
        ensure(
            dated,
            format!("the revisions recorded for signing key {number} are out of order"),
        )?;
        ensure(
            !signing_key.is_persistent() || signing_key.keys.p256.is_some(),
            format!("signing key {number} is persistent, but has no ES256 key"),
        )?;
        let present = (self.settings()).map_or(0, |settings| settings.signing_key_expiry_ms());
        let outlives =
            signing_key.expiry_ms >= present || signing_key.status != SigningKeyStatus::Open;
        ensure(
            outlives,
            format!("signing key {number} expires before its tokens"),
        )
    }

    fn validate_issuer_keys(&self) -> Result<(), Broken> {
        let keys = || {
            self.signing_keys()
                .flat_map(|signing_key| signing_key.keys.iter())
        };
        let ids: BTreeSet<_> = keys().map(|key| key.key_id()).collect();
        ensure(
            ids.len() == keys().count(),
            "the same key is registered as two signing keys",
        )
    }

    fn validate_revocations(&self, meta: &MetaRecord) -> Result<(), Broken> {
        let tables = &self.tables;
        for (subject, revision) in &tables.watermarks {
            let sound = *revision <= meta.view_revision
                && (tables.watermark_at.get(revision))
                    .is_some_and(|subjects| subjects.contains(subject));
            ensure(
                sound,
                format!("the stored revocation of all tokens of {subject} is invalid"),
            )?;
        }
        let indexed: usize = tables.watermark_at.values().map(BTreeSet::len).sum();
        let counts = indexed == tables.watermarks.len();
        ensure(
            counts,
            "the index of revocation watermarks does not match the stored watermarks",
        )?;
        for (signing_key, tokens) in &tables.revoked {
            let sound = signing_key.0 < meta.next_signing_key
                && !tokens.is_empty()
                && tokens.len() <= MAX_SHARED_KEY_REVOKED_TOKENS
                && tokens.iter().all(|(token, at)| {
                    token.issuer() == *signing_key && at.is_none_or(|at| at <= meta.view_revision)
                });
            ensure(
                sound,
                format!("the list of revoked tokens of signing key {signing_key} is invalid"),
            )?;
        }
        for (subject, record) in &tables.suspensions {
            ensure(
                self.past(record.since),
                format!("the stored suspension of {subject} is invalid"),
            )?;
            let revoked = tables
                .watermarks
                .get(subject)
                .is_some_and(|at| *at >= record.since);
            ensure(
                revoked || record.since <= meta.gc_horizon,
                format!("{subject} is suspended, but its tokens are not revoked"),
            )?;
        }
        Ok(())
    }

    /// Checks that the incrementally updated table hashes match the rows.
    fn validate_sums(&self) -> Result<(), Broken> {
        let mut fresh = [RowSetHash::default(); Table::ALL.len()];
        for row in self.tables.rows() {
            let place = (row.key().table() as usize).checked_sub(1);
            if let Some(sum) = place.and_then(|place| fresh.get_mut(place)) {
                sum.add(&row);
            }
        }
        ensure(
            fresh == self.tables.hashes(),
            "the state's checksum does not match its contents",
        )
    }
}

/// Whether a list is sorted, without duplicates, and has `least` to `most` items.
pub(crate) fn within<T: Ord>(list: &[T], least: usize, most: usize) -> bool {
    is_ordered(list) && least <= list.len() && list.len() <= most
}
