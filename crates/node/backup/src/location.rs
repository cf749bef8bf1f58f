//! The location of a backup: a file, standard input and output, or a bucket.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, BufWriter, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    str::FromStr,
};

use chancery_files::durable;
use chancery_s3::{Object, Reader, Uploader};
use jiff::Timestamp;
use tokio::runtime::Handle;

use crate::error::BackupError;

/// Where a backup is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    /// `-`: standard input or output.
    Standard,
    /// A file, or a directory in which each backup gets a name of its own.
    File(PathBuf),
    /// `s3://BUCKET/KEY`. With a slash at its end it is a prefix, below which each backup gets a
    /// name of its own.
    Bucket(Object),
}

impl FromStr for BackupLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" => Err(
                "the backup location must be a file, a directory, `-`, or s3://BUCKET/KEY"
                    .to_owned(),
            ),
            "-" => Ok(Self::Standard),
            text if text.starts_with("s3://") => text.parse().map(Self::Bucket),
            text if text.contains("://") => {
                Err("the only supported URL form is s3://BUCKET/KEY".to_owned())
            }
            path => Ok(Self::File(path.into())),
        }
    }
}

impl BackupLocation {
    /// Starts writing a backup that was taken at `time_ms`. Call it on a thread that may block;
    /// `runtime` does the network I/O.
    ///
    /// # Errors
    /// The destination already exists or cannot be written.
    pub fn create(&self, time_ms: u64, runtime: &Handle) -> Result<Sink, BackupError> {
        match self {
            Self::Standard => Ok(Sink::Standard(io::stdout())),
            Self::File(path) => {
                let path = if path.is_dir() {
                    path.join(name(time_ms))
                } else {
                    path.clone()
                };
                NewFile::create(path).map(Sink::File)
            }
            Self::Bucket(object) => {
                let uploader = Uploader::begin(object, &name(time_ms), runtime.clone())?;
                Ok(Sink::Bucket(Box::new(uploader)))
            }
        }
    }

    /// Opens the backup at this location. It blocks, like [`create`](Self::create).
    ///
    /// # Errors
    /// It cannot be read.
    pub fn open(&self, runtime: &Handle) -> Result<Box<dyn BufRead>, BackupError> {
        match self {
            Self::Standard => Ok(Box::new(BufReader::new(io::stdin()))),
            Self::File(path) => {
                let file = File::open(path).and_then(|file| {
                    if file.metadata()?.is_dir() {
                        return Err(io::Error::other(
                            "the path is a directory: specify a backup file in that directory",
                        ));
                    }
                    Ok(file)
                });
                let file = file.map_err(|error| at(path, &error))?;
                Ok(Box::new(BufReader::with_capacity(1 << 20, file)))
            }
            Self::Bucket(object) => Ok(Box::new(Reader::open(object.clone(), runtime.clone())?)),
        }
    }
}

/// A timestamped file name, so that backups sort by time.
fn name(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok();
    let time = time.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time.unwrap_or_default().strftime("%Y%m%dT%H%M%SZ");
    format!("chancery-{time}.age")
}

fn at(path: &Path, error: &io::Error) -> BackupError {
    BackupError::BackupLocation {
        place: path.display().to_string(),
        why: error.to_string(),
    }
}

/// A backup that is being written. Dropping it discards an unfinished file or upload.
pub enum Sink {
    /// Standard output.
    Standard(io::Stdout),
    /// A file.
    File(NewFile),
    /// An object of a bucket.
    Bucket(Box<Uploader>),
}

impl Sink {
    /// Makes the backup durable, and returns its location.
    ///
    /// # Errors
    /// An error from the disk or the bucket.
    pub fn finish(self) -> Result<String, BackupError> {
        match self {
            Self::Standard(mut output) => {
                output.flush()?;
                Ok("-".to_owned())
            }
            Self::File(file) => file.finish(),
            Self::Bucket(uploader) => Ok(uploader.finish()?),
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Standard(output) => output.write(bytes),
            Self::File(file) => file.output.write(bytes),
            Self::Bucket(uploader) => uploader.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Standard(output) => output.flush(),
            Self::File(file) => file.output.flush(),
            Self::Bucket(_) => Ok(()),
        }
    }
}

/// A temporary file that gets its final name once it is complete.
pub struct NewFile {
    path: PathBuf,
    unfinished: PathBuf,
    output: BufWriter<File>,
}

impl NewFile {
    fn create(path: PathBuf) -> Result<Self, BackupError> {
        if path.symlink_metadata().is_ok() {
            let exists = io::Error::other(
                "the file already exists, and is never overwritten: choose another path",
            );
            return Err(at(&path, &exists));
        }
        let mut unfinished = path.clone().into_os_string();
        // Add the time to the name, because process ids repeat in containers. A crash's leftover
        // file must not be reused: it can be a hard link to a complete backup.
        let (process, now) = (std::process::id(), Timestamp::now().as_nanosecond());
        unfinished.push(format!(".{process}-{now}.part"));
        let unfinished = PathBuf::from(unfinished);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&unfinished)
            .map_err(|error| at(&path, &error))?;
        Ok(Self {
            path,
            unfinished,
            output: BufWriter::with_capacity(1 << 20, file),
        })
    }

    /// Gives the temporary file its final name. Unlike a plain rename, this never replaces a file.
    fn persist(&self) -> io::Result<()> {
        match fs::hard_link(&self.unfinished, &self.path) {
            // exFAT, SMB shares and mounted buckets have no hard links. Reserve the name first.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                File::create_new(&self.path)?;
                fs::rename(&self.unfinished, &self.path).inspect_err(|_| {
                    let _ = fs::remove_file(&self.path);
                })
            }
            linked => linked,
        }
    }

    fn finish(mut self) -> Result<String, BackupError> {
        let written = (self.output.flush())
            .and_then(|()| self.output.get_ref().sync_all())
            .and_then(|()| self.persist())
            .and_then(|()| durable::sync_parent(&self.path));
        written.map_err(|error| at(&self.path, &error))?;
        Ok(self.path.display().to_string())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // Ignore failure: a leftover file has a unique name that ends in `.part`.
        let _ = fs::remove_file(&self.unfinished);
    }
}
