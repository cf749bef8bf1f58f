//! Restore: a cluster with a new cluster ID takes over the registry of a cluster whose nodes are
//! gone. The registry comes from a backup, or from the disk of the last surviving node.
//!
//! No credential of the previous cluster is valid in the new one, because its signing keys are
//! gone. The backup or disk may lack changes that were acknowledged, including suspensions.
//! Everything is therefore suspended until an operator has reviewed the state.

use std::sync::Arc;

use chancery_credential::{
    ClusterId, EpochNumber, KeyThumbprint, NodeNumber, PrincipalName, Revision, Subject,
};

use crate::access::role::Role;
use crate::bounds::MAX_NODES;

use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::instance::InstanceRecord;
use crate::node::transitions::check_permanent;
use crate::node::{NodeRecord, NodeSpec};
use crate::principal::keys::KeyChange;
use crate::principal::operator::{OperatorChange, OperatorRecord};
use crate::signing_key::EpochRecord;
use crate::state::State;
use crate::state::key_holders::Holder;
use crate::state::row::{Row, RowKey, Table};
use crate::suspension::SuspensionRecord;
use crate::suspension::link::{Link, Linked};
use crate::workload_ca::IssuingCaRecord;

/// How far a restore advances each counter, because the previous cluster may have assigned more
/// numbers after the backup.
const REVISIONS: u64 = 1 << 32;
const ISSUERS: u32 = 1 << 20;
const EPOCHS: u64 = 1 << 20;
const NODES: u64 = 100_000;
/// Maximum number of the previous cluster's nodes, newest first, that stay on record so that their
/// issuing CAs are revoked. The rest of the table is left for new nodes.
const MAX_PREVIOUS_NODES: usize = MAX_NODES / 2;

impl Table {
    /// Whether a restore keeps this table's rows. The other tables describe credentials, secrets
    /// and requests that are valid only in the previous cluster.
    #[must_use]
    pub const fn is_inherited(self) -> bool {
        !matches!(
            self,
            Self::SigningKey
                | Self::Watermark
                | Self::RevokedToken
                | Self::Request
                | Self::Enrolment
                | Self::Login
                | Self::HeldCall
        )
    }
}

/// The number of a restored cluster's first node, given the previous cluster's `next_node`.
#[must_use]
pub const fn first_node_after(next_node: u64) -> NodeNumber {
    NodeNumber(next_node.saturating_add(NODES))
}

/// The number of log entries after revision `from`, up to and including `to`. A restore makes the
/// revision jump ahead without writing entries, so those jumps are not counted.
#[must_use]
pub const fn entries_between(from: u64, to: u64) -> u64 {
    to.saturating_sub(from) % REVISIONS
}

impl State {
    /// The number that the next node will get.
    #[must_use]
    pub fn next_node(&self) -> u64 {
        self.tables.meta.map_or(1, |meta| meta.next_node)
    }

    /// Whether the node had already been removed before the latest restore, rather than by that
    /// restore. A restore makes the revision jump ahead by at least `REVISIONS`, and nothing else
    /// does. So a removal that is at least `REVISIONS` old happened before the restore.
    #[must_use]
    pub fn was_removed_before_restore(&self, node: &NodeRecord) -> bool {
        node.removed_at.is_some_and(|at| self.is_before_restore(at))
    }

    /// Whether a revision is from before a restore or a recovery.
    #[must_use]
    pub fn is_before_restore(&self, revision: Revision) -> bool {
        self.revision().0.saturating_sub(revision.0) >= REVISIONS
    }

    /// Turns the inherited rows into a restored cluster with a new cluster ID. Only the `survivor`
    /// node remains a member, as a voter.
    ///
    /// # Errors
    /// The state was never bootstrapped, or the survivor was removed or quarantined.
    pub fn succeed(
        &mut self,
        cluster_id: ClusterId,
        survivor: Option<NodeNumber>,
    ) -> Result<(), Rejection> {
        let Some(mut meta) = self.tables.meta else {
            return Err(Rejection::new(Reason::NotBootstrapped, ""));
        };
        if let Some(number) = survivor {
            let node = self.node(number);
            let node = node.ok_or_else(|| Rejection::new(Reason::NodeUnknown, number))?;
            check_permanent(node)?;
            if !node.stands() {
                return Err(Rejection::new(Reason::NodeLeaving, number));
            }
        }
        let is_foreign = |row: &Row| match row {
            Row::Node(node) => node.is_pooled(),
            // Erase the pending changes that came through a pool replica that has left (`via` is
            // `NO_NODE`), or they could still be approved after the restore. Other pending changes
            // need no erasing: approval fails if the node that received the change is removed, and
            // a restore removes every node except the survivor.
            Row::Pending(pending) => pending.meta.via == crate::NO_NODE,
            _ => !row.key().table().is_inherited(),
        };
        let foreign = Vec::from_iter(self.rows().filter(is_foreign).map(|row| row.key()));
        for key in foreign {
            self.erase(key);
        }

        let began = Revision(self.revision().0.saturating_add(REVISIONS));
        self.advance(began);
        meta.cluster_id = cluster_id;
        meta.next_signing_key = meta.next_signing_key.saturating_add(ISSUERS);
        meta.next_node = first_node_after(meta.next_node).0;
        (meta.gc_horizon, meta.view_revision) = (began, began);
        meta.gateway_removed_at = None;
        self.put(Row::Meta(meta));
        let epoch = self.epoch().map_or(0, |epoch| epoch.number.0);
        self.put(Row::Epoch(EpochRecord {
            number: EpochNumber(epoch.saturating_add(EPOCHS)),
            opened_at: began,
            opened_at_ms: self.log_time_ms(),
            emergency: false,
        }));
        self.remove_other_nodes(survivor, began);
        self.forget_runs();
        self.settle_budgets();
        self.sign_out_accounts(began);
        // Log time does not advance until a node runs again. Every request to the previous cluster
        // is therefore older than this, and cannot lift the suspension.
        let asked_ms = self.log_time_ms();
        let previous = self.suspension(&Subject::Everything);
        let record = SuspensionRecord {
            since: previous.map_or(began, |previous| previous.since),
            asked_ms: previous.map_or(asked_ms, |previous| previous.asked_ms.max(asked_ms)),
            by: previous.map_or_else(Vec::new, |previous| previous.by.clone()),
        };
        self.put(Row::Suspension(Subject::Everything, record));
        for to in self
            .links_from(&Subject::Everything)
            .cloned()
            .collect::<Vec<_>>()
        {
            let subject = Subject::Everything;
            self.erase(RowKey::Link(Box::new(Link { subject, to })));
        }
        Ok(())
    }

    /// The admins whose keys a restore can replace: those with no expiry date. There is always one.
    #[must_use]
    pub fn replaceable_admins(&self) -> Vec<PrincipalName> {
        self.permanent_admins().map(|it| it.name.clone()).collect()
    }

    /// Makes `key` the admin's only key, and gives the admin the responder role. Call this after
    /// [`succeed`](Self::succeed). Returns the change for the audit log.
    ///
    /// The change takes a revision of its own. It needs no approval.
    ///
    /// # Errors
    /// The name is not one of [`replaceable_admins`](Self::replaceable_admins), or another principal
    /// or a node has the key.
    pub fn replace_admin_key(
        &mut self,
        name: &PrincipalName,
        key: KeyThumbprint,
    ) -> Result<OperatorChange, Rejection> {
        let admin = self.permanent_admins().find(|it| it.name == *name).cloned();
        let admin = admin.ok_or_else(|| Rejection::new(Reason::OperatorUnknown, name))?;
        if (self.holder(&key)).is_some_and(|holder| holder != Holder::Operator(name.clone())) {
            return Err(Rejection::new(Reason::KeyInUse, key));
        }
        let change = OperatorChange {
            name: name.clone(),
            roles: Some(admin.roles.iter().chain([Role::Responder]).collect()),
            keys: KeyChange {
                added: vec![key],
                removed: admin.keys.iter().copied().filter(|it| *it != key).collect(),
            },
            expires_at: None,
            owners: None,
        };
        let spec = change.applied_to(&admin)?;
        self.advance(Revision(self.revision().0.saturating_add(1)));
        self.put(Row::Operator(Arc::new(OperatorRecord {
            spec,
            ..OperatorRecord::clone(&admin)
        })));
        Ok(change)
    }

    /// After [`succeed`](Self::succeed), lets only the operator with this key resume the cluster:
    /// any other may have been removed since the backup. Returns that operator. Has no effect
    /// unless the operator may resume everything and has no expiry date.
    pub fn reserve_resumption(&mut self, key: &KeyThumbprint) -> Option<PrincipalName> {
        let Some(Holder::Operator(name)) = self.holder(key) else {
            return None;
        };
        if !self.can_resume_cluster(&name) {
            return None;
        }
        let (subject, to) = (Subject::Everything, Linked::Restorer(name.clone()));
        self.put(Row::Link(Box::new(Link { subject, to }), 0));
        Some(name)
    }

    fn can_resume_cluster(&self, name: &PrincipalName) -> bool {
        self.operator(name).is_some_and(|operator| {
            operator.expires_at == 0
                && operator.roles.contains(Role::Responder)
                && operator.owners.is_empty()
        })
    }

    /// While a restored cluster awaits resumption, rejects other operators' commands that resume
    /// anything, grant access, or remove or restrict the operator who restored it.
    pub(crate) fn check_restorer(&self, actor: &Actor, command: &Command) -> Result<(), Rejection> {
        if self.tables.links.is_empty() || !matches!(actor, Actor::Operator(_)) {
            return Ok(());
        }
        let restorer = self
            .links_from(&Subject::Everything)
            .find_map(|to| match to {
                Linked::Restorer(name) if self.can_resume_cluster(name) => Some(name),
                _ => None,
            });
        let Some(restorer) = restorer.filter(|name| !actor.is_operator(name)) else {
            return Ok(());
        };
        let is_reserved = matches!(command, Command::Resume(_))
            || (self.gains(actor, command).iter()).any(|effect| !effect.gains.is_empty())
            || (self.targets(actor, command).iter()).any(|target| target.name == *restorer);
        match is_reserved {
            true => Err(Rejection::new(Reason::RestoreNotResumed, restorer)),
            false => Ok(()),
        }
    }

    /// Removes all nodes but the survivor. Those with an issuing CA stay on record, so that the root
    /// revokes its certificates.
    fn remove_other_nodes(&mut self, survivor: Option<NodeNumber>, began: Revision) {
        let previous: Vec<Arc<NodeRecord>> = self.nodes().rev().cloned().collect();
        for (count, node) in previous.into_iter().enumerate() {
            let number = node.number;
            if Some(number) == survivor {
                self.put(Row::Node(Arc::new(NodeRecord {
                    votes: true,
                    lead_asked_at: None,
                    ..NodeRecord::clone(&node)
                })));
                continue;
            }
            match self.issuing_ca(number).cloned() {
                Some(ca) if count < MAX_PREVIOUS_NODES => {
                    self.put(Row::IssuingCa(Arc::new(IssuingCaRecord {
                        certificate: Box::default(),
                        is_void: true,
                        ..IssuingCaRecord::clone(&ca)
                    })));
                    self.put(Row::Node(Arc::new(NodeRecord {
                        retiring: true,
                        votes: false,
                        lead_asked_at: None,
                        removed_at: node.removed_at.or(Some(began)),
                        ..NodeRecord::clone(&node)
                    })));
                }
                _ => {
                    self.erase(RowKey::IssuingCa(number));
                    self.erase(RowKey::Node(number));
                }
            }
        }
    }

    /// Clears each instance's last run. Runs that started after the backup would otherwise look
    /// like copied keys.
    fn forget_runs(&mut self) {
        let instances = self.tables.instances.values();
        let running = instances.filter(|instance| instance.run.is_some());
        let running: Vec<Arc<InstanceRecord>> = running.cloned().collect();
        for instance in running {
            self.put(Row::Instance(Arc::new(InstanceRecord {
                run: None,
                ..InstanceRecord::clone(&instance)
            })));
        }
    }

    /// Counts all leased budget slices as spent, because gateways may have spent them after the
    /// backup.
    fn settle_budgets(&mut self) {
        let budgets = self.tables.budgets.values().cloned().map(Row::Budget);
        let of_people = self
            .tables
            .person_budgets
            .values()
            .cloned()
            .map(Row::PersonBudget);
        for mut row in budgets.chain(of_people).collect::<Vec<_>>() {
            if let Row::Budget(budget) | Row::PersonBudget(budget) = &mut row
                && !budget.ledger.slices.is_empty()
            {
                Arc::make_mut(budget).ledger.settle_all();
                self.put(row);
            }
        }
    }

    /// Adds the first node of a restored cluster that has no surviving node.
    ///
    /// # Errors
    /// The state was never bootstrapped, or the node's key is already registered.
    pub fn admit_first(&mut self, spec: &NodeSpec) -> Result<NodeNumber, Rejection> {
        let key = spec.peer_key.thumbprint();
        if self.holder(&key).is_some() {
            return Err(Rejection::new(Reason::KeyInUse, key));
        }
        let Some(mut meta) = self.tables.meta else {
            return Err(Rejection::new(Reason::NotBootstrapped, ""));
        };
        let number = NodeNumber(meta.next_node);
        meta.next_node = meta.next_node.saturating_add(1);
        self.put(Row::Meta(meta));
        self.put(Row::Node(Arc::new(NodeRecord {
            votes: true,
            ..NodeRecord::new(number, spec.clone(), self.revision())
        })));
        Ok(number)
    }
}
