//! Segment files: uncompressed while they are written, and compressed once they are closed.

use std::{
    fmt,
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    ops::Range,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use chancery_files::durable::{self, if_present, remove_if_present};
use zstd::{Decoder, Encoder, zstd_safe};

use super::format::{compressed_path, segment_path};

const LEVEL: i32 = 3;
/// The name of the temporary file during compression.
const STAGED: &str = "sealing.tmp";
pub(super) const BUFFER: usize = 1 << 18;
/// The maximum size of a zstd frame header, in bytes.
const FRAME_HEADER: usize = 18;

/// A reader for a range of a segment's file. It counts the bytes that it reads in a metric.
pub(super) struct SegmentFile {
    file: File,
    unread: Range<u64>,
}

impl SegmentFile {
    /// A buffered reader for the first `length` bytes of the file. The limit keeps the buffer from
    /// reading ahead into bytes that the caller does not need.
    fn buffered(file: File, length: u64) -> BufReader<Self> {
        let unread = 0..length;
        BufReader::with_capacity(BUFFER, Self { file, unread })
    }
}

impl Read for SegmentFile {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let left = self.unread.end.saturating_sub(self.unread.start);
        let room = out.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let out = out.get_mut(..room).unwrap_or_default();
        let bytes = self.file.read_at(out, self.unread.start)?;
        self.unread.start += bytes as u64;
        metrics::counter!("chancery_records_read_bytes_total").increment(bytes as u64);
        Ok(bytes)
    }
}

/// Writes everything that it reads to `copy`.
struct Tee<R, W> {
    input: R,
    copy: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(out)?;
        self.copy.write_all(out.get(..bytes).unwrap_or_default())?;
        Ok(bytes)
    }
}

/// A reader of a segment's bytes, from its uncompressed or its compressed file.
pub(super) enum Contents {
    Plain(BufReader<SegmentFile>),
    Compressed(Box<Decoder<'static, BufReader<SegmentFile>>>),
    /// The file was closed, and reads as empty.
    Closed,
}

impl Contents {
    /// Skips a newly opened reader forward to `offset`. If the segment is shorter than that,
    /// further reads return no data.
    pub(super) fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.get_mut().unread.start = offset,
            _ => _ = io::copy(&mut self.take(offset), &mut io::sink())?,
        }
        Ok(())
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

/// Opens a segment, of which at most `length` bytes will be read. Returns a reader and the
/// uncompressed size.
///
/// # Errors
/// An I/O error.
pub(super) fn open(directory: &Path, segment: u64, length: u64) -> io::Result<(Contents, u64)> {
    if let Some(file) = if_present(File::open(segment_path(directory, segment)))? {
        let bytes = file.metadata()?.len();
        let contents = SegmentFile::buffered(file, length);
        return Ok((Contents::Plain(contents), bytes));
    }
    let path = compressed_path(directory, segment);
    let mut head = Vec::with_capacity(FRAME_HEADER);
    (File::open(&path)?.take(FRAME_HEADER as u64)).read_to_end(&mut head)?;
    let bytes = zstd_safe::get_frame_content_size(&head).ok().flatten();
    let file = SegmentFile::buffered(File::open(&path)?, u64::MAX);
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

/// Compresses a closed segment. Returns the size of the compressed file, or 0 if the segment was
/// deleted in the meantime. `inspect` receives a reader for the uncompressed bytes, and their
/// length, so that the caller need not read the segment a second time.
///
/// # Errors
/// An I/O error, or the error of `inspect`. The segment is still there.
pub(super) fn seal(
    directory: &Path,
    segment: u64,
    inspect: impl FnOnce(&mut dyn Read, u64) -> io::Result<()>,
) -> io::Result<u64> {
    let (plain, sealed) = (
        segment_path(directory, segment),
        compressed_path(directory, segment),
    );
    let staged = directory.join(STAGED);
    let Some(input) = if_present(File::open(&plain))? else {
        return Ok(0);
    };
    let length = input.metadata()?.len();
    let bytes = compress_with(length, &sealed, &staged, |copy| {
        let input = SegmentFile::buffered(input, u64::MAX);
        // `inspect` reads each frame in three small parts. Buffer the reads, so that the zstd
        // encoder receives large writes instead.
        let mut input = BufReader::with_capacity(BUFFER, Tee { input, copy });
        inspect(&mut input, length)?;
        io::copy(&mut input, &mut io::sink()).map(drop)
    })?;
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
    compress_with(length, to, staged, |out| io::copy(input, out).map(drop))
}

fn compress_with(
    length: u64,
    to: &Path,
    staged: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let output = durable::replace(to, staged, durable::PRIVATE, |file| {
        let mut encoder = Encoder::new(file, LEVEL)?;
        encoder.set_pledged_src_size(Some(length))?;
        encoder.include_contentsize(true)?;
        encoder.include_checksum(true)?;
        write(&mut encoder)?;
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
