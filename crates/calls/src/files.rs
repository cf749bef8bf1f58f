//! The files in a call log's directory.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// Several times the size of the largest file that a node writes.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The path of a segment's file.
#[must_use]
pub fn segment_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:012}.calls"))
}

pub(crate) fn index_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:012}.index"))
}

/// The numbers of the segments in `directory`, in ascending order.
///
/// # Errors
/// The directory cannot be read.
pub fn segments(directory: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(".calls"));
        let digits = digits.filter(|digits| digits.len() == 12);
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Whether `directory` contains a segment of a call log.
///
/// # Errors
/// The directory cannot be read.
pub fn has_segments(directory: &Path) -> io::Result<bool> {
    Ok(!segments(directory)?.is_empty())
}

pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)
}

/// Reads a file; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    if file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)? as u64 == MAX_FILE_BYTES {
        let why = format!("`{}` is too large for a call log", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(Some(bytes))
}

/// Writes a file atomically and durably, and returns it for appending.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let staged = path.with_file_name("staged.tmp");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&staged)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&staged, path)?;
    if let Some(directory) = path.parent() {
        File::open(directory)?.sync_all()?;
    }
    Ok(file)
}

/// Deletes a segment and its index.
pub(crate) fn remove(directory: &Path, segment: u64) -> io::Result<()> {
    for path in [index_path, segment_path] {
        match fs::remove_file(path(directory, segment)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
