//! Options that select the cluster to call and the identity to authenticate with.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_client::{CLIENT_FILE, Client, ClusterPin, Config, Identity, Profile, RetryPolicy};

use crate::{
    Failure, directories,
    profile::{self, read_identity},
    time::DurationArg,
};

/// The default of `--timeout`.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// How long a command waits for DNS lookups before it calls each node. It is long enough for two
/// name servers to time out.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// Which cluster to call, and with which identity. It creates the clients.
#[derive(Debug, Clone)]
pub struct ClusterAccess {
    profile: Option<PathBuf>,
    endpoints: Vec<String>,
    root: Option<PathBuf>,
    identity: Option<PathBuf>,
    timeout: Option<DurationArg>,
    /// Whether clients accept a node whose cluster ID differs from the one pinned in the profile.
    is_unpinned: bool,
    /// The endpoints that [`Self::refreshed`] found, including another member if the first is down.
    reached: Vec<String>,
}

impl ClusterAccess {
    /// Selects a profile directory. `endpoints`, `root` and `identity` override its settings.
    pub const fn new(
        profile: Option<PathBuf>,
        endpoints: Vec<String>,
        root: Option<PathBuf>,
        identity: Option<PathBuf>,
        timeout: Option<DurationArg>,
    ) -> Self {
        Self {
            profile,
            endpoints,
            root,
            identity,
            timeout,
            is_unpinned: false,
            reached: Vec::new(),
        }
    }

    /// The options that select a profile and a timeout.
    pub fn for_profile(directory: &Path, timeout: DurationArg) -> Self {
        let profile = Some(directory.to_owned());
        Self::new(profile, Vec::new(), None, None, Some(timeout))
    }

    /// Selects the credentials in a process's own directory, such as a gateway's. With `endpoints`,
    /// the directory needs no `client.toml`.
    pub fn for_directory(
        directory: &Path,
        endpoints: &[String],
        root: Option<PathBuf>,
        identity: Option<PathBuf>,
    ) -> Self {
        let is_profile = endpoints.is_empty() || directory.join(CLIENT_FILE).exists();
        let default = |file: &str| (!is_profile).then(|| directory.join(file));
        let profile = is_profile.then(|| directory.to_owned());
        let root = root.or_else(|| default(profile::ROOT_FILE));
        let identity = identity.or_else(|| default(profile::IDENTITY_FILE));
        Self::new(profile, endpoints.to_vec(), root, identity, None)
    }

    /// A copy whose clients skip checking a node's cluster ID against the profile's pin.
    pub fn unpinned(&self) -> Self {
        Self {
            is_unpinned: true,
            ..self.clone()
        }
    }

    /// The cluster ID that the profile is pinned to. The pin is ignored if both `--endpoint` and
    /// `--root` are given.
    pub fn pin(&self) -> Result<Option<ClusterPin>, Failure> {
        let is_named = self.root.is_some() && !self.endpoints.is_empty();
        match self.profile() {
            Some(directory) if !is_named && !self.is_unpinned => profile::read_pin(&directory),
            _ => Ok(None),
        }
    }

    /// The addresses of the nodes.
    pub fn endpoints(&self) -> Result<Vec<String>, Failure> {
        Ok(self.effective()?.endpoints)
    }

    /// A copy with the cluster's current endpoints, for commands that call each node separately.
    pub async fn refreshed(&self) -> Result<Self, Failure> {
        let mut refreshed = self.clone();
        let known = self.endpoints()?;
        resolve_all(&known).await;
        if self.profile_of_endpoints().is_some() {
            refreshed.reached = self.client()?.current_endpoints().await;
            let mut learned = refreshed.reached.clone();
            learned.retain(|address| !known.contains(address));
            resolve_all(&learned).await;
        }
        Ok(refreshed)
    }

    /// Returns a copy that also knows the node endpoints that `client` has discovered. `client`
    /// must be a client of this cluster.
    pub async fn reaching(&self, client: &Client) -> Self {
        Self {
            reached: client.current_endpoints().await,
            ..self.clone()
        }
    }

    /// The endpoint whose name takes longest to resolve on this machine, and how long it takes.
    pub async fn slowest_lookup(&self) -> Option<(Duration, String)> {
        let time = |endpoint: String| async move {
            (
                chancery_dial::refresh(address_of(&endpoint)).await,
                endpoint,
            )
        };
        let lookups = Vec::from_iter(self.endpoints().ok()?.into_iter().map(time));
        futures::future::join_all(lookups).await.into_iter().max()
    }

    /// A client for one node, which need not be in the profile.
    pub fn client_for(&self, endpoint: &str) -> Result<Client, Failure> {
        self.client_of(
            &self.effective()?,
            vec![endpoint.to_owned()],
            self.timeout(),
        )
    }

    /// A copy that verifies the nodes' certificates against the root CA in the file `root`.
    pub fn trusting(&self, root: PathBuf) -> Self {
        Self {
            profile: self.profile(),
            root: Some(root),
            ..self.clone()
        }
    }

    /// Whether `--timeout` is given.
    pub const fn is_bounded(&self) -> bool {
        self.timeout.is_some()
    }

    /// How long a call is retried: `--timeout`, or 10 seconds by default.
    pub fn timeout(&self) -> DurationArg {
        self.timeout.unwrap_or(TIMEOUT)
    }

    /// A client for the whole cluster. It follows the membership, unless `--endpoint` names the nodes.
    pub fn client(&self) -> Result<Client, Failure> {
        let profile = self.configured()?;
        let client = self.client_of(&profile, profile.endpoints.clone(), self.timeout())?;
        Ok(match self.profile_of_endpoints() {
            Some(directory) => client.following_membership(Some(&directory)),
            None => client,
        })
    }

    /// A client for the whole cluster that prefers the node at position `first`, modulo the
    /// number of nodes.
    pub fn client_at(&self, first: usize) -> Result<Client, Failure> {
        let profile = self.effective()?;
        let endpoints = rotated(&profile.endpoints, first);
        self.client_of(&profile, endpoints, self.timeout())
    }

    /// As [`Self::client_at`], with another identity than the profile's.
    pub fn client_as(&self, identity: Identity, first: usize) -> Result<Client, Failure> {
        let profile = self.effective()?;
        let endpoints = rotated(&profile.endpoints, first);
        self.client_with(&profile, Some(identity), endpoints, within(self.timeout()))
    }

    /// A separate client for each node, in the order of preference.
    pub fn client_per_node(&self, timeout: DurationArg) -> Result<Vec<(String, Client)>, Failure> {
        let profile = self.effective()?;
        let one = |endpoint: &String| {
            let client = self.client_of(&profile, vec![endpoint.clone()], timeout)?;
            Ok((endpoint.clone(), client))
        };
        profile.endpoints.iter().map(one).collect()
    }

    /// Like [`Self::client_per_node`], for slow calls: a single attempt may use the whole timeout.
    pub fn slow_call_client_per_node(
        &self,
        timeout: DurationArg,
    ) -> Result<Vec<(String, Client)>, Failure> {
        let profile = self.effective()?;
        let retry = RetryPolicy {
            try_timeout: timeout.0,
            ..within(timeout)
        };
        let one = |endpoint: &String| {
            let identity = profile.identity.as_deref().map(read_identity).transpose()?;
            let endpoints = vec![endpoint.clone()];
            let client = self.client_with(&profile, identity, endpoints, retry)?;
            Ok((endpoint.clone(), client))
        };
        profile.endpoints.iter().map(one).collect()
    }

    /// The profile's directory, when the nodes come from the profile and not from `--endpoint`.
    pub fn profile_of_endpoints(&self) -> Option<PathBuf> {
        if self.endpoints.is_empty() {
            self.profile()
        } else {
            None
        }
    }

    /// The given profile directory. If no option selects a cluster, `~/chancery/profile` or else
    /// the personal cluster's profile, if one exists.
    pub fn profile(&self) -> Option<PathBuf> {
        if self.profile.is_some() || self.root.is_some() || !self.endpoints.is_empty() {
            return self.profile.clone();
        }
        let personal = directories::personal_cluster().map(|it| it.join("profile"));
        let mut defaults = self.profile_to_make().into_iter().chain(personal);
        defaults.find(|it| it.join(CLIENT_FILE).exists())
    }

    /// A copy that ignores a profile that does not exist yet, for commands that create it.
    pub fn before_profile(&self) -> Self {
        let is_made = |directory: &PathBuf| directory.join(CLIENT_FILE).exists();
        Self {
            profile: self.profile.clone().filter(is_made),
            ..self.clone()
        }
    }

    /// Where to create a profile: the given directory, or else `~/chancery/profile`.
    pub fn profile_to_make(&self) -> Option<PathBuf> {
        let home = || std::env::var_os("HOME").filter(|home| !home.is_empty());
        let default = || Some(Path::new(&home()?).join("chancery/profile"));
        self.profile.clone().or_else(default)
    }

    /// Whether a default profile is used, because none was specified.
    pub fn has_default_profile(&self) -> bool {
        self.profile.is_none() && self.profile().is_some()
    }

    /// The endpoints and the root certificate's PEM, from which another identity's profile is
    /// created.
    pub fn endpoints_and_root(&self) -> Result<(Vec<String>, String), Failure> {
        let profile = self.effective()?;
        Ok((
            profile.endpoints,
            chancery_files::managed::read(&profile.root)?,
        ))
    }

    /// The file of the cluster's root certificate.
    pub fn root_file(&self) -> Result<PathBuf, Failure> {
        Ok(self.effective()?.root)
    }

    /// The path of the identity's private key if it has no stored certificate, and otherwise
    /// `None`.
    pub fn key_without_certificate(&self) -> Result<Option<PathBuf>, Failure> {
        let Some(key) = self.effective()?.identity else {
            return Ok(None);
        };
        let is_persistent = read_identity(&key)?.has_lasting_certificate();
        Ok((!is_persistent).then_some(key))
    }

    /// The effective profile, or `None` if no cluster is selected.
    pub fn try_profile(&self) -> Result<Option<Profile>, Failure> {
        if self.profile().is_none() && self.endpoints.is_empty() {
            return Ok(None);
        }
        self.effective().map(Some)
    }

    /// The profile with command-line overrides applied, and its endpoints updated to known members.
    fn effective(&self) -> Result<Profile, Failure> {
        let mut profile = self.configured()?;
        if let Some(directory) = self.profile_of_endpoints() {
            profile.endpoints = profile.current_endpoints(&directory);
            for address in &self.reached {
                // A profile may give an endpoint as a URL.
                let is_same = |it: &String| it.split('/').any(|part| part.trim() == address);
                if !profile.endpoints.iter().any(is_same) {
                    profile.endpoints.push(address.clone());
                }
            }
        }
        Ok(profile)
    }

    fn configured(&self) -> Result<Profile, Failure> {
        let profile = self.profile().as_deref().map(profile::load).transpose()?;
        let mut profile = match (profile, &self.root) {
            (Some(profile), _) => profile,
            (None, Some(root)) => Profile {
                endpoints: Vec::new(),
                root: root.clone(),
                identity: None,
            },
            (None, None) if !self.endpoints.is_empty() => {
                return Err(
                    Failure::usage("no root certificate was given for the cluster").next(
                        "add --root FILE with the cluster's `root.pem` (not the workload root \
                         certificate)",
                    ),
                );
            }
            (None, None) => {
                return Err(Failure::usage("no cluster was specified").next(
                    "give --profile DIR (created by `chancery init`), set CHANCERY_PROFILE, or \
                     give --endpoint, --root and --identity; to try Chancery, `chancery run claude` \
                     or `chancery dev` creates a local cluster and a profile",
                ));
            }
        };
        if let Some(root) = &self.root {
            profile.root.clone_from(root);
        }
        if !self.endpoints.is_empty() {
            profile.endpoints.clone_from(&self.endpoints);
        }
        if let Some(identity) = &self.identity {
            profile.identity = Some(identity.clone());
        }
        Ok(profile)
    }

    fn client_of(
        &self,
        profile: &Profile,
        endpoints: Vec<String>,
        timeout: DurationArg,
    ) -> Result<Client, Failure> {
        let identity = profile.identity.as_deref().map(read_identity).transpose()?;
        let client = self.client_with(profile, identity, endpoints, within(timeout))?;
        Ok(client.following_root(&profile.root))
    }

    fn client_with(
        &self,
        profile: &Profile,
        identity: Option<Identity>,
        endpoints: Vec<String>,
        retry: RetryPolicy,
    ) -> Result<Client, Failure> {
        let config = Config {
            endpoints,
            root: chancery_files::managed::read(&profile.root)?,
            identity,
            retry,
        };
        let client = Client::new(config).map_err(|error| {
            Failure::usage(error).next("check --endpoint, --root and --identity, or the profile")
        })?;
        let client = client.with_fixed_endpoints();
        Ok(match self.pin()? {
            Some(pin) => client.pinned_to(pin.cluster_id),
            None => client,
        })
    }
}

/// The `host:port` of an endpoint, which a profile may give as a URL.
fn address_of(endpoint: &str) -> &str {
    let address = endpoint.split_once("://").map_or(endpoint, |it| it.1);
    address.trim().trim_end_matches('/')
}

/// Resolves the endpoints' host names in advance, so that a slow name server does not use up the
/// short timeouts of later calls.
pub(crate) async fn resolve_all(endpoints: &[String]) {
    let lookups =
        (endpoints.iter()).map(|it| chancery_dial::resolve(address_of(it), LOOKUP_TIMEOUT));
    futures::future::join_all(Vec::from_iter(lookups)).await;
}

/// A retry policy that gives up after `timeout`.
fn within(timeout: DurationArg) -> RetryPolicy {
    RetryPolicy {
        deadline: timeout.0,
        ..RetryPolicy::default()
    }
}

/// Rotates the endpoints so that the one at index `first`, modulo their number, comes first.
fn rotated(endpoints: &[String], first: usize) -> Vec<String> {
    let from = first % endpoints.len().max(1);
    let (before, after) = endpoints.split_at_checked(from).unwrap_or((endpoints, &[]));
    after.iter().chain(before).cloned().collect()
}
