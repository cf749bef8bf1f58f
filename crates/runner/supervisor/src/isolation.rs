//! Decides which files and environment variables an isolated program gets.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use chancery_admin::{
    Failure, Notes, directories, local_runs,
    profile::{IDENTITY_FILE, ROOT_FILE},
};
use chancery_client::{CLIENT_FILE, PlatformAccess, reasons::ReasonCode};
use chancery_credential::JOIN_TOKEN_PREFIX;
use chancery_files::managed::create_private_directory;
use chancery_proxy::HostPattern;
use chancery_sandbox::SandboxSpec;
use glob::{MatchOptions, Pattern};

use crate::{
    EnrolmentOptions, InstanceDir, PublishedPort, Questions, program::Launcher, recipe::Recipe,
    svid::SVID_KEY_FILE, writable,
};

/// The variables that every program inherits: the user, the locale, the terminal and toolchains.
const INHERITED: &str = "HOME LOGNAME PATH PWD SHELL USER \
    DO_NOT_TRACK LANG LANGUAGE LC_* TZ \
    CI CLICOLOR* COLORFGBG COLORTERM COLUMNS EDITOR FORCE_COLOR INFOPATH LESS LESSCHARSET LINES LOCPATH \
    LS_COLORS MANPAGER MANPATH NO_COLOR PAGER TERM TERMINFO TERMINFO_DIRS TERM_PROGRAM* VISUAL VTE_VERSION \
    EMAIL GIT_AUTHOR_* GIT_COMMITTER_* GIT_EDITOR GIT_LFS_SKIP_SMUDGE GIT_PAGER GIT_SEQUENCE_EDITOR \
    CC CFLAGS CPPFLAGS CXX CXXFLAGS LDFLAGS NODE_PATH PKG_CONFIG_PATH RUSTFLAGS SOURCE_DATE_EPOCH \
    CONDA_PREFIX GOROOT JAVA_HOME LD_LIBRARY_PATH NVM_DIR PYENV_ROOT PYENV_VERSION PYTHONPATH \
    PYTHONUNBUFFERED RUSTUP_HOME RUSTUP_TOOLCHAIN VIRTUAL_ENV VOLTA_HOME";

/// The directory of the agents' private home directories, in the state directory.
const HOMES: &str = "homes";

/// The entries that mark a profile, a key pair, a CA, a node and a gateway.
const SECRET_DIRECTORIES: [&[&str]; 9] = [
    &[CLIENT_FILE, ROOT_FILE],
    &[IDENTITY_FILE],
    &["login.key"],
    &["login.json", ROOT_FILE],
    &["root.key", ROOT_FILE],
    &["workload-root.key"],
    &["peer.key", "server.key"],
    &["sealing-keys"],
    // The directory of `chancery dev` or `chancery start`.
    &["ca", "node", "profile"],
];
/// How an enrolment secret, a join token, a backup key and a sealing key begin.
const SECRET_PREFIXES: [&str; 4] = [
    "chancery-enrolment-",
    JOIN_TOKEN_PREFIX,
    "AGE-SECRET-KEY-",
    "CHANCERY-SECRET-SEALING-KEY-",
];
/// The key files that can be outside the directories above.
const SECRET_NAMES: [&str; 5] = [
    "checkpoint.key",
    "issuing-ca.key",
    "peer.key",
    "root.key",
    SVID_KEY_FILE,
];

/// What an isolated program may use besides its grants and the working directory.
#[derive(Clone, Default)]
pub struct IsolationOptions {
    pub readable: Vec<PathBuf>,
    pub writable: Vec<PathBuf>,
    /// Paths to hide even inside a shared directory.
    pub hidden: Vec<PathBuf>,
    /// Further such paths, which may be patterns. Each comes with the text that the user wrote, in
    /// which a leading `!` makes it an exception.
    pub hidden_patterns: Vec<(String, PathBuf)>,
    /// Names of variables to inherit. A final `*` matches any ending.
    pub variables: Vec<String>,
    pub hosts: Vec<HostPattern>,
    pub published: Vec<PublishedPort>,
    /// Brings the user's settings along, and ends the program at an exhausted budget.
    pub recipe: Option<Recipe>,
    /// Like `hidden_patterns`, but without a warning if nothing matches.
    pub optional_patterns: Vec<(String, PathBuf)>,
    /// Whether the program gets filtered copies of the package managers' settings.
    pub has_package_settings: bool,
    /// Whether the user has already been told how their tools behave differently in the sandbox, in
    /// the plan that `chancery run` asked them to confirm. If false, the run prints those
    /// differences as warnings.
    pub is_planned: bool,
    /// Whether pnpm's `auth.ini` and global packages stay outside, because the user has not agreed to
    /// share them.
    pub withholds_pnpm_files: bool,
    /// Runs the user's package managers to find out which registries they use. A public registry in
    /// `hosts` is then blocked if a package manager might ask it for one of the user's private
    /// packages.
    pub questions: Option<Arc<Questions>>,
    /// The project directories for which the user has confirmed a `chancery run` plan. Agents can
    /// write to them.
    pub projects: Vec<PathBuf>,
    /// The SHA-256 digests of the API keys that `chancery run` has stored, in hexadecimal.
    pub key_digests: Vec<String>,
    /// The files in which `chancery run` has found one of those keys.
    pub api_key_files: Vec<PathBuf>,
}

/// Whether a value of `--allow-env`, which is `NAME` or `PREFIX*`, matches a variable.
pub(crate) fn matches_variable(pattern: &str, name: &OsStr) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.as_encoded_bytes().starts_with(prefix.as_bytes()),
        None => name == pattern,
    }
}

impl IsolationOptions {
    /// Whether the program inherits this variable.
    #[must_use]
    pub fn passes(&self, name: &OsStr) -> bool {
        let mut patterns = self
            .variables
            .iter()
            .map(String::as_str)
            .chain(INHERITED.split(' '));
        patterns.any(|pattern| matches_variable(pattern, name))
    }

    /// Whether the resolved path `real` is in Chancery's state directory, or matches a path or
    /// pattern that the user hides. Exceptions (`!` patterns) are ignored.
    pub(crate) fn hides(&self, real: &Path) -> bool {
        let here = env::current_dir().unwrap_or_default();
        let options = MatchOptions {
            require_literal_separator: true,
            ..MatchOptions::new()
        };
        let patterns = self.hidden_patterns.iter();
        let patterns = patterns.chain(&self.optional_patterns);
        let patterns = patterns.filter(|it| !it.0.starts_with('!'));
        let own = directories::state();
        let mut hidden = (patterns.map(|it| &it.1).chain(&self.hidden)).chain(&own);
        hidden.any(|path| {
            let path = here.join(path);
            let pattern = path.to_str().and_then(|text| Pattern::new(text).ok());
            let is_match = |it: &Path| {
                pattern
                    .as_ref()
                    .is_some_and(|own| own.matches_path_with(it, options))
            };
            real.starts_with(path.canonicalize().unwrap_or(path)) || real.ancestors().any(is_match)
        })
    }

    /// Limits what `command` inherits. Call it before setting any variable.
    pub(crate) fn filter_environment(&self, command: &mut Command) {
        command
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| self.passes(name)));
        command.envs(env::home_dir().map(|home| ("HOME", home)));
    }

    /// The host's paths that the program may write to.
    pub(crate) fn writable_paths(&self) -> Vec<PathBuf> {
        let homes = directories::state().map(|it| it.join(HOMES));
        let others = homes.into_iter().chain(env::current_dir());
        others.chain(self.writable.clone()).collect()
    }

    /// Describes the sandbox's file system without reference to a particular agent. The directory
    /// that contains all agents' homes is used in place of one agent's home.
    pub fn spec(&self) -> Result<SandboxSpec, Failure> {
        let directory = env::current_dir()
            .map_err(|error| Failure::local(format_args!("the working directory: {error}")))?;
        let absolute = |paths: &[PathBuf]| -> Vec<PathBuf> {
            paths.iter().map(|it| directory.join(it)).collect()
        };
        let (home, state) = (env::home_dir()
            .filter(|it| is_below_root(it))
            .zip(directories::state()))
        .ok_or_else(|| {
            Failure::usage("isolation needs a home directory")
                .next("set HOME to a directory that you own")
        })?;
        let homes = state.join(HOMES);
        let optional = self.optional_patterns.iter().map(|(text, it)| {
            let sign = if text.starts_with('!') { "!" } else { "" };
            (sign.to_owned(), it.clone())
        });
        let patterns = self.hidden_patterns.iter().cloned().chain(optional);
        let mut projects = writable::recorded()?;
        projects.add(self.projects.iter().chain(&self.writable_paths()));
        projects.allow_links_to(&absolute(&self.readable));
        let temporary = ["TMPDIR", "XDG_RUNTIME_DIR"]
            .into_iter()
            .filter_map(directory_in);
        let secret_directories = SECRET_DIRECTORIES
            .iter()
            .map(|names| names.iter().map(|&it| it.to_owned()).collect());
        Ok(SandboxSpec {
            directory: directory.clone(),
            home: Some((home, homes.clone())),
            projects,
            key_digests: self.key_digests.clone(),
            api_key_files: self.api_key_files.clone(),
            writable: absolute(&self.writable),
            readable: absolute(&self.readable),
            // Other runs keep their keys there.
            temporary: temporary.filter(|it| it.is_dir()).collect(),
            hidden: absolute(
                &[
                    self.hidden.clone(),
                    vec![homes],
                    Vec::from_iter(directories::runs()),
                    Vec::from_iter(local_runs::directory()),
                    Vec::from_iter(directories::personal_cluster()),
                ]
                .concat(),
            ),
            hidden_patterns: Vec::from_iter(patterns.map(|(text, it)| (text, directory.join(it)))),
            secret_directories: secret_directories.collect(),
            secret_prefixes: SECRET_PREFIXES.map(str::to_owned).to_vec(),
            secret_names: SECRET_NAMES.map(str::to_owned).to_vec(),
            git_variables: git_variables(),
            ..SandboxSpec::default()
        })
    }

    /// Plans the file system. Creates the agent's home directory at its first run.
    pub(crate) fn plan(
        &self,
        principal: &str,
        enrolment: &EnrolmentOptions,
        notes: Notes,
    ) -> Result<SandboxSpec, Failure> {
        let mut plan = self.spec()?;
        let (home, homes) = plan.home.take().unwrap_or_default();
        // A SPIFFE ID has no `+`.
        let private = homes.join(
            principal
                .trim_start_matches("agent:")
                .trim_start_matches("spiffe://")
                .replace('/', "+"),
        );
        if !private.exists() {
            create_private_directory(&private).map_err(|error| {
                Failure::local(error)
                    .next("set XDG_STATE_HOME to a directory that you can write to")
            })?;
        }
        plan.home = Some((home.clone(), private));
        let files = enrolment_files(enrolment).into_iter();
        plan.hidden.extend(files.map(|it| plan.directory.join(it)));
        if let Some(top) = unshared_repository(&plan).filter(|it| !home.starts_with(it)) {
            notes.note(&format!(
                "the program sees only this part of the git repository. To let it use git, pass --allow-write {}",
                top.display()
            ));
        }
        Ok(plan)
    }
}

fn is_below_root(path: &Path) -> bool {
    path.is_absolute() && path.parent().is_some()
}

fn directory_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .map(PathBuf::from)
        .filter(|it| is_below_root(it))
}

/// The files with which this process enrols the instance.
fn enrolment_files(options: &EnrolmentOptions) -> Vec<PathBuf> {
    let profile = options.cluster.try_profile().ok().flatten();
    let access = options
        .identity_provider
        .as_deref()
        .and_then(|it| chancery_files::managed::read(it).ok());
    let files = [
        options.cluster.profile(),
        profile.and_then(|it| it.identity),
        env::var_os("CHANCERY_PASSPHRASE_FILE").map(PathBuf::from),
        options.secret.clone(),
        options.identity_provider.clone(),
        access.and_then(|it| Some(PlatformAccess::parse(&it).ok()?.token_file)),
    ];
    files
        .into_iter()
        .flatten()
        .filter(|it| it.exists())
        .collect()
}

/// The top of the repository around the working directory, if the program cannot see it.
fn unshared_repository(plan: &SandboxSpec) -> Option<&Path> {
    let top = plan
        .directory
        .ancestors()
        .find(|it| it.join(".git").exists())?;
    let named = plan.writable.iter().chain(&plan.readable);
    let is_named = named
        .filter_map(|it| it.canonicalize().ok())
        .any(|it| top.starts_with(it));
    (top != plan.directory && !is_named).then_some(top)
}

/// The variables that choose git's configuration. The program does not inherit them.
fn git_variables() -> Vec<(String, String)> {
    let variables = env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    variables
        .filter(|(name, _)| name == "XDG_CONFIG_HOME" || name.starts_with("GIT_CONFIG_"))
        .collect()
}

/// Finds out whether isolation works on this machine, by running this binary in a sandbox.
pub fn check_isolation() -> Result<(), Failure> {
    let directory = InstanceDir::for_socket()?;
    let binary = env::current_exe().map_err(Failure::local)?;
    let (mut command, sandbox) =
        Launcher::new(false).isolated(&[binary.into(), "--version".into()])?;
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    drop(command);
    let mut helper = spawned.map_err(Failure::local)?;
    let started = sandbox.start(&SandboxSpec {
        directory: directory.path.clone(),
        ports: vec![443],
        ..SandboxSpec::default()
    });
    let started = started.and_then(move |_| sandbox.release(|_| {}));
    let status = helper.wait().map_err(Failure::local)?;
    started.map_err(cannot_isolate)?;
    match status.success() {
        true => Ok(()),
        false => Err(Failure::local(format_args!(
            "an isolated test program failed with {status}"
        ))),
    }
}

pub(crate) fn cannot_isolate(error: chancery_sandbox::Error) -> Failure {
    let mut failure = Failure::local(format_args!(
        "cannot isolate the program: {}",
        error.message
    ));
    if error.is_unavailable {
        failure.reason = ReasonCode::ISOLATION_UNAVAILABLE.into();
    }
    failure.next(error.remedy)
}
