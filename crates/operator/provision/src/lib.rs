//! Creates the keys, certificates and files of clusters, nodes and gateways.

#![forbid(unsafe_code)]

pub mod add;
pub mod bundle;
pub mod cluster;
pub mod discovery;
pub mod gateway;
pub mod members;
pub mod names;
pub mod node;
pub mod pool;
pub mod pool_replica;
mod previous_replicas;
pub mod serve;
pub mod workload_root;

use chancery_admin::Failure;
use chancery_keystore::KeyStorage;

/// Chooses how new private keys are stored. It may prompt, so it is called only if keys are generated.
pub type ChooseStorage = Box<dyn Fn() -> Result<KeyStorage, Failure>>;
