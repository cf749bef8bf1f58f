//! Options that read public keys from files, and the `key` commands, which generate a private key
//! on the machine that will use it.

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    key_file::public_key,
    profile::{self, IDENTITY_FILE, certificate_beside, public_key_beside, write_identity},
};
use chancery_client::Identity;
use chancery_files::managed::read;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// The public keys of a new agent, operator or service.
#[derive(Debug, Clone, Args)]
pub struct PublicKeyArgs {
    /// PEM file with a public key or certificate. Repeat for up to 8 keys
    #[arg(long = "public-key", value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

impl PublicKeyArgs {
    /// The `SubjectPublicKeyInfo` of each key, DER.
    pub fn read(&self) -> Result<Vec<Vec<u8>>, Failure> {
        self.files.iter().map(|file| public_key(file)).collect()
    }
}

/// The public keys of a new agent, which needs none when its instances enrol.
#[derive(Debug, Clone, Args)]
pub struct AgentKeyArgs {
    /// PEM file with a public key or certificate. Repeat for up to 8 keys. If you give no key, the
    /// agent's instances must enrol with their own keys (see `chancery agent secret`)
    #[arg(long = "public-key", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl AgentKeyArgs {
    /// Reads each key file, and returns its `SubjectPublicKeyInfo` in DER.
    pub fn read(&self) -> Result<Vec<Vec<u8>>, Failure> {
        self.files.iter().map(|file| public_key(file)).collect()
    }
}

/// Public keys that replace all keys of an agent.
#[derive(Debug, Clone, Args)]
pub struct ReplacementKeyArgs {
    /// PEM file with a public key or certificate. Repeat for up to 8 keys. The given keys replace
    /// all current keys
    #[arg(long = "public-key", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl ReplacementKeyArgs {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Reads each key file, and returns its `SubjectPublicKeyInfo` in DER.
    pub fn read(&self) -> Result<Vec<Vec<u8>>, Failure> {
        self.files.iter().map(|file| public_key(file)).collect()
    }
}

/// The note that a command prints after it has registered a new key.
pub const RESTART_WITH_KEY: &str =
    "a running program keeps the key that it started with: restart it with the new key";

/// Keys to add to, and to remove from, an operator or a service.
#[derive(Debug, Clone, Args)]
pub struct KeyChangeArgs {
    /// PEM file with a public key or certificate to add. Repeat to add several, up to a total of 8
    /// keys
    #[arg(long = "add-key", value_name = "FILE")]
    added: Vec<PathBuf>,
    /// Thumbprint of a key to remove, as shown by the `list` command. Repeat to remove several
    #[arg(long = "remove-key", value_name = "THUMBPRINT")]
    removed: Vec<String>,
}

impl KeyChangeArgs {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }

    /// Reads each key file, and returns its `SubjectPublicKeyInfo` in DER.
    pub fn added(&self) -> Result<Vec<Vec<u8>>, Failure> {
        self.added.iter().map(|file| public_key(file)).collect()
    }

    pub fn removed(&self) -> Vec<String> {
        self.removed.clone()
    }

    /// Says that running programs do not switch to an added key by themselves.
    pub fn note_restart(&self, output: Output) {
        if !self.added.is_empty() {
            output.note(RESTART_WITH_KEY);
        }
    }
}

/// Arguments of `agent key`, `operator key` and `service key`.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// New directory for the key pair. If a cluster is selected (by a profile or by --endpoint and
    /// --root), the directory also becomes a profile for that cluster
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl KeyArgs {
    /// The cluster to connect to. Ignores the configured profile (such as `CHANCERY_PROFILE`) if it
    /// is the one that this command is about to create and does not exist yet.
    fn cluster(&self) -> ClusterAccess {
        let absolute = |path: &PathBuf| std::path::absolute(path).ok();
        match self.cluster.profile() {
            Some(it) if absolute(&it) == absolute(&self.dir) => self.cluster.before_profile(),
            _ => ClusterAccess::clone(&self.cluster),
        }
    }
}

#[derive(Serialize)]
struct KeyView {
    private_key: PathBuf,
    certificate: PathBuf,
    public_key: PathBuf,
    key_thumbprint: String,
    certificate_thumbprint: String,
    profile: bool,
}

const COLUMNS: [Column; 5] = [
    ("private key", "/private_key"),
    ("certificate", "/certificate"),
    ("public key", "/public_key"),
    ("key thumbprint", "/key_thumbprint"),
    ("certificate thumbprint", "/certificate_thumbprint"),
];

/// As [`make`], and the new profile is pinned to the same cluster. Profiles of agents and services
/// are not, so that they keep working after a restore.
pub fn make_for_operator(args: &KeyArgs, output: Output) -> Result<(), Failure> {
    let pin = args.cluster().pin()?;
    make(args, output)?;
    pin.map_or(Ok(()), |pin| profile::write_pin(&args.dir, &pin))
}

/// Makes a private key, its certificate and its public key in a new directory.
pub fn make(args: &KeyArgs, output: Output) -> Result<(), Failure> {
    let cluster = args.cluster().try_profile()?;
    let root = cluster
        .as_ref()
        .map(|cluster| read(&cluster.root))
        .transpose()?;
    let identity = Identity::generate().map_err(Failure::local)?;
    write_identity(&args.dir, &identity)?;
    let key = args.dir.join(IDENTITY_FILE);
    if let (Some(cluster), Some(root)) = (&cluster, root) {
        profile::create(&args.dir, &cluster.endpoints, &root)?;
    }
    output.record(
        &KeyView {
            certificate: certificate_beside(&key),
            public_key: public_key_beside(&key),
            private_key: key,
            key_thumbprint: identity.key_thumbprint().to_string(),
            certificate_thumbprint: identity.certificate_thumbprint().to_string(),
            profile: cluster.is_some(),
        },
        &COLUMNS,
    )?;
    output.note(
        "\nnext: send the public key to a registrar or admin, who registers it with \
         --public-key. Keep the private key on this machine.",
    );
    Ok(())
}
