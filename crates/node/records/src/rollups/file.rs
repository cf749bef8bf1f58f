//! The files of hourly rollups, each of which is hash-chained to the previous one.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use chancery_authority::RollupsHead;
use chancery_files::durable::{self, if_present};
use zstd::Decoder;

use super::{
    HourlyRollupKey, Rollups,
    count::{HOUR_S, named},
};
use crate::{
    CommittedHead, Damage, archive,
    files::compress,
    format::{Chain, Hash, Kind, NameKind, NameTable, Names, Piece, RollupHeader, RollupRow},
};

/// The subdirectory of the issuance log that holds the rollups.
const ROLLUPS_DIRECTORY: &str = "sums";
const SUFFIX: &str = ".sum.zst";
const DIGITS: usize = 20;
/// The maximum uncompressed size of a rollup file. Nodes never write larger files.
const MAX_BYTES: u64 = 256 << 20;
/// The size of pending rows and names, in bytes, at which they are written as frames.
const FRAME_BYTES: usize = 4 << 20;

pub(crate) fn path(directory: &Path, number: u64) -> PathBuf {
    let name = format!("{number:0DIGITS$}{SUFFIX}");
    directory.join(ROLLUPS_DIRECTORY).join(name)
}

/// The numbers of the files, in order.
///
/// # Errors
/// The directory cannot be read. A missing directory is not an error.
pub(crate) fn numbers(directory: &Path) -> io::Result<BTreeSet<u64>> {
    crate::inherited::numbered(&directory.join(ROLLUPS_DIRECTORY), SUFFIX).map(BTreeSet::from_iter)
}

/// The parsed contents of one file of hourly rollups.
pub(super) struct RollupFile {
    pub(super) header: RollupHeader,
    names: Names,
    rows: Vec<RollupRow>,
    end: Hash,
}

impl RollupFile {
    /// Reads a rollup file. The inner error describes invalid content.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(super) fn read(directory: &Path, number: u64) -> io::Result<Result<Self, String>> {
        let file = BufReader::new(File::open(path(directory, number))?);
        let contents = Decoder::with_buffer(file)?.take(MAX_BYTES);
        let read = match Self::parse(contents) {
            Ok(read) => read,
            Err(error) if error.raw_os_error().is_some() => return Err(error),
            Err(error) => Err(format!("the file cannot be decompressed: {error}")),
        };
        Ok(read.and_then(|file| match file.header.file == number {
            true => Ok(file),
            false => Err(format!(
                "the file's name does not match its header, which says file {}",
                file.header.file
            )),
        }))
    }

    /// Reads the frames of a file.
    pub(super) fn parse(mut contents: impl Read) -> io::Result<Result<Self, String>> {
        let (mut chain, mut payload) = (Chain::START, Vec::new());
        let header = match chain.read(&mut contents, &mut payload)? {
            Piece::Frame(Kind::RollupHeader) => RollupHeader::decode(&payload),
            _ => return Ok(Err("the file's header is incomplete".to_owned())),
        };
        let header = match header {
            Ok(header) => header,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let (mut names, mut rows) = (Names::default(), Vec::new());
        loop {
            match chain.read(&mut contents, &mut payload)? {
                Piece::Frame(Kind::Names) => {
                    if let Err(error) = names.add(&payload) {
                        return Ok(Err(error.to_string()));
                    }
                }
                Piece::Frame(Kind::Rollups) => {
                    let (chunks, remainder) = payload.as_chunks::<{ RollupRow::BYTES }>();
                    let is_whole = remainder.is_empty();
                    let before = rows.len();
                    rows.extend(chunks.iter().filter_map(|row| RollupRow::decode(row)));
                    let mut new = rows.iter().skip(before);
                    if !is_whole || !new.all(|row| row.is_named(&names)) {
                        return Ok(Err("the file's rollups are not valid".to_owned()));
                    }
                }
                Piece::End => break,
                Piece::Frame(_) => {
                    return Ok(Err(
                        "the file has a frame that belongs in a segment".to_owned()
                    ));
                }
                Piece::Torn => return Ok(Err("the file ends in the middle of a frame".to_owned())),
                Piece::Broken(why) => return Ok(Err(why.to_owned())),
            }
        }
        Ok(Ok(Self {
            header,
            names,
            rows,
            end: chain.hash(),
        }))
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (HourlyRollupKey, u64)> + '_ {
        let named = |row: &RollupRow| Some((named(row, &self.names)?, row.requests));
        self.rows.iter().filter_map(named)
    }

    pub(super) const fn head(&self) -> RollupsHead {
        RollupsHead {
            file: self.header.file,
            hash: self.end,
        }
    }
}

/// Writes a rollup file atomically. Returns the new head of the rollup chain.
///
/// # Errors
/// An I/O error.
pub(super) fn write(
    directory: &Path,
    header: &RollupHeader,
    rollups: &Rollups,
) -> io::Result<RollupsHead> {
    let (bytes, hash) = encode(header, rollups);
    let to = path(directory, header.file);
    let within = directory.join(ROLLUPS_DIRECTORY);
    durable::create_private_directory(&within)?;
    let staged = within.join("next.tmp");
    compress(&mut bytes.as_slice(), bytes.len() as u64, &to, &staged)?;
    Ok(RollupsHead {
        file: header.file,
        hash,
    })
}

pub(crate) fn encode(header: &RollupHeader, rollups: &Rollups) -> (Vec<u8>, Hash) {
    let (mut chain, mut out) = (Chain::START, Vec::new());
    chain.append(Kind::RollupHeader, &header.encode(), &mut out);
    let (mut names, mut rows) = (NameTable::default(), Vec::new());
    let mut flush = |names: &mut NameTable, rows: &mut Vec<u8>| {
        let fresh = names.take_fresh();
        if !fresh.is_empty() {
            chain.append(Kind::Names, &fresh, &mut out);
        }
        if !rows.is_empty() {
            chain.append(Kind::Rollups, rows, &mut out);
            rows.clear();
        }
    };
    for (sum, requests) in rollups {
        row(sum, *requests, &mut names).encode(&mut rows);
        if rows.len() + names.fresh_bytes() >= FRAME_BYTES {
            flush(&mut names, &mut rows);
        }
    }
    flush(&mut names, &mut rows);
    (out, chain.hash())
}

fn row(sum: &HourlyRollupKey, requests: u64, names: &mut NameTable) -> RollupRow {
    let mut number = |kind, name: &Option<String>| {
        name.as_ref()
            .map_or(0, |name| names.number(kind, name.as_bytes()))
    };
    let (audience, grant, refusal) = (
        number(NameKind::Audience, &sum.audience),
        number(NameKind::Grant, &sum.grant),
        number(NameKind::Refusal, &sum.refusal),
    );
    RollupRow {
        hour: u32::try_from(sum.hour / HOUR_S).unwrap_or(u32::MAX),
        agent: names.number(NameKind::Agent, sum.agent.as_bytes()),
        owners: names.list(NameKind::Owner, &sum.owners),
        audience,
        grant,
        refusal,
        requests,
    }
}

/// Copies the files that `to` does not have. Returns how many bytes.
///
/// # Errors
/// An I/O error.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<u64> {
    let numbers = numbers(from)?;
    if !numbers.is_empty() {
        let within = to.join(ROLLUPS_DIRECTORY);
        durable::create_private_directory(&within)?;
    }
    let mut bytes = 0;
    for number in numbers {
        let (source, target) = (path(from, number), path(to, number));
        if !archive::is_copied(&source, &target) {
            bytes += if_present(archive::copy(&source, &target))?.unwrap_or(0);
        }
    }
    Ok(bytes)
}

/// Deletes a rollup file, and returns its size.
pub(super) fn remove(directory: &Path, number: u64) -> io::Result<u64> {
    let path = path(directory, number);
    let bytes = fs::metadata(&path)?.len();
    fs::remove_file(path).map(|()| bytes)
}

/// The size of a rollup file in bytes; 0 if it cannot be determined.
pub(super) fn size(directory: &Path, number: u64) -> u64 {
    fs::metadata(path(directory, number)).map_or(0, |metadata| metadata.len())
}

pub(super) fn damaged(number: u64, what: &str) -> Damage {
    Damage {
        segment: 0,
        offset: 0,
        what: format!("file {number} of the hourly rollups: {what}"),
    }
}

/// Verifies the hash chain of the rollup files, and checks them against the heads committed to the
/// Raft log.
///
/// # Errors
/// When a file cannot be read.
pub(crate) fn check(directory: &Path, heads: &[CommittedHead]) -> io::Result<Vec<Damage>> {
    let mut damage = Vec::new();
    let mut previous: Option<RollupsHead> = None;
    let noted: BTreeSet<(u64, Hash)> = (heads.iter())
        .filter_map(|noted| noted.head.rollups)
        .map(|rollups| (rollups.file, rollups.hash))
        .collect();
    for number in numbers(directory)? {
        let Some(read) = if_present(RollupFile::read(directory, number))? else {
            // Retention has deleted it, and all earlier files.
            previous = None;
            continue;
        };
        let file = match read {
            Ok(file) => file,
            Err(what) => {
                damage.push(damaged(number, &what));
                previous = None;
                continue;
            }
        };
        let head = file.head();
        let follows = previous.is_none_or(|previous| {
            previous.file + 1 == head.file && previous.hash == file.header.previous
        });
        if !follows {
            damage.push(damaged(
                number,
                "the file does not continue the hash chain of the previous file",
            ));
        }
        let of_this = noted.range((number, [0; 32])..=(number, [0xff; 32]));
        if of_this.into_iter().any(|(_, hash)| *hash != head.hash) {
            damage.push(damaged(
                number,
                "the file does not match the hash that the cluster recorded",
            ));
        }
        previous = Some(head);
    }
    let last = previous.map_or(0, |previous| previous.file);
    if let Some((number, _)) = noted.range((last + 1, [0; 32])..).next() {
        damage.push(damaged(
            *number,
            "the file is missing, or this is an older copy of the issuance log",
        ));
    }
    Ok(damage)
}
