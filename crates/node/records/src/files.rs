//! Segment files: uncompressed while they are written, and compressed once they are closed.

use std::{
    fmt,
    fs::{self, File},
    io::{self, BufReader, Read, Seek as _, SeekFrom},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use chancery_files::durable::{self, remove_if_present};
use zstd::{Decoder, Encoder, zstd_safe};

use super::format::{compressed_path, segment_path};

const LEVEL: i32 = 3;
/// The name of the temporary file during compression.
const STAGED: &str = "sealing.tmp";
const BUFFER: usize = 1 << 18;
/// The maximum size of a zstd frame header, in bytes.
const FRAME_HEADER: usize = 18;

/// A reader of a segment's bytes, from its uncompressed or its compressed file.
pub(super) enum Contents {
    Plain(BufReader<File>),
    Compressed(Box<Decoder<'static, BufReader<File>>>),
    /// The file was closed, and reads as empty.
    Closed,
}

impl Contents {
    /// Moves a new reader to `offset`, or to the end of a shorter segment.
    pub(super) fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.seek(SeekFrom::Start(offset)),
            _ => io::copy(&mut self.take(offset), &mut io::sink()),
        }
        .map(drop)
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain(_) => "Plain",
            Self::Compressed(_) => "Sealed",
            Self::Closed => "Closed",
        })
    }
}

impl Read for Contents {
    /// Treats a decompression error as the end of the file, which the segment reader reports as
    /// damage.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(out),
            Self::Compressed(decoder) => match decoder.read(out) {
                Err(error) if error.raw_os_error().is_none() => Ok(0),
                read => read,
            },
            Self::Closed => Ok(0),
        }
    }
}

/// Opens a segment. Returns a reader and the uncompressed size.
///
/// # Errors
/// An I/O error.
pub(super) fn open(directory: &Path, segment: u64) -> io::Result<(Contents, u64)> {
    match File::open(segment_path(directory, segment)) {
        Ok(file) => {
            let bytes = file.metadata()?.len();
            let contents = BufReader::with_capacity(BUFFER, file);
            return Ok((Contents::Plain(contents), bytes));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let path = compressed_path(directory, segment);
    let mut head = Vec::with_capacity(FRAME_HEADER);
    (File::open(&path)?.take(FRAME_HEADER as u64)).read_to_end(&mut head)?;
    let bytes = zstd_safe::get_frame_content_size(&head).ok().flatten();
    let file = BufReader::with_capacity(BUFFER, File::open(&path)?);
    let contents = Contents::Compressed(Box::new(Decoder::with_buffer(file)?));
    Ok((contents, bytes.unwrap_or_default()))
}

/// Whether there is such a segment.
pub(super) fn exists(directory: &Path, segment: u64) -> bool {
    segment_path(directory, segment).exists() || compressed_path(directory, segment).exists()
}

/// Whether the segment's uncompressed file exists.
pub(super) fn is_plain(directory: &Path, segment: u64) -> bool {
    segment_path(directory, segment).exists()
}

/// Compresses a closed segment. Returns the size of its file then; 0 when it has been deleted in
/// the meantime.
///
/// # Errors
/// An I/O error. The segment is still there.
pub(super) fn seal(directory: &Path, segment: u64) -> io::Result<u64> {
    let (plain, sealed) = (
        segment_path(directory, segment),
        compressed_path(directory, segment),
    );
    let staged = directory.join(STAGED);
    let mut input = match File::open(&plain) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error),
    };
    let length = input.metadata()?.len();
    let bytes = compress(&mut input, length, &sealed, &staged)?;
    match fs::remove_file(&plain) {
        // Retention deleted the segment meanwhile, so delete the compressed copy too.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            remove_if_present(&sealed)?;
            Ok(0)
        }
        removed => removed.map(|()| bytes),
    }
}

/// Compresses `length` bytes into the file `to`, atomically and durably. Returns the file's size.
///
/// # Errors
/// An I/O error.
pub(super) fn compress(
    input: &mut impl Read,
    length: u64,
    to: &Path,
    staged: &Path,
) -> io::Result<u64> {
    let output = durable::replace(to, staged, durable::PRIVATE, |file| {
        let mut encoder = Encoder::new(file, LEVEL)?;
        encoder.set_pledged_src_size(Some(length))?;
        encoder.include_contentsize(true)?;
        encoder.include_checksum(true)?;
        io::copy(input, &mut encoder)?;
        encoder.finish().map(drop)
    })?;
    Ok(output.metadata()?.len())
}

/// Creates an empty marker file with mode 0600.
pub(super) fn create_marker(path: &Path) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    options.mode(durable::PRIVATE).open(path).map(drop)
}

/// Deletes a segment. A missing file is not an error.
///
/// # Errors
/// An I/O error.
pub(super) fn remove(directory: &Path, segment: u64) -> io::Result<()> {
    remove_if_present(&segment_path(directory, segment))?;
    remove_if_present(&compressed_path(directory, segment))
}
