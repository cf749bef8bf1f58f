//! Lets a later process finish the guard's work if the monitor is killed, or the power fails.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    SandboxSpec,
    channel::Warning,
    git::{Baseline, Guard},
    layout::{Layout, Mount},
    paths::{children, printable},
    system::User,
};

const MAX_WAIT: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Paths are bytes, because they need not be UTF-8.
#[derive(Serialize, Deserialize)]
enum Entry {
    Running {
        mounts: Vec<(OsString, Access)>,
        baseline: Box<Baseline>,
    },
    /// The guard has finished, and nobody has seen its warnings.
    Finished(Vec<String>),
}

#[derive(Serialize, Deserialize)]
enum Access {
    ReadOnly,
    Writable,
    Home(OsString),
    Replaced,
}

/// An open journal, which is locked while the monitor lives.
pub(crate) struct Journal {
    path: PathBuf,
    _lock: File,
}

impl Journal {
    /// Returns once the journal is on the disk.
    pub(crate) fn write(path: &Path, layout: &Layout, guard: &Guard) -> io::Result<Self> {
        let mounts = layout.mounts.iter().map(|(path, mount)| {
            let access = match mount {
                Mount::ReadOnly => Access::ReadOnly,
                Mount::Writable => Access::Writable,
                Mount::Home(private) => Access::Home(private.into()),
                _ => Access::Replaced,
            };
            (path.into(), access)
        });
        let entry = Entry::Running {
            mounts: mounts.collect(),
            baseline: Box::new(guard.baseline(layout)),
        };
        let lock = replace(path, &entry)?;
        // The journal's directory is new too.
        for directory in path.ancestors().skip(1).take(2) {
            File::open(directory)?.sync_all()?;
        }
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Removes the journal, unless it has to keep warnings that nobody has seen.
    pub(crate) fn close(self, unseen: &[Warning]) {
        let entry = Entry::Finished(unseen.iter().map(Warning::to_string).collect());
        // If this fails, the next run finds the journal, and repeats the guard's checks.
        let _ = match unseen.is_empty() {
            false => replace(&self.path, &entry).map(drop),
            true => fs::remove_file(&self.path),
        };
    }
}

fn replace(path: &Path, entry: &Entry) -> io::Result<File> {
    let staged = path.with_added_extension("new");
    let mut file = File::create(&staged)?;
    file.lock()?;
    file.write_all(&serde_json::to_vec(entry)?)?;
    file.sync_all()?;
    fs::rename(staged, path)?;
    Ok(file)
}

fn restore(mounts: Vec<(OsString, Access)>, baseline: Baseline) -> (Layout, Guard) {
    let mut layout = Layout::default();
    for (path, access) in mounts {
        let mount = match access {
            Access::ReadOnly => Mount::ReadOnly,
            Access::Writable => Mount::Writable,
            Access::Home(private) => Mount::Home(private.into()),
            Access::Replaced => Mount::Hidden,
        };
        layout.mounts.insert(path.into(), mount);
    }
    let guard = Guard::restore(baseline, &mut layout);
    (layout, guard)
}

/// The other sandboxes whose guards have not finished, as they began.
pub(crate) fn others(plan: &SandboxSpec, layout: &mut Layout) -> Vec<(Layout, Guard)> {
    let mut others = Vec::new();
    for journal in &plan.other_journals {
        match read(journal) {
            Ok(Some(Entry::Running { mounts, baseline })) => {
                others.push(restore(mounts, *baseline));
            }
            Ok(Some(Entry::Finished(_)) | None) => {}
            Err(error) => layout.warn(&format!(
                "`{}` cannot be read ({error}), so another run may have left commands in git's \
                 settings. Check them before you run git",
                journal.display()
            )),
        }
    }
    others
}

/// `None` if the journal has been removed.
fn read(journal: &Path) -> io::Result<Option<Entry>> {
    match fs::read(journal) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

/// Undoes the dangerous changes of a sandbox whose caller has died, removes the journal, and returns the
/// warnings. It waits for a monitor that is still finishing. If the project is absent, as on a drive that
/// is not mounted, the journal stays for up to 30 days.
///
/// This process must have one thread, and enters a user namespace.
///
/// # Errors
/// The journal cannot be read.
pub fn recover(journal: &Path) -> io::Result<Vec<String>> {
    match File::open(journal) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?.lock_shared()?,
    }
    let warnings = match read(journal)? {
        None => return Ok(Vec::new()),
        Some(Entry::Finished(warnings)) => warnings,
        Some(Entry::Running { mounts, baseline }) => {
            // It opens the directories that the program has closed. Otherwise the guard reports them.
            let _ = User::current().enter_namespace();
            let (layout, guard) = restore(mounts, *baseline);
            let gone = layout.writable().filter(|root| !root.exists()).map(|root| {
                printable(&format!(
                    "`{}` no longer exists. If you moved it, check its git settings and hooks",
                    root.display()
                ))
            });
            let is_absent = layout
                .writable()
                .all(|root| children(root).next().is_none());
            let age = journal.metadata()?.modified()?.elapsed();
            if is_absent && age.is_ok_and(|age| age < MAX_WAIT) {
                let is_first_attempt =
                    File::create_new(journal.with_added_extension("waiting")).is_ok();
                return Ok(gone.filter(|_| is_first_attempt).collect());
            }
            gone.chain(guard.finish(&layout).iter().map(Warning::to_string))
                .collect()
        }
    };
    fs::remove_file(journal)?;
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_journal_of_another_run_is_reported_and_a_removed_one_is_not() {
        let temporary = tempfile::tempdir().unwrap();
        let damaged = temporary.path().join("damaged");
        fs::write(&damaged, "{").unwrap();
        let plan = SandboxSpec {
            other_journals: vec![damaged, temporary.path().join("removed")],
            ..SandboxSpec::default()
        };
        let mut layout = Layout::default();
        assert!(others(&plan, &mut layout).is_empty());
        assert_eq!(layout.messages.len(), 1);
    }
}
