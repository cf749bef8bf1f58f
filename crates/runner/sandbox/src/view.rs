//! The sandbox layouts in which the user's tools are run to query their settings. These layouts
//! expose nothing that an agent could have written, and all changes in them are discarded.

use std::{ffi::OsString, path::Path};

use serde::{Deserialize, Serialize};

use crate::{
    SandboxSpec, hiding,
    layout::{Layout, Mount},
    paths::{children, resolve},
    system::User,
    toolchains,
};

/// The host directories that are not shared, because the sandbox has its own version of them, or
/// because they hold the sockets of services.
const UNSHARED: [&str; 4] = ["/dev", "/proc", "/run", "/tmp"];

/// Whose settings a tool sees.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum View {
    /// The tool sees the user's home directory and the rest of the machine, read-only.
    User,
    /// The tool sees an otherwise empty home directory with the files that a run shares or copies.
    Run,
}

impl View {
    pub(crate) fn layout(self, plan: &SandboxSpec, user: &User) -> Layout {
        let mut layout = Layout::default();
        layout.add_system(plan, user);
        layout.mounts.remove(Path::new("/dev/tty"));
        let mut readable =
            Vec::from_iter(plan.readable.iter().filter(|path| path.exists()).cloned());
        let home = plan.home.iter().map(|(home, _)| home.clone());
        if self == Self::User {
            let is_shared = |path: &Path| path.is_dir() && !UNSHARED.map(Path::new).contains(&path);
            readable.extend(children(Path::new("/")).filter(|path| is_shared(path)));
            readable.extend(home);
        } else {
            home.for_each(|home| layout.add(&resolve(&home), Mount::Temporary));
        }
        for resolved in readable.iter().map(|path| resolve(path)) {
            if plan.projects.trusts(&resolved) {
                layout.add(&resolved, Mount::ReadOnly);
            }
        }
        toolchains::share(&mut layout, plan, None::<&OsString>);
        let mut hidden = Vec::from_iter(plan.projects.directories().cloned());
        if self == Self::Run {
            let named = [plan.hidden.clone(), hiding::expand(plan, &mut layout)].concat();
            let named = Vec::from_iter(named.iter().map(|path| resolve(path).path));
            hidden.extend(layout.add_settings(plan, &named).secrets);
            hidden.extend(named);
        }
        for path in hidden {
            let is_shown = layout.is_visible(path.parent().unwrap_or(&path)) && path.exists();
            layout
                .mounts
                .retain(|mounted, _| !mounted.starts_with(&path));
            if is_shown {
                layout.mounts.insert(path, Mount::Hidden);
            }
        }
        // Give the tool an empty working directory at the same path as the real one. The path must
        // match, because tools also read settings from the parent directories.
        layout
            .mounts
            .insert(plan.directory.clone(), Mount::Temporary);
        layout
    }
}
