//! Gives pnpm's store the same path inside the sandbox as outside, but with the agent's own
//! content.
//!
//! pnpm records the store's path in `node_modules`, and refuses to add a package if the path
//! changes. By default it would choose a different path in the sandbox, because it cannot make hard
//! links between two mounts.

use std::{
    env,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use chancery_sandbox::{
    SandboxSpec,
    outside::{HomeFile, matches},
};

use super::{
    Setup,
    table::{TABLE, in_home},
};

/// pnpm's settings files (for pnpm 10, and for later releases), each with the start of the line
/// that sets the store's path. The path is set in these files because an environment variable would
/// override a project's own store setting.
const SETTINGS: [(&str, &str); 2] = [
    (".config/pnpm/rc", "store-dir="),
    (".config/pnpm/config.yaml", "storeDir: "),
];

impl Setup<'_> {
    /// Returns the path of the user's pnpm store, if there is one to use. Also shares the user's
    /// globally installed packages read-only.
    pub(super) fn add_pnpm_store(&mut self, plan: &mut SandboxSpec) -> Option<PathBuf> {
        let home = plan.home.clone()?.0;
        let data = env::var_os("PNPM_HOME")
            .map(PathBuf::from)
            .filter(|it| it.is_absolute());
        let data = data.unwrap_or_else(|| TABLE.locate("~/.local/share/pnpm", &home));
        let device = |path: &Path| {
            path.ancestors()
                .find_map(|it| Some(it.metadata().ok()?.dev()))
        };
        let store = match &self.configured_store {
            Some(path) => in_home(path, &home),
            None if device(&data) == device(&plan.directory) => data.join("store"),
            // If the project is on a different file system from pnpm's data directory, pnpm uses a
            // `.pnpm-store` on the project's file system.
            None => (plan.directory.ancestors().map(|it| it.join(".pnpm-store")))
                .find(|it| it.is_dir())?,
        };
        let real = plan.projects.follow(&plan.directory.join(&store))?;
        let is_shared = self.survey.is_toolchain(&real);
        if !real.exists() && (is_shared || plan.projects.command("pnpm").is_none()) {
            return None;
        }
        if data.join("global").exists() && (is_shared || !self.options.withholds_pnpm_files) {
            let mut packages = matches(&store.join("*/links"));
            packages.insert(data.join("global"));
            packages.retain(|it| it.is_absolute() && plan.projects.follow(it).is_some());
            self.survey.taken.extend(packages.clone());
            plan.toolchains.extend(packages);
        }
        let is_writable = match self.survey.is_given(&real) {
            true => plan.projects.contains(&real),
            false => real.starts_with(&self.home) && !is_shared,
        };
        plan.temporary
            .extend((!is_writable).then(|| plan.directory.join(&store)));
        if self.survey.is_given(&self.home.join(SETTINGS[1].0)) {
            self.variables
                .insert("pnpm_config_store_dir".to_owned(), store.clone().into());
        }
        Some(store)
    }
}

/// Configures pnpm in the sandbox to use `store`. Writes the path into the sandbox's copy of each
/// pnpm settings file. If there is no copy, writes it to the settings file in the agent's home.
/// Returns the names of the files there that it left unchanged, because they are not valid UTF-8.
pub(super) fn set_store(store: &Path, home: &Path, plan: &mut SandboxSpec) -> Vec<&'static str> {
    let mut unreadable = Vec::new();
    // A sandbox does not start with a path that is not UTF-8.
    let Some(path) = store.to_str().map(serde_json::Value::from) else {
        return unreadable;
    };
    for (name, start) in SETTINGS {
        let with_store = |text: &str| {
            let others = text
                .lines()
                .filter(|it| *it != "{}" && !it.starts_with(start));
            others.flat_map(|it| [it, "\n"]).collect::<String>() + &format!("{start}{path}\n")
        };
        if let Some((_, text)) = plan.copies.get_mut(&home.join(name)) {
            *text = with_store(text);
        } else if let Some((_, private)) = &plan.home
            && let Ok(file) = HomeFile::at(private, Path::new(name))
        {
            match String::from_utf8(file.read().unwrap_or_default()) {
                Ok(text) if with_store(&text) != text => {
                    drop(file.write(with_store(&text).as_bytes()))
                }
                Ok(_) => {}
                Err(_) => unreadable.push(name),
            }
        }
    }
    unreadable
}
