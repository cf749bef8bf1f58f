//! Creating, changing and removing replica pools, and the joins and departures of their replicas.

use std::net::SocketAddr;
use std::sync::Arc;

use chancery_credential::{NodeNumber, PrincipalName};

use super::{
    DEFAULT_REMOVE_AFTER_S, MAX_POOLED_REPLICAS, MAX_POOLS, MAX_SECRETS, PoolChange, PoolJoin,
    PoolRecord, PoolSecret, Pooled, SecretChange,
};
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::node::{NodeRecord, NodeSpec};
use crate::pending_change::PendingRecord;
use crate::signing_key::shared::NO_NODE;
use crate::state::key_holders::Holder;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, check_address, refuse};

impl Transition<'_> {
    pub(crate) fn put_pool(&mut self, change: &PoolChange) -> Result<Answer, Rejection> {
        let PoolChange {
            name,
            create,
            max_size,
            networks,
            remove_after_s,
            secret,
        } = change;
        let mut pool = match create {
            true => self.new_pool(name)?,
            false => PoolRecord::clone(self.state.known_pool(name)?),
        };
        pool.max_size = max_size.unwrap_or(pool.max_size);
        pool.networks = networks.clone().unwrap_or(pool.networks);
        pool.remove_after_s = remove_after_s.unwrap_or(pool.remove_after_s);
        if let Some(change) = secret {
            self.change_secrets(&mut pool, change)?;
        }
        pool.check()?;
        let others = self.state.pools().filter(|other| other.name != *name);
        if others.fold(pool.max_size, |sum, it| sum.saturating_add(it.max_size))
            > MAX_POOLED_REPLICAS
        {
            return refuse(
                Reason::PoolInvalid,
                "all pools together can have at most 128 replicas",
            );
        }
        self.retire_replicas(|node, pooled| pooled.name == *name && !pool.allows(node));
        self.put(Row::Pool(Arc::new(pool)));
        Ok(Answer::Nothing)
    }

    fn new_pool(&self, name: &PrincipalName) -> Result<PoolRecord, Rejection> {
        if self.state.pool(name).is_some() {
            return refuse(Reason::PoolExists, name);
        }
        if self.state.pools().count() >= MAX_POOLS {
            return refuse(Reason::PoolInvalid, "a cluster can have at most 16 pools");
        }
        if self.state.has_per_node_es256() {
            return refuse(Reason::PoolTooEarly, name);
        }
        Ok(PoolRecord {
            name: name.clone(),
            max_size: 0,
            networks: Vec::new(),
            remove_after_s: DEFAULT_REMOVE_AFTER_S,
            secrets: Vec::new(),
            retired_keys: (self.state.tables.pools.get(name))
                .map_or_else(Vec::new, |removed| removed.retired_keys.clone()),
            joined_version: 0,
        })
    }

    fn change_secrets(
        &self,
        pool: &mut PoolRecord,
        change: &SecretChange,
    ) -> Result<(), Rejection> {
        match change {
            SecretChange::Add(secret) => {
                let key = &secret.key;
                self.check_holder(key, None)?;
                if self.state.pools().any(|it| it.secret(key).is_some()) {
                    return refuse(Reason::KeyInUse, key);
                }
                let mut all = self.state.tables.pools.values();
                if let Some(other) = all.find(|it| it.retired_keys.contains(key)) {
                    return refuse(Reason::PoolSecretReplaced, &other.name);
                }
                // An exposed secret admits nobody, so it must not keep its successor out.
                let is_current = self.state.ends_dependants();
                let counted = pool
                    .secrets
                    .iter()
                    .filter(|it| !(is_current && it.is_exposed));
                if counted.count() >= 2 || pool.secrets.len() >= MAX_SECRETS {
                    return refuse(Reason::PoolSecretsFull, &pool.name);
                }
                pool.secrets.push(PoolSecret {
                    first_node: if is_current {
                        self.state.next_node()
                    } else {
                        0
                    },
                    ..secret.clone()
                });
            }
            SecretChange::Renew { key, chain } => {
                pool.known_secret(key)?;
                let renewed = pool.secrets.iter_mut().filter(|it| it.key == *key);
                renewed.for_each(|secret| secret.chain.clone_from(chain));
            }
            SecretChange::RetirePrevious => pool.retire_secrets(1),
        }
        Ok(())
    }

    /// Removes a pool, and begins the removal of its replicas. With `compromised`, this also works
    /// on a pool that was already removed.
    pub(crate) fn remove_pool(
        &mut self,
        name: &PrincipalName,
        compromised: bool,
    ) -> Result<Answer, Rejection> {
        let replicas = Vec::from_iter(self.state.replicas_of(name).map(|node| node.number));
        let has_existed = !replicas.is_empty()
            || self.state.ends_dependants() && self.state.tables.pools.contains_key(name);
        if !(compromised && has_existed) {
            self.state.known_pool(name)?;
        }
        let removed = self
            .state
            .tables
            .pools
            .values()
            .filter(|it| it.is_removed() && it.name != *name);
        for surplus in Vec::from_iter(removed.skip(MAX_POOLS).map(|it| it.name.clone())) {
            self.erase(RowKey::Pool(surplus));
        }
        self.change_pool(name, |pool| pool.retire_secrets(0));
        self.retire_replicas(|_, pooled| pooled.name == *name);
        if !compromised {
            return Ok(Answer::Nothing);
        }
        // Revoke the replicas' own signing keys, and every shared signing key that has been handed
        // out to the minting nodes. A departed replica whose record was erased may have held any of
        // those shared keys.
        let revoked =
            self.revoke_where(|key| replicas.contains(&key.node) || key.release().is_some());
        for number in replicas {
            self.change_node(&*self.known_node(number)?, |node| node.quarantined = true);
            self.drop_bundles_of(number);
        }
        self.drop_changes_of_departed_replicas();
        Ok(revoked)
    }

    /// Adds a replica. A repeated join with the same peer key returns the same number.
    pub(crate) fn join_pool(&mut self, join: &PoolJoin) -> Result<Answer, Rejection> {
        let key = join.peer_key.thumbprint();
        if let Some(Holder::Node(number)) = self.state.holder(&key) {
            let node = self.known_node(number)?;
            if node.stands() && node.pool.as_ref() == Some(&join.pool) {
                return Ok(Answer::Node(number));
            }
        }
        self.state.check_join(join)?;
        self.check_holder(&key, None)?;
        let spec = NodeSpec {
            name: format!("{}-{}", join.pool.name, self.state.next_node()),
            api_address: SocketAddr::new(join.peer_address.ip(), join.api_port).to_string(),
            peer_address: join.peer_address.to_string(),
            peer_key: join.peer_key.clone(),
            check_only: false,
        };
        check_address(&spec.api_address)?;
        check_address(&spec.peer_address)?;
        let number = self.put_node(&spec, |node| node.pool = Some(join.pool.clone()))?;
        // The new replica answered at this address, so any earlier replica with the same address
        // has stopped. Begin its removal.
        self.retire_replicas(|node, _| {
            node.number != number && node.peer_address == spec.peer_address
        });
        self.change_pool(&join.pool.name, |pool| pool.joined_version = join.version);
        Ok(Answer::Node(number))
    }

    /// Marks the secret of a quarantined replica as exposed, so that no replica can join with it.
    /// Otherwise, an attacker who controls the replica could simply join again.
    pub(crate) fn expose_secret(&mut self, pooled: &Pooled) {
        self.change_pool(&pooled.name, |pool| {
            let exposed = pool.secrets.iter_mut().filter(|it| it.key == pooled.secret);
            exposed.for_each(|secret: &mut PoolSecret| secret.is_exposed = true);
        });
        self.drop_changes_of_departed_replicas();
    }

    /// Quarantines a departed replica whose record was erased. Nothing says which pool it was in, or
    /// when it left, so this ends everything that it could have held.
    pub(crate) fn quarantine_forgotten(&mut self, replica: NodeNumber) -> Answer {
        for name in Vec::from_iter(self.state.pools().map(|pool| pool.name.clone())) {
            self.change_pool(&name, |pool| {
                for secret in &mut pool.secrets {
                    secret.is_exposed |= secret.first_node <= replica.0;
                }
            });
        }
        self.drop_changes_of_departed_replicas();
        self.revoke_where(|key| key.release().is_some())
    }

    /// Lets pending changes still be approved after the replica that received them has left.
    /// Approval normally fails if the receiving node (`via`) was removed, so this sets `via` to
    /// `NO_NODE` to skip that check.
    ///
    /// Replicas get this exception because an operator behind a load balancer cannot choose which
    /// node receives a change.
    pub(crate) fn detach_changes_from(&mut self, replica: NodeNumber) {
        let sent = self.state.all_pending().filter(|it| it.meta.via == replica);
        for mut pending in Vec::from_iter(sent.map(|it| PendingRecord::clone(it))) {
            pending.meta.via = NO_NODE;
            self.put(Row::Pending(Arc::new(pending)));
        }
    }

    /// Drops the pending changes that a compromised replica may have forged before it left.
    fn drop_changes_of_departed_replicas(&mut self) {
        let forged = self.state.all_pending().filter(|it| {
            it.meta.via == NO_NODE && !self.state.is_removal(&it.meta.actor, &it.command)
        });
        for number in Vec::from_iter(forged.map(|it| it.number)) {
            self.erase(RowKey::Pending(number));
        }
    }

    /// Erases the record of a removed pool replica that has no signing key left, so that the state
    /// does not grow with the number of replicas that have left.
    pub(crate) fn forget_if_departed(&mut self, number: NodeNumber) {
        let departed = self.state.node(number).filter(|node| {
            node.is_pooled()
                && node.removed_at.is_some()
                && self.state.signing_keys_of(number).next().is_none()
        });
        if let Some(node) = departed.cloned() {
            self.erase(RowKey::Node(number));
            self.keys_changed(&[node.peer_key.thumbprint()]);
            self.emit(Event::NodeChanged(number));
        }
    }

    fn retire_replicas(&mut self, which: impl Fn(&NodeRecord, &Pooled) -> bool) {
        let leaving = self.state.nodes().filter(|node| {
            let is_member = !node.retiring && node.removed_at.is_none();
            is_member && node.pool.as_ref().is_some_and(|pooled| which(node, pooled))
        });
        for node in Vec::from_iter(leaving.cloned()) {
            self.begin_removal(&node);
        }
    }

    fn change_pool(&mut self, name: &PrincipalName, change: impl FnOnce(&mut PoolRecord)) {
        if let Some(mut pool) = self.state.pool(name).cloned() {
            change(Arc::make_mut(&mut pool));
            self.put(Row::Pool(pool));
        }
    }
}
