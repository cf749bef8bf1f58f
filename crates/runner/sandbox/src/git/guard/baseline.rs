//! A guard's initial state, in a form that can be stored. Paths are bytes, because they need not be UTF-8.

use std::ffi::OsString;

use serde::{Deserialize, Serialize};

use super::Guard;
use crate::{git::hooks, layout::Layout, paths::Identity};

/// What a journal keeps of a [`Guard`] and its layout.
#[derive(Serialize, Deserialize)]
pub(crate) struct Baseline {
    directories: Vec<OsString>,
    configs: Vec<(OsString, Vec<u8>)>,
    pointers: Vec<(OsString, Option<OsString>)>,
    fixed: Vec<(OsString, Identity)>,
    frozen: Vec<(OsString, Files)>,
    protected: Vec<(OsString, Identity)>,
}

type Files = Vec<(OsString, hooks::Content)>;

/// Converts the path in each pair.
fn convert<K: Into<L>, L, V, C: FromIterator<(L, V)>>(
    pairs: impl IntoIterator<Item = (K, V)>,
) -> C {
    pairs
        .into_iter()
        .map(|(path, value)| (path.into(), value))
        .collect()
}

impl Guard {
    pub(crate) fn baseline(&self, layout: &Layout) -> Baseline {
        let mut configs = self.configs.clone();
        configs.retain(|path, _| layout.is_writable(path));
        Baseline {
            directories: self.directories.iter().map(Into::into).collect(),
            configs: convert(configs),
            pointers: convert(
                self.pointers
                    .iter()
                    .map(|(path, to)| (path, to.clone().map(Into::into))),
            ),
            fixed: convert(self.fixed.clone()),
            frozen: convert(
                self.frozen
                    .iter()
                    .map(|(path, files)| (path, convert(files.clone()))),
            ),
            protected: convert(layout.protected.clone()),
        }
    }

    pub(crate) fn restore(baseline: Baseline, layout: &mut Layout) -> Self {
        let Baseline {
            directories,
            configs,
            pointers,
            fixed,
            frozen,
            protected,
        } = baseline;
        layout.protected = convert(protected);
        Self {
            directories: directories.into_iter().map(Into::into).collect(),
            configs: convert(configs),
            pointers: convert(
                pointers
                    .into_iter()
                    .map(|(path, to)| (path, to.map(Into::into))),
            ),
            fixed: convert(fixed),
            frozen: convert(
                frozen
                    .into_iter()
                    .map(|(path, files)| (path, convert(files))),
            ),
            ..Self::default()
        }
    }
}
