//! Tells the cluster which of the user's keys a program without isolation can read, so that those
//! keys cannot approve the program's calls. By itself, the cluster knows only who started a run,
//! and for a run with an enrolment secret not even that.

use std::{collections::BTreeSet, path::Path};

use chancery_admin::{
    ClusterAccess, Failure, logins,
    profile::{IDENTITY_FILE, ROOT_FILE, read_identity},
};
use chancery_client::{Client, Identity, api, reasons};
use chancery_credential::KeyThumbprint;

use crate::identity::{EnrolmentOptions, UNKNOWN_KEY};

/// The reason codes which show that a key cannot approve calls anyway, such as an agent's key or an
/// expired one.
const NO_APPROVER: [&str; 3] = ["METHOD_NOT_PERMITTED", "REGISTRATION_EXPIRED", UNKNOWN_KEY];

/// The profiles that a run's program can read.
pub(crate) struct ReadableKeys {
    /// The selected profile. `None` if there is no program, or if the program is isolated and its
    /// instance is not saved for later runs.
    selected: Option<ClusterAccess>,
    /// The (instance number, key) pairs that need not be reported again.
    reported: BTreeSet<(u64, KeyThumbprint)>,
}

impl ReadableKeys {
    /// `started` is the instance's number if the selected profile has just started it. The cluster
    /// then already knows that profile's key, so it is not reported.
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

    /// Reports to the cluster each readable key that has not been reported yet, such as that of a
    /// later login. `home`, `client` and `number` belong to the run's instance.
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
                let request = api::ExposeKeyRequest { key_thumbprint };
                match cluster.client_as(identity, 0)?.send(request).await {
                    Ok(_) => {}
                    Err(error) if error.reason().is_some_and(|it| NO_APPROVER.contains(&it)) => {}
                    // Leave the key unreported, so that the next poll retries: the cluster may be
                    // upgraded, or the person resumed, while the program runs.
                    Err(error)
                        if error.is_unknown_method()
                            || matches!(
                                error.reason(),
                                Some(
                                    "VERSION_TOO_LOW"
                                        | reasons::PERSON_SUSPENDED
                                        | reasons::TENANT_SUSPENDED
                                )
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
