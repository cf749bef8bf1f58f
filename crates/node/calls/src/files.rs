//! The files in a call log's directory.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

use chancery_files::durable;

/// The size limit for reading a call log file: several times the largest that a node writes.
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

/// Reads a file; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = durable::if_present(File::open(path))? else {
        return Ok(None);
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
    durable::replace(path, &staged, durable::PRIVATE, |file| {
        file.write_all(bytes)
    })
}

/// Deletes a segment and its index.
pub(crate) fn remove(directory: &Path, segment: u64) -> io::Result<()> {
    durable::remove_if_present(&index_path(directory, segment))?;
    durable::remove_if_present(&segment_path(directory, segment))
}
