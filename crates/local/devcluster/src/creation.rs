//! Creates the files of a cluster and its nodes.

use std::time::SystemTime;

use chancery_admin::{Failure, key_file::REQUEST_FILE};
use chancery_admission::{BootstrapSettings, host_of};
use chancery_credential::PrincipalName;
use chancery_keystore::KeyStorage;
use chancery_provision::{
    cluster::NewCluster,
    node::{NodeOptions, install, make},
};

use crate::{
    directory::DevDirectory,
    ports::{Ports, loopback},
};

const TRUST_DOMAIN: &str = "dev.internal";

fn name(name: &str) -> Result<PrincipalName, Failure> {
    name.parse().map_err(Failure::local)
}

/// Creates the keys, the configuration and the join request of a node.
pub fn request_node(number: u16, ports: Ports, directory: &DevDirectory) -> Result<(), Failure> {
    make(&NodeOptions {
        dir: directory.node(number),
        name: name(&format!("node-{number}"))?,
        api: loopback(ports.api).to_string(),
        peer: loopback(ports.peer).to_string(),
        api_listen: None,
        peer_listen: None,
        admin_listen: loopback(ports.admin),
        key_storage: Box::new(|| Ok(KeyStorage::Plain)),
    })?;
    Ok(())
}

/// Creates a one-node cluster's files, as `node request`, `init` and `join` would.
pub fn create_cluster(ports: Ports, directory: &DevDirectory) -> Result<(), Failure> {
    request_node(1, ports, directory)?;
    let api = loopback(ports.api).to_string();
    let bundle = directory.join_bundle(1);
    let cluster = NewCluster {
        settings: BootstrapSettings::new(TRUST_DOMAIN, &format!("https://{api}"))?,
        operator: name("developer")?,
        ca: directory.path.join("ca"),
        profile: directory.profile(),
        join_bundle: Some(bundle.clone()),
        key_storage: Box::new(|| Ok(KeyStorage::Plain)),
    };
    let request = directory.node(1).join(REQUEST_FILE);
    cluster.create(
        &request,
        &[host_of(&api)?, "localhost".parse()?],
        SystemTime::now(),
    )?;
    install(&directory.node(1), &bundle, SystemTime::now()).map(drop)
}
