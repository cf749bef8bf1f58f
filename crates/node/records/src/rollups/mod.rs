//! Hourly rollups ("sums" on disk and in the CLI) of mints and refusals. They are small, so they
//! are kept long after the records themselves.

mod count;
mod file;
mod rollup_writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use chancery_files::durable::if_present;

#[cfg(test)]
pub(crate) use self::file::encode as encode_rollups;
pub use self::rollup_writer::ROLLUPS_KEEP_MS;
use self::{count::count, file::RollupFile};
pub(super) use self::{
    file::{check, copy, numbers, path},
    rollup_writer::RollupWriter,
};
use super::{
    Damage,
    files::exists,
    walk::{NO_SEGMENTS, segments},
};
use crate::read::SegmentReader;

/// The attributes by which an hourly rollup groups token requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HourlyRollupKey {
    /// When the hour began, in seconds since the Unix epoch.
    pub hour: u64,
    /// The tokens' subject.
    pub agent: String,
    /// The agent's owners at the time. Empty for refused requests.
    pub owners: Vec<String>,
    /// The audience; `None` if the row covers several.
    pub audience: Option<String>,
    /// The grant's audience; `None` if no grant was needed, or the records' format has no grants.
    pub grant: Option<String>,
    /// The reason for refusing the requests; `None` if they succeeded.
    pub refusal: Option<String>,
}

impl HourlyRollupKey {
    fn text_bytes(&self) -> usize {
        let names = [&self.audience, &self.grant, &self.refusal];
        let names = names.into_iter().flatten().chain(&self.owners);
        self.agent.len() + names.map(String::len).sum::<usize>()
    }
}

/// Request counts by hour, agent, audience and grant.
type Rollups = BTreeMap<HourlyRollupKey, u64>;

/// Whether `frames` parse as a rollup file. If so, asserts that they round-trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn round_trips_as_rollups(frames: &[u8]) -> bool {
    let read = |frames: &[u8]| {
        let file = RollupFile::parse(frames).ok()?.ok()?;
        let mut rollups = Rollups::new();
        for (sum, requests) in file.rows() {
            let all = rollups.entry(sum).or_default();
            *all = requests.saturating_add(*all);
        }
        Some((file.header, rollups))
    };
    let Some((header, rollups)) = read(frames) else {
        return false;
    };
    let (again, _) = file::encode(&header, &rollups);
    assert_eq!(read(&again), Some((header, rollups)));
    true
}

/// Calls `each` with every rollup row and its request count, from the rollup files and from
/// segments that are not rolled up yet. The same hour may occur several times. Returns the damage
/// found.
///
/// # Errors
/// When the directory or a file cannot be read.
pub fn rollups(
    directory: &Path,
    each: &mut dyn FnMut(&HourlyRollupKey, u64),
) -> io::Result<Vec<Damage>> {
    let (mut through, mut last_file) = (0, None);
    let mut damage = Vec::new();
    loop {
        // List segments before rollup files. A node writes a segment's rollups before deleting it,
        // so this order misses nothing.
        let listed = segments(directory)?;
        for number in numbers(directory)? {
            if Some(number) <= last_file {
                continue;
            }
            last_file = Some(number);
            match if_present(RollupFile::read(directory, number))? {
                Some(Ok(file)) => {
                    through = through.max(file.header.through);
                    file.rows().for_each(|(sum, requests)| each(&sum, requests));
                }
                Some(Err(what)) => damage.push(file::damaged(number, &what)),
                None => {}
            }
        }
        if listed.is_empty() && through == 0 && damage.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, NO_SEGMENTS));
        }
        let (rollups, unreadable) = count_after(directory, listed, through)?;
        // If a segment was deleted meanwhile, retry: its new rollup file may overlap these counts.
        let is_deleted = unreadable
            .iter()
            .any(|damage| !exists(directory, damage.segment));
        if is_deleted && numbers(directory)?.last().copied() > last_file {
            continue;
        }
        (rollups.iter()).for_each(|(sum, requests)| each(sum, *requests));
        damage.extend(unreadable);
        return Ok(damage);
    }
}

/// Computes hourly rollups from the segments after `through`. Also returns the damage found.
fn count_after(
    directory: &Path,
    listed: BTreeSet<u64>,
    through: u64,
) -> io::Result<(Rollups, Vec<Damage>)> {
    // A listing can miss a segment that is being compressed.
    let previous = listed.iter().map(|segment| segment.saturating_sub(1));
    let mut all = BTreeSet::from_iter(previous.filter(|segment| exists(directory, *segment)));
    all.extend(listed);
    let (mut rollups, mut damage) = (Rollups::new(), Vec::new());
    for segment in all.into_iter().filter(|segment| *segment > through) {
        let span = count(
            SegmentReader::open(directory, segment, u64::MAX),
            &mut rollups,
        )?;
        if let Some(offset) = span.map_or(Some(0), |span| span.damaged_at) {
            damage.push(Damage {
                segment,
                offset,
                what: "the segment cannot be read beyond this point, so some requests are missing \
                     from the hourly rollups"
                    .to_owned(),
            });
        }
    }
    Ok((rollups, damage))
}
