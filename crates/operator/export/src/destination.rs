//! Where exported records go.

use std::{
    fmt,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    str::FromStr,
};

use chancery_admin::Failure;
use chancery_files::durable;
use chancery_s3::Object as S3Location;
use tokio::runtime::Handle;

use crate::state::create_directory;

/// Where exported records go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// `-`: standard output.
    Standard,
    /// A directory.
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX`.
    Bucket(S3Location),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "-" {
            Ok(Self::Standard)
        } else if text.starts_with("s3://") {
            text.parse().map(Self::Bucket)
        } else if text.is_empty() || text.contains("://") || text.starts_with("s3:") {
            Err("expected a directory, s3://BUCKET/PREFIX, or - for standard output".to_owned())
        } else if [".json", ".jsonl", ".parquet"]
            .iter()
            .any(|it| text.ends_with(it))
        {
            Err("expected a directory; for a single file of JSON lines, use - and redirect standard output".to_owned())
        } else {
            Ok(Self::Directory(text.into()))
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Standard => formatter.write_str("standard output"),
            Self::Directory(directory) => write!(formatter, "{}", directory.display()),
            Self::Bucket(bucket) => formatter.write_str(&bucket.place()),
        }
    }
}

impl Destination {
    /// Moves a committed file from the spool to `path`, atomically. A repetition changes nothing.
    pub(crate) fn publish(&self, spooled: &Path, path: &str) -> Result<(), Failure> {
        let failed =
            |error: io::Error| Failure::local(format_args!("cannot publish `{path}`: {error}"));
        if !spooled.try_exists().map_err(failed)? {
            return Ok(());
        }
        match self {
            Self::Standard => {
                return Err(Failure::usage("the state directory has unpublished files")
                    .next("use a separate --state for each destination"));
            }
            Self::Directory(directory) => copy(spooled, &directory.join(path)).map_err(failed)?,
            Self::Bucket(bucket) => {
                let upload = bucket.put_file(path, fs::read(spooled).map_err(failed)?);
                Handle::current().block_on(upload).map_err(Failure::local)?;
            }
        }
        fs::remove_file(spooled).map_err(failed)
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    // A log shipper would take a replaced file for a new one.
    if to.try_exists()? {
        return durable::sync_parent(to);
    }
    create_directory(durable::parent(to))?;
    let name = to.file_name().unwrap_or_default().display();
    let staged = to.with_file_name(format!(".{name}.tmp"));
    let copied = durable::replace(to, &staged, 0o640, |file| {
        io::copy(&mut File::open(from)?, file).map(drop)
    });
    copied.map(drop)
}
