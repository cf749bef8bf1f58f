//! Creates a cluster: its ID, its root CA, the first operator's profile and the first node's join bundle.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_admin::{
    Failure, Silent,
    profile::{self, write_identity},
};
use chancery_admission::{
    Bootstrap, BootstrapSettings, FirstOperator, JoinBundle, NewRoot, NodeRequest, SubjectName,
    required_names,
};
use chancery_client::{ClusterPin, Identity};
use chancery_credential::{ClusterId, NodeNumber, PrincipalName, Revision};

use crate::{ChooseStorage, names};

/// A cluster to create, and where its files go.
pub struct NewCluster {
    pub settings: BootstrapSettings,
    pub operator: PrincipalName,
    pub ca: PathBuf,
    pub profile: PathBuf,
    /// The first node's join bundle. By default it is named after the node.
    pub join_bundle: Option<PathBuf>,
    pub key_storage: ChooseStorage,
}

impl NewCluster {
    /// Creates the cluster from its first node's join request.
    pub fn create(
        &self,
        request: &Path,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<JoinBundle, Failure> {
        let request = NodeRequest::read(request)?;
        let new = self.generate_root(request.name(), now)?;
        self.store(&new, &request, names, now)
    }

    /// Checks that the CA, profile and bundle paths are unused, and generates the root CA in memory.
    pub fn generate_root(&self, node: &PrincipalName, now: SystemTime) -> Result<NewRoot, Failure> {
        for path in [&self.ca, &self.profile, &self.join_bundle_path(node)] {
            must_be_free(path)?;
        }
        let trust_domain = self.settings.checked()?.trust_domain;
        Ok(NewRoot::generate(
            &trust_domain,
            &(self.key_storage)()?,
            now,
        )?)
    }

    /// Writes the root CA, the profile and the join bundle. Everything else that can fail comes first.
    pub fn store(
        &self,
        new: &NewRoot,
        request: &NodeRequest,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<JoinBundle, Failure> {
        let trust_domain = self.settings.checked()?.trust_domain;
        let root = &new.root;
        let required = required_names(&self.settings.issuer_url, &[]);
        // A new root has no name constraints, so there is nothing to warn about.
        let names = names::complete(root, names, &required, &Silent);
        let operator = Identity::generate().map_err(Failure::local)?;
        let join_bundle = JoinBundle {
            cluster_id: random_cluster_id(1)?,
            trust_domain,
            node: NodeNumber(1),
            name: request.name().clone(),
            api_address: request.api_address().to_owned(),
            peer_address: request.peer_address().to_owned(),
            peer_key: request.peer_key().clone(),
            server_certificate_chain: root.sign(request, &names, now)?,
            root_certificate: root.certificate_pem().to_owned(),
            peers: Vec::new(),
            as_of: Revision(0),
            bootstrap: Some(Bootstrap {
                settings: self.settings.clone(),
                operators: vec![FirstOperator {
                    name: self.operator.clone(),
                    public_keys: vec![operator.public_key().to_vec()],
                }],
            }),
            readmitted: false,
        };
        new.store(&self.ca)?;
        write_identity(&self.profile, &operator)?;
        let endpoints = [join_bundle.api_address.clone()];
        profile::create(&self.profile, &endpoints, root.certificate_pem())?;
        let pin = ClusterPin::new(chancery_client::ClusterId(join_bundle.cluster_id));
        profile::write_pin(&self.profile, &pin)?;
        join_bundle.write_new(&self.join_bundle_path(request.name()))?;
        Ok(join_bundle)
    }

    pub fn join_bundle_path(&self, name: &PrincipalName) -> PathBuf {
        self.join_bundle
            .clone()
            .unwrap_or_else(|| format!("{name}.admission.json").into())
    }
}

fn must_be_free(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    Err(
        Failure::local(format_args!("`{}` already exists", path.display())).next(
            "`chancery init` never overwrites files: choose other paths, or move the \
                 existing files away",
        ),
    )
}

/// Generates the cluster ID for a restore. Its generation is a timestamp, so the later of two
/// restores from one cluster is newer; verifiers never switch to an older ID.
///
/// The timestamp has whole seconds, so this waits for the next second to begin. Consecutive restores
/// then differ, and every earlier record is older than the timestamp, which the exporter relies on.
pub fn next_cluster_id(previous: u64) -> Result<ClusterId, Failure> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let next_second = now.as_secs().saturating_add(1);
    std::thread::sleep(Duration::from_secs(next_second).saturating_sub(now));
    random_cluster_id(next_second.max(previous.saturating_add(1)))
}

fn random_cluster_id(generation: u64) -> Result<ClusterId, Failure> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(|error| {
        Failure::local(format_args!(
            "the operating system's random number generator failed: {error}"
        ))
    })?;
    Ok(ClusterId {
        generation,
        random: u64::from_be_bytes(random),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restore_gets_a_newer_generation_that_separates_earlier_from_later_records() {
        let generations = [(); 2].map(|()| {
            let before = SystemTime::now();
            let generation = next_cluster_id(1).unwrap().generation;
            let restored_at = UNIX_EPOCH + Duration::from_secs(generation);
            assert!(before < restored_at && restored_at <= SystemTime::now());
            generation
        });
        assert!(generations[0] < generations[1]);
    }
}
