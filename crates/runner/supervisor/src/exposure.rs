//! Prevents a program without isolation from approving its own held calls with one of the user's
//! keys. This module tells the cluster which keys the program can read, and the cluster then
//! refuses approvals from them.
//!
//! The cluster cannot find those keys itself. It knows at most who started the run, and not even
//! that if the run used an enrolment secret.

use std::{collections::BTreeSet, path::Path};

use chancery_admin::{
    ClusterAccess, Failure, logins,
    profile::{IDENTITY_FILE, ROOT_FILE, read_identity},
};
use chancery_client::{Client, Identity, reasons, v1};
use chancery_credential::KeyThumbprint;

use crate::identity::EnrolmentOptions;

/// The reason codes which show that a key cannot approve calls anyway, such as an agent's key or an
/// expired one.
const NO_APPROVER: [&str; 3] = [
    reasons::METHOD_NOT_PERMITTED,
    reasons::REGISTRATION_EXPIRED,
    reasons::UNKNOWN_KEY,
];

/// The profiles that a run's program can read.
pub(crate) struct ReadableKeys {
    /// The profile that the user selected for this run. `None` if there are no keys to report,
    /// because the run starts no program or is isolated. A run that saves its instance is treated
    /// as not isolated, because a later run could reuse the instance without isolation.
    selected: Option<ClusterAccess>,
    /// The (instance number, key) pairs that need not be reported again.
    reported: BTreeSet<(u64, KeyThumbprint)>,
}

impl ReadableKeys {
    /// Creates the tracker for a run. If the user's selected profile has just created the run's
    /// instance, pass the instance's number as `started`. That profile's key then needs no report,
    /// because the cluster knows which key created the instance.
    pub(crate) fn of(options: &EnrolmentOptions, started: Option<u64>) -> Self {
        let is_exposed = options.has_program && (!options.is_isolated || options.is_saved);
        let own = |number| Some((number, identity_of(&options.cluster)?.key_thumbprint()));
        Self {
            selected: is_exposed.then(|| options.cluster.clone()),
            reported: started.and_then(own).into_iter().collect(),
        }
    }

    /// The selected profile, the default one, and those in which the user has logged in as a person.
    fn profiles(&self) -> Vec<ClusterAccess> {
        let Some(selected) = &self.selected else {
            return Vec::new();
        };
        let timeout = Some(selected.timeout());
        let directories = logins::profiles().into_iter().map(Some).chain([None]);
        let others = directories.map(|it| ClusterAccess::new(it, Vec::new(), None, None, timeout));
        [selected.clone()].into_iter().chain(others).collect()
    }

    /// Tells the cluster about each key that the program can read and that has not been reported
    /// yet, for example because the user logged in after the run started. `home`, `client` and
    /// `number` are the directory, client and number of the run's instance.
    pub(crate) async fn report(
        &mut self,
        home: &Path,
        client: &Client,
        number: u64,
    ) -> Result<(), Failure> {
        for profile in &self.profiles() {
            let is_new = |it: &Identity| !self.reported.contains(&(number, it.key_thumbprint()));
            let Some(identity) = identity_of(profile).filter(is_new) else {
                continue;
            };
            let key = identity.key_thumbprint();
            // Use the instance's endpoints, because the profile's own may be out of date.
            let (endpoints, root) = (client.current_endpoints().await, home.join(ROOT_FILE));
            let cluster =
                ClusterAccess::new(None, endpoints, Some(root), None, Some(profile.timeout()));
            if !roots(profile).is_disjoint(&roots(&cluster)) {
                let instance = read_identity(&home.join(IDENTITY_FILE))?;
                let key_thumbprint = instance.key_thumbprint().to_string();
                let request = v1::ExposeKeyRequest { key_thumbprint };
                match cluster.client_as(identity, 0)?.send(request).await {
                    Ok(_) => {}
                    Err(error) if error.reason().is_some_and(|it| NO_APPROVER.contains(&it)) => {}
                    // The key's person or tenant is suspended. That can change during the run, so
                    // leave the key out of `reported`, and the next poll tries again.
                    Err(error)
                        if matches!(
                            error.reason(),
                            Some(reasons::PERSON_SUSPENDED | reasons::TENANT_SUSPENDED)
                        ) =>
                    {
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            self.reported.insert((number, key));
        }
        Ok(())
    }
}

fn identity_of(profile: &ClusterAccess) -> Option<Identity> {
    read_identity(&profile.try_profile().ok()??.identity?).ok()
}

/// Returns a profile's root certificates. Two profiles that have none in common belong to different
/// clusters.
fn roots(profile: &ClusterAccess) -> BTreeSet<String> {
    let (_, text) = profile.endpoints_and_root().unwrap_or_default();
    let blocks = text.split("-----BEGIN").skip(1);
    let blocks = blocks.filter_map(|it| Some(it.split_once("-----END")?.0));
    blocks.map(|it| it.split_whitespace().collect()).collect()
}
