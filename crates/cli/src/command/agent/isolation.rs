//! The isolation options of `agent run`, and the file in which an agent's options are saved.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    io::Write,
    num::NonZeroU16,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, Notes, Silent, directories};
use chancery_files::{durable, managed};
use chancery_supervisor::{HostPattern, IsolationOptions, PublishedPort};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use toml::{Spanned, Table, Value};

pub(super) const HEADING: &str = "Isolation";

/// The isolation options.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HEADING)]
pub struct IsolationArgs {
    #[command(flatten)]
    access: Access,
    /// Port of the program's server to open at localhost, as PORT or OUTSIDE:INSIDE; repeat for more
    ///
    /// This option is not saved, because two runs cannot publish the same port.
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    publish: Vec<PublishedPort>,
    /// Save these options for the agent's later isolated runs
    ///
    /// The file is in `~/.config/chancery/isolation`, which no isolated program can read or change.
    #[arg(long, value_name = "HOW", value_enum, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "replace")]
    save_isolation: Option<Saving>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Saving {
    /// Replace the saved options (the default)
    Replace,
    /// Add to the saved options
    Add,
}

/// The options that can be saved. The file's keys are the options' names.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Access {
    /// Host or package registry that the program may reach; repeat for more
    ///
    /// A host is `example.com`, `*.example.com` or `10.0.0.5:5432`. The default ports are 80 and
    /// 443. The registries are conda, crates, go, maven, npm, pypi and rubygems. This traffic does
    /// not pass a gateway and is not recorded.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    allow_host: Vec<String>,
    /// TCP port on this machine's loopback interface that the program may reach; repeat for more
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    allow_port: Vec<NonZeroU16>,
    /// File or directory that the program may read; repeat for more
    #[arg(long, value_name = "PATH")]
    allow_read: Vec<PathBuf>,
    /// File or directory that the program may read and write; repeat for more
    #[arg(long, value_name = "PATH")]
    allow_write: Vec<PathBuf>,
    /// Environment variable that the program inherits, as `NAME` or `PREFIX*`; repeat for more
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow_env: Vec<String>,
    /// File, directory or pattern to hide from the program, such as `.env*`; repeat for more
    ///
    /// Patterns are matched when the run starts. `**/.env` matches in every subdirectory, and
    /// `!.env.example` makes an exception.
    #[arg(long, value_name = "PATH")]
    hide: Vec<PathBuf>,
}

impl IsolationArgs {
    /// The values of `--allow-env`, which also applies to a run without isolation.
    pub(crate) fn allowed_variables(&self) -> Result<&[String], Failure> {
        self.access.variables()
    }

    /// The given and the saved options. Saves the options if asked.
    pub fn options(&self, agent: Option<&str>, notes: Notes) -> Result<IsolationOptions, Failure> {
        self.read(agent, self.save_isolation, notes)
    }

    /// Returns the isolation options from the command line, combined with those saved for `agent`.
    /// Unlike `options`, this never saves them and prints no notes.
    pub fn preview(&self, agent: &str) -> Result<IsolationOptions, Failure> {
        self.read(Some(agent), None, &Silent)
    }

    fn read(
        &self,
        agent: Option<&str>,
        saving: Option<Saving>,
        notes: Notes,
    ) -> Result<IsolationOptions, Failure> {
        let mut options = IsolationOptions {
            published: self.publish.clone(),
            ..IsolationOptions::default()
        };
        // They must exist to be hidden. Otherwise a program that can write to a parent could create them.
        let own = ["isolation", "projects", "recipes", ""].into_iter();
        let own = own.filter_map(|it| Some(directories::config()?.join(it)));
        options
            .hidden
            .extend(own.filter(|it| it.is_dir() || durable::create_private_directory(it).is_ok()));
        let file = agent.and_then(saved_file);
        self.access.add_to(&mut options)?;
        let Some(file) = file else {
            if self.save_isolation.is_some() {
                return Err(Failure::usage("there is no directory for saved options")
                    .next("set HOME or XDG_CONFIG_HOME"));
            }
            if agent.is_none() {
                notes.note("saved isolation options apply only if you name the agent");
            }
            return Ok(options);
        };
        // Without the lock, concurrent runs would drop each other's additions.
        let lock = |_| managed::lock(&file.with_file_name(".lock"));
        let _lock = saving.map(lock).transpose()?;
        let mut saved = Access::default();
        if self.save_isolation != Some(Saving::Replace) {
            chancery_project::check_own_file(&file)?;
            let loaded = Access::load(&file).and_then(|it| it.add_to(&mut options).map(|()| it));
            saved = loaded.map_err(|failure| {
                Failure::usage(format_args!("`{}`: {}", file.display(), failure.message))
                    .next("correct the file, or replace it with --save-isolation")
            })?;
        }
        if saving.is_some() {
            saved.extend(&self.access)?;
            let mut dropped = Access::load(&file).unwrap_or_default().hide;
            dropped.retain(|it| !saved.hide.contains(it));
            for path in dropped {
                notes.note_always(&format!(
                    "warning: `{}` is no longer hidden, because the saved options were replaced. To add to them, use --save-isolation=add",
                    path.display()
                ));
            }
            saved.save(&file)?;
            notes.note(&format!(
                "Saved the isolation options in `{}`.",
                file.display()
            ));
        }
        Ok(options)
    }
}

impl Access {
    pub(crate) fn add_to(&self, options: &mut IsolationOptions) -> Result<(), Failure> {
        for host in &self.allow_host {
            let invalid = |error| Failure::usage(format_args!("--allow-host `{host}`: {error}"));
            options
                .hosts
                .push(host.parse::<HostPattern>().map_err(invalid)?);
        }
        options.hosts.extend(
            self.allow_port
                .iter()
                .map(|it| HostPattern::loopback(it.get())),
        );
        options
            .readable
            .extend(self.allow_read.iter().map(|it| expanded(it)));
        options
            .writable
            .extend(self.allow_write.iter().map(|it| expanded(it)));
        let hidden = self.hide.iter().map(|written| {
            let exception = written.as_os_str().as_bytes().strip_prefix(b"!");
            let path = exception.map_or(written.as_os_str(), OsStr::from_bytes);
            (written.display().to_string(), expanded(Path::new(path)))
        });
        options.hidden_patterns.extend(hidden);
        options.variables.extend_from_slice(self.variables()?);
        Ok(())
    }

    fn variables(&self) -> Result<&[String], Failure> {
        let is_invalid = |name: &String| name.is_empty() || name.contains('=');
        if self.allow_env.iter().any(is_invalid) {
            return Err(
                Failure::usage("--allow-env takes a variable's name, without a value")
                    .next("export the variable, and pass only its name"),
            );
        }
        Ok(&self.allow_env)
    }

    /// A relative hidden path stays relative, so that it applies in every project.
    fn extend(&mut self, given: &Self) -> Result<(), Failure> {
        fn add<T: Clone + PartialEq>(list: &mut Vec<T>, items: &[T]) {
            for item in items {
                list.extend((!list.contains(item)).then(|| item.clone()));
            }
        }
        let real = |paths: &[PathBuf]| {
            paths
                .iter()
                .map(|it| real_path(it))
                .collect::<Result<Vec<_>, _>>()
        };
        add(&mut self.allow_host, &given.allow_host);
        add(&mut self.allow_port, &given.allow_port);
        add(&mut self.allow_read, &real(&given.allow_read)?);
        add(&mut self.allow_write, &real(&given.allow_write)?);
        add(&mut self.allow_env, &given.allow_env);
        add(&mut self.hide, &given.hide);
        Ok(())
    }

    fn save(&self, file: &Path) -> Result<(), Failure> {
        let text = toml::to_string(&self).map_err(Failure::local)?;
        let staged = file.with_extension(format!("{}.new", std::process::id()));
        durable::replace(file, &staged, 0o600, |it| it.write_all(text.as_bytes()))
            .map(drop)
            .map_err(|error| {
                Failure::local(format_args!("cannot write `{}`: {error}", file.display()))
            })
    }

    fn load(file: &Path) -> Result<Self, Failure> {
        if !file.exists() {
            return Ok(Self::default());
        }
        let text = fs::read_to_string(file).map_err(Failure::local)?;
        let check = |key: &str, value| Self::of_setting(key, value)?.check();
        for_each_setting(&text, check).map_err(Failure::usage)?;
        toml::from_str(&text).map_err(|error| Failure::usage(error.message()))
    }

    /// Parses one `key = value` of an options file.
    pub(crate) fn of_setting(key: &str, value: Value) -> Result<Self, String> {
        let table = Table::from_iter([(key.to_owned(), value)]);
        table
            .try_into()
            .map_err(|error: toml::de::Error| error.message().to_owned())
    }

    /// Removes the paths that do not exist from `allow_read` and `allow_write`, and returns them.
    pub(crate) fn take_missing(&mut self) -> Vec<PathBuf> {
        let lists = [&mut self.allow_read, &mut self.allow_write].into_iter();
        lists
            .flat_map(|list| list.extract_if(.., |it| !expanded(it).exists()))
            .collect()
    }

    /// Validates options that were read from a file.
    pub(crate) fn check(&self) -> Result<(), String> {
        // Refuse links: an agent may have replaced a saved path with a link to a private file.
        for path in self.allow_read.iter().chain(&self.allow_write) {
            if real_path(path).map_err(|it| it.message)? != expanded(path) {
                return Err(format!(
                    "`{}` is relative or contains a symbolic link",
                    path.display()
                ));
            }
        }
        (self.add_to(&mut IsolationOptions::default())).map_err(|it| it.message)
    }
}

/// Calls `read` with each top-level key and value of the TOML `text`. Errors include the line
/// number.
pub(crate) fn for_each_setting(
    text: &str,
    mut read: impl FnMut(&str, Value) -> Result<(), String>,
) -> Result<(), String> {
    let line = |offset| text.bytes().take(offset).filter(|it| *it == b'\n').count() + 1;
    let settings: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |it| it.start);
        format!("line {}: {}", line(offset), error.message())
    })?;
    settings.into_iter().try_for_each(|(key, value)| {
        let (offset, key) = (key.span().start, key.get_ref());
        read(key, value).map_err(|why| format!("line {}, `{key}`: {why}", line(offset)))
    })
}

/// Replaces a leading `~`, which no shell has expanded in a file or between quotes.
fn expanded(path: &Path) -> PathBuf {
    let home = || std::env::home_dir()?.canonicalize().ok();
    let below = path.strip_prefix("~").ok();
    below
        .and_then(|it| Some(home()?.join(it)))
        .unwrap_or_else(|| path.to_owned())
}

fn real_path(path: &Path) -> Result<PathBuf, Failure> {
    expanded(path)
        .canonicalize()
        .map_err(|error| Failure::usage(format_args!("`{}`: {error}", path.display())))
}

pub(super) fn saved_file(agent: &str) -> Option<PathBuf> {
    Some(
        directories::config()?
            .join("isolation")
            .join(file_name(agent)),
    )
}

/// The same for an agent's name and its SPIFFE ID, in which `+` cannot occur.
pub(super) fn file_name(agent: &str) -> String {
    let in_id = agent
        .strip_prefix("spiffe://")
        .and_then(|it| it.split_once('/'));
    let name = in_id.map_or(agent, |(_, path)| path);
    format!("{}.toml", name.trim_start_matches('/').replace('/', "+"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_an_agent_has_the_same_file() {
        for agent in [
            "team/coder",
            "/team/coder",
            "spiffe://example.org/team/coder",
        ] {
            assert_eq!(file_name(agent), "team+coder.toml");
        }
    }

    #[test]
    fn a_saved_path_that_has_become_a_link_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let [file, cache] = ["coder.toml", "cache"].map(|it| directory.path().join(it));
        fs::create_dir(&cache).unwrap();
        let access = Access {
            allow_write: vec![cache.clone()],
            ..Access::default()
        };
        access.save(&file).unwrap();
        assert_eq!(Access::load(&file).unwrap().allow_write.len(), 1);
        fs::remove_dir(&cache).unwrap();
        std::os::unix::fs::symlink(directory.path(), &cache).unwrap();
        assert!(
            Access::load(&file)
                .unwrap_err()
                .message
                .contains("symbolic link")
        );
    }
}
