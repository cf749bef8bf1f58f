//! Replica pools: read replicas that join with a shared secret and leave without an operator's
//! involvement (decision 0091).
//!
//! The functions in this module destructure every field of a struct, so that adding a field is a
//! compile error until they handle it.

mod transitions;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use chancery_credential::{KeyThumbprint, NodeNumber, PeerPublicKey, PrincipalName, Subject};
use ipnet::IpNet;

use crate::command::details::{Details, hash_of};
use crate::command::rejection::{Reason, Rejection};
use crate::node::NodeRecord;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::transition::{refuse, shortened};

/// Maximum sum of the sizes of all pools.
pub const MAX_POOLED_REPLICAS: u32 = 128;

/// Maximum number of node records for pool replicas. This includes departed replicas, whose records
/// stay until their signing keys have expired.
pub const MAX_REPLICA_RECORDS: usize = 1_024;

const MAX_POOLS: usize = 16;
/// Maximum number of a pool's secrets, including those that are exposed.
const MAX_SECRETS: usize = 8;
const MAX_NETWORKS: usize = 16;
const MAX_CHAIN_BYTES: usize = 32 * 1_024;
const MAX_RETIRED_KEYS: usize = 32;
const REMOVE_AFTER_S: RangeInclusive<u32> = 5..=3_600;
const DEFAULT_REMOVE_AFTER_S: u32 = 300;

/// A replica pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolRecord {
    /// The primary key.
    pub name: PrincipalName,
    /// Maximum number of replicas, not counting those that are being removed. Lowering the limit
    /// does not remove existing replicas.
    pub max_size: u32,
    /// The networks that contain the replicas' addresses; at least one.
    pub networks: Vec<IpNet>,
    /// How long a replica may be silent before the leader removes it, in seconds.
    pub remove_after_s: u32,
    /// The pool's join secrets, oldest first: one, or two during a rotation, besides exposed ones.
    /// Empty for a removed pool, whose record is kept only so that the keys in `retired_keys` cannot be registered
    /// again.
    pub secrets: Vec<PoolSecret>,
    /// The keys of the most recently retired secrets, which cannot be registered again.
    pub retired_keys: Vec<KeyThumbprint>,
    /// The highest cluster version supported by the replica that joined most recently; 0 if no
    /// replica has joined yet.
    pub joined_version: u32,
}

/// The public parts of a pool's secret file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSecret {
    /// The thumbprint of the pool's key. A replica uses that key to authenticate its join request,
    /// and as its TLS server key.
    pub key: KeyThumbprint,
    /// The key's current server certificate and its chain, in PEM.
    pub chain: String,
    /// The SHA-256 hash of the newest root certificate in the file.
    pub root: KeyThumbprint,
    /// Whether the secret may have been stolen, because a replica that had it was quarantined. No
    /// replica can join with an exposed secret.
    pub is_exposed: bool,
    /// No replica with a lower node number has joined with this secret. The state sets this when the
    /// secret is added. It is 0 for a secret from before cluster version 27.
    pub first_node: u64,
}

/// The pool that a node is a replica of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pooled {
    /// The pool, which may have been removed since.
    pub name: PrincipalName,
    /// The key of the secret with which the replica joined.
    pub secret: KeyThumbprint,
}

/// A request to create or change a pool. A field that is `None` keeps its current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolChange {
    /// The pool.
    pub name: PrincipalName,
    /// Whether the pool is new. It then needs a size, networks and a secret.
    pub create: bool,
    /// See [`PoolRecord::max_size`].
    pub max_size: Option<u32>,
    /// The new list of allowed networks, which replaces the current list. Replicas with addresses
    /// outside these networks are removed.
    pub networks: Option<Vec<IpNet>>,
    /// See [`PoolRecord::remove_after_s`].
    pub remove_after_s: Option<u32>,
    /// A change to the pool's secrets.
    pub secret: Option<SecretChange>,
}

/// A change to a pool's secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretChange {
    /// Adds a secret. The previous one stays valid.
    Add(PoolSecret),
    /// Replaces the certificate of an existing secret.
    Renew {
        /// The secret's key.
        key: KeyThumbprint,
        /// The new certificate and its chain, in PEM.
        chain: String,
    },
    /// Retires all secrets but the newest. Replicas that joined with them must leave.
    RetirePrevious,
}

/// A replica's request to join a pool. The node that proposes this command has verified that the
/// replica holds the pool's private key. It has also connected to `peer_address`, where the replica
/// authenticated with `peer_key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolJoin {
    /// The pool to join, and the key of the secret that the replica presented.
    pub pool: Pooled,
    /// The replica's address for its peers.
    pub peer_address: SocketAddr,
    /// The port at which it serves clients.
    pub api_port: u16,
    /// Its new peer key.
    pub peer_key: PeerPublicKey,
    /// The newest cluster version that it supports.
    pub version: u32,
}

impl PoolChange {
    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            create,
            max_size,
            networks,
            remove_after_s,
            secret,
        } = self;
        details.flag("create", *create);
        if let Some(size) = max_size {
            details.field("max-size", size);
        }
        for network in networks.iter().flatten() {
            details.field("network", network);
        }
        if let Some(seconds) = remove_after_s {
            details.field("remove-after-s", seconds);
        }
        match secret {
            Some(SecretChange::Add(secret)) => details.field("key", secret.key),
            Some(SecretChange::Renew { chain, .. }) => {
                details.field("chain-sha256", hash_of(chain))
            }
            Some(SecretChange::RetirePrevious) => details.flag("retire-previous-secret", true),
            None => {}
        }
    }

    pub(crate) const fn is_renewal(&self) -> bool {
        matches!(self.secret, Some(SecretChange::Renew { .. }))
            && self.max_size.is_none()
            && self.networks.is_none()
    }
}

impl PoolJoin {
    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("peer", self.peer_address);
        details.field("key", self.peer_key.thumbprint());
        details.field("secret-key", self.pool.secret);
        details.field("version", self.version);
    }
}

impl PoolRecord {
    /// The secret with this key, unless it was retired.
    #[must_use]
    pub fn secret(&self, key: &KeyThumbprint) -> Option<&PoolSecret> {
        self.secrets.iter().find(|secret| secret.key == *key)
    }

    const fn is_removed(&self) -> bool {
        self.secrets.is_empty()
    }

    /// Retires all secrets but the newest `kept`.
    fn retire_secrets(&mut self, kept: usize) {
        let retired = self
            .secrets
            .drain(..self.secrets.len().saturating_sub(kept));
        self.retired_keys.extend(retired.map(|secret| secret.key));
        (self.retired_keys).drain(..self.retired_keys.len().saturating_sub(MAX_RETIRED_KEYS));
    }

    /// Whether one of the pool's replicas may stay.
    fn allows(&self, replica: &NodeRecord) -> bool {
        replica
            .peer_address
            .parse()
            .is_ok_and(|address| self.contains(address))
            && (replica.pool.as_ref()).is_some_and(|pooled| self.secret(&pooled.secret).is_some())
    }

    fn contains(&self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        self.networks.iter().any(|network| network.contains(&ip))
    }

    fn known_secret(&self, key: &KeyThumbprint) -> Result<&PoolSecret, Rejection> {
        match self.secret(key) {
            Some(secret) => Ok(secret),
            None if self.retired_keys.contains(key) => {
                refuse(Reason::PoolSecretReplaced, &self.name)
            }
            None => refuse(Reason::PoolSecretWrong, &self.name),
        }
    }

    /// Checks the limits that do not depend on other pools.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let why = if !(1..=MAX_NETWORKS).contains(&self.networks.len()) {
            "a pool must have 1 to 16 networks"
        } else if !REMOVE_AFTER_S.contains(&self.remove_after_s) {
            "silent replicas must be removed after 5 s to 1 h"
        } else if self.secrets.is_empty() {
            "a pool needs a secret"
        } else if self
            .secrets
            .iter()
            .any(|it| it.chain.len() > MAX_CHAIN_BYTES)
        {
            "the certificate chain is longer than 32 KiB"
        } else {
            return Ok(());
        };
        refuse(Reason::PoolInvalid, why)
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            name,
            max_size,
            networks,
            remove_after_s,
            secrets,
            retired_keys,
            joined_version,
        } = self;
        out.text(name.as_str());
        out.u32(*max_size);
        out.list(networks, |out, network| out.display(network));
        out.u32(*remove_after_s);
        out.list(secrets, |out, secret| {
            let PoolSecret {
                key,
                chain,
                root,
                is_exposed,
                first_node,
            } = secret;
            out.keys(&[*key, *root]);
            out.text(chain);
            out.flag(*is_exposed);
            if *first_node != 0 {
                out.u64(*first_node);
            }
        });
        out.keys(retired_keys);
        out.u32(*joined_version);
    }
}

impl State {
    /// A replica pool.
    #[must_use]
    pub fn pool(&self, name: &PrincipalName) -> Option<&Arc<PoolRecord>> {
        self.tables
            .pools
            .get(name)
            .filter(|pool| !pool.is_removed())
    }

    /// Every replica pool, in order.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<PoolRecord>> {
        self.tables.pools.values().filter(|pool| !pool.is_removed())
    }

    /// The records of a pool's replicas, including those that are leaving or have recently left.
    pub fn replicas_of<'a>(
        &'a self,
        pool: &'a PrincipalName,
    ) -> impl Iterator<Item = &'a Arc<NodeRecord>> {
        (self.nodes()).filter(move |node| node.pool.as_ref().is_some_and(|it| it.name == *pool))
    }

    /// The replicas that `change` would remove, because of their addresses or their secrets.
    #[must_use]
    pub fn replicas_removed_by(&self, change: &PoolChange) -> Vec<Arc<NodeRecord>> {
        let Some(mut pool) = self.pool(&change.name).map(|pool| PoolRecord::clone(pool)) else {
            return Vec::new();
        };
        pool.networks = change.networks.clone().unwrap_or(pool.networks);
        if change.secret == Some(SecretChange::RetirePrevious) {
            pool.retire_secrets(1);
        }
        (self
            .replicas_of(&change.name)
            .filter(|node| !pool.allows(node))
            .cloned())
        .collect()
    }

    /// Whether this node number was assigned, but the node's record has been erased. That happens
    /// after a pool replica has left.
    #[must_use]
    pub fn is_forgotten(&self, node: NodeNumber) -> bool {
        (1..self.next_node()).contains(&node.0) && self.node(node).is_none()
    }

    /// Whether any node [`is_forgotten`](Self::is_forgotten).
    #[must_use]
    pub fn has_forgotten_nodes(&self) -> bool {
        self.tables.nodes.len() as u64 + 1 < self.next_node()
    }

    /// How long a pool replica may be silent before the leader removes it, in seconds.
    #[must_use]
    pub fn remove_after_s(&self, pooled: &Pooled) -> u32 {
        (self.pool(&pooled.name)).map_or(*REMOVE_AFTER_S.start(), |pool| pool.remove_after_s)
    }

    /// The pool that `pooled` names, if its secret is valid for joining that pool.
    ///
    /// # Errors
    /// The pool is unknown, or the secret is wrong, retired or exposed.
    pub fn pool_for(&self, pooled: &Pooled) -> Result<&Arc<PoolRecord>, Rejection> {
        let pool = self.known_pool(&pooled.name)?;
        match pool.known_secret(&pooled.secret)?.is_exposed {
            true => refuse(Reason::PoolSecretExposed, &pool.name),
            false => Ok(pool),
        }
    }

    /// Checks that a replica may join its pool. The node that receives the join request calls this
    /// before it connects to the replica's address.
    ///
    /// # Errors
    /// The cause of the refusal.
    pub fn check_join(&self, join: &PoolJoin) -> Result<(), Rejection> {
        let pool = self.pool_for(&join.pool)?;
        if !pool.contains(join.peer_address) {
            return refuse(Reason::PoolNetwork, join.peer_address.ip());
        }
        if join.version < self.version() {
            return refuse(Reason::PoolReleaseTooOld, self.version());
        }
        // Refuse joins while everything is suspended, as it is after a restore. The restored backup
        // may contain a secret that was retired after the backup was made.
        if self.is_suspended(&Subject::Everything) {
            return refuse(Reason::PoolSuspended, &pool.name);
        }
        let address = join.peer_address.to_string();
        let others = self.replicas_of(&pool.name);
        let others = others.filter(|node| node.stands() && node.peer_address != address);
        if others.count() >= pool.max_size as usize {
            let about = format_args!(
                "{} has reached its maximum size of {}",
                pool.name, pool.max_size
            );
            return refuse(Reason::PoolFull, about);
        }
        if self.nodes().filter(|node| node.is_pooled()).count() >= MAX_REPLICA_RECORDS {
            return refuse(Reason::PoolRecordsFull, MAX_REPLICA_RECORDS);
        }
        Ok(())
    }

    fn known_pool(&self, name: &PrincipalName) -> Result<&Arc<PoolRecord>, Rejection> {
        let unknown = || Rejection::new(Reason::PoolUnknown, shortened(name.as_str()));
        self.pool(name).ok_or_else(unknown)
    }
}
