//! Tells the cluster which token files the program opens. The other files' tokens are only
//! prefetched, which does not count as use of their grants.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use chancery_client::TokenSource;
use futures::future::join_all;
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Watches a directory of token files.
pub(crate) struct TokenUse {
    directory: PathBuf,
    /// `None` if the directory cannot be watched. Every token then counts as used.
    events: OnceLock<Option<OwnedFd>>,
    /// Each file's source, and whether the file has been opened.
    files: Mutex<BTreeMap<PathBuf, (TokenSource, bool)>>,
}

impl TokenUse {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            events: OnceLock::new(),
            files: Mutex::default(),
        }
    }

    /// Starts to watch. That waits for the first file, because a user has few inotify instances.
    fn is_watching(&self) -> bool {
        let watch = || {
            let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
            inotify::add_watch(&events, &self.directory, WatchFlags::OPEN).ok()?;
            Some(events)
        };
        self.events.get_or_init(watch).is_some()
    }

    /// Makes `source` prefetch its tokens until the file at `path` is opened.
    pub(crate) fn track(&self, path: &Path, source: TokenSource) -> TokenSource {
        let mut files = self.files.lock();
        let is_opened = !self.is_watching() || files.get(path).is_some_and(|it| it.1);
        let source = if is_opened {
            source
        } else {
            source.prefetching()
        };
        files.insert(path.to_owned(), (source.clone(), is_opened));
        source
    }

    /// Runs `access`, in which this process opens the file itself.
    pub(crate) fn ignoring<T>(&self, path: &Path, access: impl FnOnce() -> T) -> T {
        self.drain(None);
        let outcome = access();
        self.drain(Some(path));
        outcome
    }

    /// Reports the files that were opened for the first time.
    pub(crate) async fn report(&self) {
        self.drain(None);
        let opened = Vec::from_iter(
            self.files
                .lock()
                .values()
                .filter(|it| it.1)
                .map(|it| it.0.clone()),
        );
        let mut reports = Vec::new();
        for source in &opened {
            reports.push(source.report_use());
        }
        join_all(reports).await;
    }

    fn drain(&self, ignored: Option<&Path>) {
        let Some(Some(events)) = self.events.get() else {
            return;
        };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        let mut files = self.files.lock();
        while let Ok(event) = reader.next() {
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                files.values_mut().for_each(|it| it.1 = true);
            }
            let path = event
                .file_name()
                .map(|it| self.directory.join(OsStr::from_bytes(it.to_bytes())));
            if path.as_deref() != ignored
                && let Some(file) = path.and_then(|it| files.get_mut(&it))
            {
                file.1 = true;
            }
        }
    }
}
