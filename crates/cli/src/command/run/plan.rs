//! The plans that the user has confirmed. No isolated program can read or change their files.

use std::{
    collections::BTreeMap,
    fmt,
    fs::{self, File},
    path::PathBuf,
    time::SystemTime,
};

use chancery_admin::{Failure, directories};
use chancery_files::managed::{create_private_directory, replace_public};
use chancery_supervisor::REGISTRIES;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::output::Output;

/// What one program may do in one project, at one cluster.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Plan {
    pub(super) directory: PathBuf,
    /// The recipe's name.
    pub(super) program: String,
    pub(super) profile: PathBuf,
    /// The person for whom the agent runs. The plan then grants nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) person: Option<String>,
    /// The agent's name.
    pub(super) agent: String,
    /// The repository's directory, which all of its worktrees can write to.
    pub(super) git_directory: Option<PathBuf>,
    /// The directory's inode and creation time, by which it is recognized after a move.
    pub(super) identity: Option<(u64, SystemTime)>,
    /// The project's remote at the time, as `HOST/OWNER/NAME`.
    pub(super) remote: Option<String>,
    pub(super) recipe_digest: String,
    pub(super) choices: Choices,
    /// Empty for a subscription.
    pub(super) models: Vec<Grant>,
    pub(super) repository: Option<Grant>,
    /// The hosts besides the registries.
    pub(super) hosts: Vec<String>,
    /// For each connection with a key from the environment: its revision then, and the key's digest.
    pub(super) keys: BTreeMap<String, (u64, String)>,
    /// Whether the set-up has finished.
    pub(super) is_complete: bool,
}

/// The options that later runs remember.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Choices {
    pub(super) model: ModelChoice,
    pub(super) repository: RepositoryChoice,
    pub(super) has_no_registries: bool,
    pub(super) records_command: bool,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum ModelChoice {
    #[default]
    Automatic,
    Subscription,
    Apis(Vec<String>),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum RepositoryChoice {
    #[default]
    Remote,
    Nothing,
    Named(String),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) connection: String,
    pub(super) rules: String,
}

impl fmt::Display for Grant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "connection:{} {}", self.connection, self.rules)
    }
}

pub(super) fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

fn directory() -> Result<PathBuf, Failure> {
    let config = directories::config().ok_or_else(|| {
        Failure::usage("there is no directory for plans").next("set HOME or XDG_CONFIG_HOME")
    })?;
    Ok(config.join("projects"))
}

impl Plan {
    pub(super) fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.models.iter().chain(&self.repository)
    }

    pub(super) fn is_subscription(&self) -> bool {
        match self.person {
            Some(_) => self.choices.model == ModelChoice::Subscription,
            None => self.models.is_empty(),
        }
    }

    pub(super) fn registries(&self) -> impl Iterator<Item = &str> {
        let all = REGISTRIES.iter().map(|it| it.0);
        all.filter(|_| !self.choices.has_no_registries)
    }

    pub(super) fn all_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts
            .iter()
            .map(String::as_str)
            .chain(self.registries())
    }

    pub(super) fn load_all() -> Result<Vec<Self>, Failure> {
        let entries = directory()?.read_dir().into_iter().flatten().flatten();
        let files = entries.map(|it| it.path());
        let load = |file: PathBuf| {
            let bytes = fs::read(&file).map_err(|it| it.to_string());
            let plan =
                bytes.and_then(|it| serde_json::from_slice(&it).map_err(|it| it.to_string()));
            plan.map_err(|why| {
                Failure::local(format_args!("the plan `{}`: {why}", file.display()))
                    .next("delete the file. Its project then gets a new plan")
            })
        };
        (files.filter(|it| it.extension().is_some_and(|it| it == "json")))
            .map(load)
            .collect()
    }

    pub(super) fn save(&self) -> Result<(), Failure> {
        let key = serde_json::to_string(&(&self.directory, &self.program, &self.profile));
        let key = digest(&key.map_err(Failure::local)?);
        let name = (self.person.as_ref()).map_or_else(
            || self.agent.clone(),
            |it| format!("person-{:.12}", digest(it)),
        );
        let file = directory()?.join(format!("{name}-{key:.12}.json"));
        let text = serde_json::to_string_pretty(self).map_err(Failure::local)?;
        Ok(replace_public(&file, text.as_bytes())?)
    }

    /// Lets one command at a time make a plan.
    pub(super) fn lock(output: Output) -> Result<File, Failure> {
        let directory = directory()?;
        create_private_directory(&directory)?;
        let file = File::create(directory.join("lock")).map_err(Failure::local)?;
        if file.try_lock().is_err() {
            output.note("waiting for another `chancery run`, which is showing its plan");
            file.lock().map_err(Failure::local)?;
        }
        Ok(file)
    }
}
