//! The directory in which an instance keeps its identity, its tokens and its certificate.

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};

use chancery_admin::{Failure, profile::IDENTITY_FILE};
use chancery_client::{CLIENT_FILE, Client, Config, Identity, Profile, RetryPolicy};
use chancery_credential::SecretHash;
use chancery_files::managed::create_private_directory;
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
    process::geteuid,
};
use zeroize::Zeroizing;

/// How often to retry the enrolment lock while another run holds it.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The longest parent of a socket's directory. A socket's whole path is limited to 107 bytes.
const MAX_SOCKET_PARENT: usize = 107 - "/chancery-agent-0123456789abcdef/socket".len();

/// The directory of the instance: its profile and its tokens.
pub struct InstanceDir {
    pub path: PathBuf,
    pub is_temporary: bool,
    /// systemd-tmpfiles does not clean a locked directory (tmpfiles.d(5)).
    _lock: Option<std::fs::File>,
}

impl InstanceDir {
    pub fn of(given: Option<&Path>) -> Result<Self, Failure> {
        match given {
            Some(given) => Self::create(given, false),
            // The runtime directory is in memory, and this directory holds a private key.
            None => Self::in_runtime_directory()
                .map_or_else(|| Self::temporary(&std::env::temp_dir()), Ok),
        }
    }

    /// A temporary directory for the socket and the CA bundles. If possible it is outside the
    /// runtime directory, which is removed when the user logs out.
    pub fn for_socket() -> Result<Self, Failure> {
        match std::path::absolute(std::env::temp_dir()) {
            Ok(parent) if parent.as_os_str().len() <= MAX_SOCKET_PARENT => {
                Self::temporary(&parent).or_else(|_| Self::of(None))
            }
            _ => Self::of(None),
        }
    }

    fn in_runtime_directory() -> Option<Self> {
        Self::temporary(&own_runtime_directory()?).ok()
    }

    fn temporary(parent: &Path) -> Result<Self, Failure> {
        let mut random = [0; 4];
        getrandom::fill(&mut random).map_err(Failure::local)?;
        let name = format!("{}{}", temporary_prefix(run_id()?), hex::encode(random));
        Self::create(&parent.join(name), true)
    }

    fn create(path: &Path, is_temporary: bool) -> Result<Self, Failure> {
        let path = std::path::absolute(path).map_err(Failure::local)?;
        create_private_directory(&path)?;
        let directory = std::fs::File::open(&path).ok();
        Ok(Self {
            path,
            is_temporary,
            _lock: directory.filter(|it| flock(it, FlockOperation::NonBlockingLockShared).is_ok()),
        })
    }

    /// The path, if the directory is removed at exit.
    pub fn temporary_path(&self) -> Option<&Path> {
        self.is_temporary.then_some(&self.path)
    }
}

/// The random ID of this process's run.
pub(crate) fn run_id() -> Result<&'static str, Failure> {
    static ID: LazyLock<Result<String, getrandom::Error>> =
        LazyLock::new(|| Ok(format!("{:08x}", getrandom::u32()?)));
    ID.as_deref().map_err(Failure::local)
}

/// How the names of a run's temporary directories begin.
pub(crate) fn temporary_prefix(run: &str) -> String {
    format!("chancery-agent-{run}")
}

/// The directories in which this process may create temporary ones.
pub(crate) fn temporary_parents() -> Vec<PathBuf> {
    let temporary = std::path::absolute(std::env::temp_dir()).ok();
    temporary
        .into_iter()
        .chain(own_runtime_directory())
        .collect()
}

/// `XDG_RUNTIME_DIR`, unless it belongs to another user: `su` and `runuser` keep the variable.
fn own_runtime_directory() -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?);
    let is_own = path.metadata().ok()?.uid() == geteuid().as_raw();
    (path.is_absolute() && is_own).then_some(path)
}

impl InstanceDir {
    /// Locks the directory until the returned file is closed. If two processes claimed exclusive
    /// use of one key, the cluster would treat that as theft.
    pub fn lock_exclusive(&self) -> Result<std::fs::File, Failure> {
        let path = self.path.join(".workload");
        let failed = |error: std::io::Error| Failure::of_file(&path, error);
        let file = open_lock_file(&path).map_err(failed)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            Failure::local(format_args!(
                "another process has exclusive use of the key in `{}`",
                self.path.display()
            ))
            .next("stop the other process that uses the key, or use a different directory")
        })?;
        Ok(file)
    }

    /// Refuses a directory whose key a workload agent uses exclusively, because the cluster would
    /// treat this process's calls as theft.
    pub(crate) fn check_not_owned(&self) -> Result<(), Failure> {
        if !self.path.join(EXCLUSIVE_PROFILE_FILE).exists() {
            return Ok(());
        }
        Err(Failure::usage(format_args!(
            "only `chancery workload` may use the key in `{}`",
            self.path.display()
        ))
        .next(
            "use a different directory, or have the program get its tokens from the workload \
         agent's socket",
        ))
    }
}

impl Drop for InstanceDir {
    fn drop(&mut self) {
        if self.is_temporary {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// The agent instance that this process authenticates as.
#[derive(Clone)]
pub struct Instance {
    /// The directory with the instance's key and profile.
    pub home: PathBuf,
    /// The secret that identifies this run to the cluster. Set only for exclusive use of the key.
    pub(crate) run: Option<Arc<Zeroizing<String>>>,
    /// The paths that an isolated program may write to. No file is reloaded from them, because the
    /// program could have changed it.
    pub(crate) writable: Vec<PathBuf>,
}

/// The profile's file name when its key is for exclusive use. Other commands and SDKs do not look
/// for this name; their first call would suspend the instance.
pub(crate) const EXCLUSIVE_PROFILE_FILE: &str = "own.toml";

impl Instance {
    /// An instance with exclusive use of its key, unless `home` already has a shared profile.
    pub fn exclusive_unless_shared(home: &Path) -> Result<Self, Failure> {
        Self::in_home(home, !home.join(CLIENT_FILE).exists())
    }

    /// Whether there is a profile from an earlier run.
    pub(crate) fn has_saved_profile(&self) -> bool {
        self.home.join(EXCLUSIVE_PROFILE_FILE).exists() || self.home.join(CLIENT_FILE).exists()
    }

    /// Renames the profile to [`EXCLUSIVE_PROFILE_FILE`], so that other programs do not find it.
    pub(crate) fn hide(&self) -> Result<(), Failure> {
        let (from, to) = (
            self.home.join(CLIENT_FILE),
            self.home.join(EXCLUSIVE_PROFILE_FILE),
        );
        chancery_files::durable::rename(&from, &to).map_err(|error| Failure::of_file(&from, error))
    }

    pub(crate) fn in_home(home: &Path, is_exclusive: bool) -> Result<Self, Failure> {
        let mut random = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *random).map_err(Failure::local)?;
        let secret = || Arc::new(Zeroizing::new(hex::encode(*random)));
        Ok(Self {
            home: home.to_owned(),
            run: is_exclusive.then(secret),
            writable: Vec::new(),
        })
    }

    /// A client with the key that is in the directory now.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let run = self.run.as_ref().map(|secret| secret.as_str());
        let own = self.home.join(EXCLUSIVE_PROFILE_FILE);
        if !own.exists() {
            return Client::from_profile_of_run(&self.home, run).map_err(Failure::local);
        }
        let text = chancery_files::managed::read(&own)?;
        let profile = Profile::parse(&text).map_err(Failure::local)?;
        let identity =
            Identity::from_file(&self.home.join(IDENTITY_FILE)).map_err(Failure::local)?;
        let root = self.home.join(profile.root);
        Client::new(Config {
            endpoints: profile.endpoints,
            root: chancery_files::managed::read(&root)?,
            identity: Some(match run {
                Some(secret) => identity.of_run(secret),
                None => identity,
            }),
            retry: RetryPolicy::default(),
        })
        .map(|client| {
            client
                .following_root(root)
                .following_membership(Some(&self.home))
        })
        .map_err(Failure::local)
    }

    /// The hash of the secret of this run.
    pub(crate) fn run_hash(&self) -> Option<SecretHash> {
        let secret = self.run.as_ref()?;
        Some(SecretHash::of_secret(secret))
    }
}

/// Opens a lock file without truncating it, in case the user has a file of that name.
pub(crate) fn open_lock_file(path: &Path) -> std::io::Result<std::fs::File> {
    std::fs::File::options()
        .create(true)
        .append(true)
        .open(path)
}

/// Takes the lock that serializes enrolments in the directory. Closing the file releases it.
pub(crate) async fn lock_enrolment(home: &Path) -> Result<std::fs::File, Failure> {
    let path = home.join(".turn");
    let failed = |error: std::io::Error| {
        Failure::of_file(&path, error).next("set --dir to a directory that you can write to")
    };
    let file = open_lock_file(&path).map_err(failed)?;
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != Errno::WOULDBLOCK {
            return Err(failed(error.into()));
        }
        tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
    }
    Ok(file)
}
