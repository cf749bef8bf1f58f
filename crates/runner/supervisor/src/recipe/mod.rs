//! Recipes: what a coding agent needs, as data. docs/reference/recipes.md describes the format.

mod install;
mod references;
mod secrets;
mod settings;
mod survey;
mod tree;

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs,
    path::{Component, Path, PathBuf},
};

use chancery_admin::{Failure, directories};
use chancery_proxy::HostPattern;
use serde::{Deserialize, de::IgnoredAny};
use sha2::{Digest, Sha256};

use self::settings::{Format, Settings};
pub use self::survey::{Survey, short};
use crate::command_line::programs;

pub const BUILT_IN: [(&str, &str); 5] = [
    ("aider", include_str!("../../recipes/aider.toml")),
    ("claude", include_str!("../../recipes/claude.toml")),
    ("codex", include_str!("../../recipes/codex.toml")),
    ("gemini", include_str!("../../recipes/gemini.toml")),
    ("opencode", include_str!("../../recipes/opencode.toml")),
];

/// One program's recipe. Its paths begin with `~/`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Recipe {
    #[serde(skip)]
    pub name: String,
    /// The SHA-256 of the user's own file, or empty if there is none.
    #[serde(skip)]
    pub digest: String,
    /// The files and settings that the user agreed to share when `chancery run` showed its plan. If
    /// this is `None`, the run shares none of the files that hooks and settings refer to, and warns
    /// about them.
    #[serde(skip)]
    pub confirmed: Option<Survey>,
    packages: Vec<String>,
    arguments: Vec<String>,
    /// The rules of the grant, by preset.
    pub models: BTreeMap<String, String>,
    pub hosts: Vec<String>,
    /// Repositories at GitHub from which the program itself downloads, as `OWNER/NAME`.
    pub public_repositories: Vec<String>,
    env: Vec<String>,
    set_env: BTreeMap<String, String>,
    share: Vec<String>,
    moved_by: BTreeMap<String, String>,
    settings: BTreeMap<String, Settings>,
    // Users' recipes may have these keys, which have no effect.
    watch: Option<IgnoredAny>,
    watch_env: Option<IgnoredAny>,
    ignore: Option<IgnoredAny>,
    /// The arguments that continue an earlier session.
    pub resume: String,
    pub subscription: Option<Subscription>,
}

/// How the program uses its user's own account instead of an API key.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Subscription {
    signed_in: Vec<SignIn>,
    pub hosts: Vec<String>,
    /// What the user does to sign in.
    pub sign_in: String,
}

/// A variable or a file that shows that the user is signed in.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SignIn {
    variable: String,
    path: String,
    key: String,
    value: Option<String>,
}

impl Recipe {
    pub fn file_of(name: &str) -> Option<PathBuf> {
        Some(directories::config()?.join(format!("recipes/{name}.toml")))
    }

    /// The built-in recipe, overlaid with the user's file. `None` if there is neither.
    pub fn load(name: &str) -> Result<Option<Self>, Failure> {
        let built_in = BUILT_IN.iter().find(|it| it.0 == name).map(|it| it.1);
        let is_present = |it: &PathBuf| !name.contains('/') && it.symlink_metadata().is_ok();
        let Some(file) = Self::file_of(name).filter(is_present) else {
            let recipe = built_in.map(|it| Self::from_texts(name, it, ""));
            return recipe.transpose().map_err(Failure::local);
        };
        let invalid = |why: &str| {
            Failure::usage(format_args!("the recipe `{}`: {why}", file.display()))
                .next("correct it; docs/reference/recipes.md describes the format")
        };
        if !file.is_file() {
            return Err(invalid("it is not a file"));
        }
        let own = chancery_files::managed::read(&file)?;
        let recipe = Self::from_texts(name, built_in.unwrap_or_default(), &own);
        Ok(Some(Self {
            digest: hex::encode(Sha256::digest(&own)),
            ..recipe.map_err(|why| invalid(&why))?
        }))
    }

    /// The built-in recipe of the coding agent that a command line seems to start.
    pub(crate) fn of_command(command: &[OsString]) -> Option<Self> {
        let programs = programs(command);
        let is_named = |name: &String| programs.iter().any(|it| it.0 == name);
        (BUILT_IN.iter())
            // Most programs are in no recipe, and need none parsed.
            .filter(|(name, text)| {
                programs
                    .iter()
                    .any(|it| it.0 == *name || text.contains(it.0))
            })
            .filter_map(|(name, text)| Self::from_texts(name, text, "").ok())
            .find(|it| is_named(&it.name) || it.packages.iter().any(is_named))
    }

    fn from_texts(name: &str, built_in: &str, own: &str) -> Result<Self, String> {
        // This parse has line numbers.
        toml::from_str::<Self>(own).map_err(|error| settings::toml_problem(own, &error))?;
        let mut merged = Format::Toml.read(built_in)?;
        for (path, value) in tree::leaves(&Format::Toml.read(own)?) {
            // A table's heading alone changes nothing.
            if !value.is_mapping() || tree::get(&merged, &path).is_none() {
                tree::put(&mut merged, &path, value);
            }
        }
        let recipe = Self::deserialize(merged).map_err(|error| error.to_string())?;
        recipe.check()?;
        Ok(Self {
            name: name.to_owned(),
            ..recipe
        })
    }

    fn check(&self) -> Result<(), String> {
        let subscription = self.subscription.iter();
        let signed_in = subscription.clone().flat_map(|it| &it.signed_in);
        let sign_in_files = signed_in.filter(|it| it.variable.is_empty());
        let paths = self.settings.keys().chain(&self.share);
        let moved = self.moved_by.keys().filter(|it| *it != "~");
        for path in paths.chain(moved).chain(sign_in_files.map(|it| &it.path)) {
            let mut names = below_home(path).components();
            let is_name = |it: Component<'_>| matches!(it, Component::Normal(_));
            if !names.next().is_some_and(is_name) || !names.all(is_name) {
                return Err(format!("`{path}` must be a path below `~/`, without `..`"));
            }
        }
        for (path, settings) in &self.settings {
            Format::of(path)?;
            if !settings.like.is_empty() && !self.settings.contains_key(&settings.like) {
                return Err(format!(
                    "{path}: `like` must name another file in `settings`"
                ));
            }
            settings.check().map_err(|why| format!("{path}: {why}"))?;
        }
        for host in self
            .hosts
            .iter()
            .chain(subscription.flat_map(|it| &it.hosts))
        {
            (host.parse::<HostPattern>()).map_err(|why| format!("the host `{host}`: {why}"))?;
        }
        let mut names = self.env.iter().chain(self.set_env.keys());
        match names.find(|it| it.is_empty() || it.contains(['=', '\0'])) {
            Some(_) => Err("`env` and `set-env` need names of variables, without `=`".to_owned()),
            None => Ok(()),
        }
    }

    /// Returns the keys in the user's recipe file that are accepted for compatibility, but have no
    /// effect.
    pub fn obsolete_keys(&self) -> Vec<&'static str> {
        let in_project = self.settings.values().find_map(|it| it.in_project);
        let keys = [
            ("watch", self.watch),
            ("watch-env", self.watch_env),
            ("ignore", self.ignore),
            ("in-project", in_project),
        ];
        Vec::from_iter(keys.iter().filter_map(|(key, it)| it.map(|_| *key)))
    }

    /// Adds the recipe's arguments, unless a launcher or a script starts the program.
    pub fn complete(&self, command: &[OsString]) -> Vec<OsString> {
        let mut command = command.to_vec();
        if (command.first()).is_some_and(|it| Path::new(it).ends_with(&self.name)) {
            command.splice(1..1, self.arguments.iter().map(OsString::from));
        }
        command
    }

    /// Whether the user is signed in to a subscription, outside the sandbox.
    pub fn is_signed_in(&self) -> bool {
        let has_key = |it: &SignIn| {
            let text = fs::read_to_string(self.source(&it.path)?).ok()?;
            if it.key.is_empty() {
                return Some(true);
            }
            let content = Format::of(&it.path).and_then(|it| it.read(&text)).ok()?;
            let found = tree::get(&content, it.key.split('.')).filter(|it| !it.is_null())?;
            Some(it.value.is_none() || found.as_str() == it.value.as_deref())
        };
        let mut signs = self.subscription.iter().flat_map(|it| &it.signed_in);
        signs.any(|it| match it.variable.as_str() {
            "" => has_key(it) == Some(true),
            name => env::var_os(name).is_some_and(|it| !it.is_empty()),
        })
    }

    /// The user's files that come along, as the recipe names them.
    fn user_files(&self) -> Vec<&str> {
        let settings = self
            .settings
            .iter()
            .filter(|it| !it.1.keep.is_empty() || !it.1.like.is_empty());
        let settings = settings.filter(|it| !self.share.contains(it.0));
        let paths = settings.map(|it| it.0).chain(&self.share);
        (paths.filter(|it| self.source(it).is_some()))
            .map(String::as_str)
            .collect()
    }

    /// The user's regular file or directory that a path of the recipe stands for, if it exists.
    fn source(&self, path: &str) -> Option<PathBuf> {
        // Check whether an environment variable relocates `path`. `moved_by` maps paths to such
        // variables and is sorted, so searching it backwards finds the longest matching path first.
        let moved = self
            .moved_by
            .iter()
            .rev()
            .find_map(|(directory, variable)| {
                let rest = Path::new(path).strip_prefix(directory).ok()?;
                let mut place = PathBuf::from(env::var_os(variable)?);
                // If the variable relocates a single settings file but its value is a directory,
                // look for the file in that directory.
                if self.settings.contains_key(directory) && place.is_dir() {
                    place.push(Path::new(path).file_name()?);
                }
                place
                    .is_absolute()
                    .then(|| place.iter().chain(rest).collect())
            });
        let in_place = || Some(env::home_dir()?.join(below_home(path)));
        let source: PathBuf = moved.or_else(in_place)?;
        (source.is_file() || source.is_dir()).then_some(source)
    }
}

/// Empty unless the path begins with `~/`.
fn below_home(path: &str) -> &Path {
    Path::new(path.strip_prefix("~/").unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_recipe_is_valid_and_names_presets() {
        let presets = chancery_admin::connection::definition::presets().unwrap();
        for (name, text) in BUILT_IN {
            let recipe = Recipe::from_texts(name, text, "").unwrap();
            assert!(!recipe.models.is_empty(), "{name}");
            for (preset, rules) in &recipe.models {
                assert!(presets.contains_key(preset), "{name}: {preset}");
                let grant = format!("connection:{preset} {rules}");
                grant.parse::<chancery_admin::grant::Grant>().unwrap();
            }
        }
    }

    #[test]
    fn the_users_file_overrides_single_values() {
        let built_in = "hosts = ['a.example']\nenv = ['A']\nmodels = { a = 'one', b = 'two' }";
        let recipe = Recipe::from_texts("x", built_in, "hosts = []\nmodels.b = 'three'").unwrap();
        assert!(recipe.hosts.is_empty());
        assert_eq!(recipe.env, ["A"]);
        assert_eq!(Vec::from_iter(recipe.models.values()), ["one", "three"]);
    }

    #[test]
    fn a_mistake_is_named() {
        for (own, expected) in [
            ("\nhost = []", "line 2: unknown field `host`"),
            ("set-env = 'KEY=hunter2'", "string, expected a map"),
            ("share = ['~/a/../.ssh']", "without `..`"),
            ("share = ['~//etc']", "below `~/`"),
            ("share = ['~/']", "below `~/`"),
            ("[settings.'~/a.ini']", ".json"),
            ("[settings.'~/a.json']\nkeep = ['a.[']", "`a.[`"),
            ("hosts = ['https://a.example']", "expected a host name"),
        ] {
            let problem = Recipe::from_texts("x", "", own).err().unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn a_program_is_recognized_behind_a_launcher() {
        let name = |line: &str| {
            let command = Vec::from_iter(line.split(' ').map(OsString::from));
            Recipe::of_command(&command).map(|it| it.name)
        };
        assert_eq!(name("npx @google/gemini-cli").unwrap(), "gemini");
        assert_eq!(name("/opt/bin/codex exec").unwrap(), "codex");
        assert_eq!(name("python3 claude"), None);
    }
}
