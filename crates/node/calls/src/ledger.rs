//! What a node derives from following all call logs: daily spending totals, and the reporters that
//! have vanished.
//!
//! `0.totals` holds the cursor together with the open days, so a crash neither loses nor repeats a
//! call. A closed day moves to `DAY.totals`, and never changes again. Each file is a zstd-compressed
//! protobuf message followed by its CRC-32C.

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use chancery_files::durable;
use chancery_wire::v1;
use parking_lot::RwLock;
use prost::Message;

use crate::{
    Query,
    cursor::{Cursor, DAY_MS, SILENCE_MS},
    files,
    spending::{Day, Sums},
};

const DIRECTORY: &str = "spending";
const KEEP_DAYS: u64 = 400;
/// How long a day stays open after it has ended. A call that arrives later counts for the next day.
const GRACE_MS: u64 = 2 * 3_600_000;
/// A new ledger starts this far back, because other nodes may have accepted details earlier.
const LOOK_BACK_MS: u64 = 600_000;
const MAX_DECOMPRESSED_BYTES: u64 = 256 << 20;

/// When a ledger was started, and when it last missed a part of a log. Lower is more complete.
pub type LedgerRank = (u64, u64);

#[derive(Clone, PartialEq, Message)]
struct State {
    #[prost(message, required, tag = "1")]
    cursor: Cursor,
    #[prost(uint64, tag = "2")]
    missed_ms: u64,
    /// By the number of days since the Unix epoch.
    #[prost(btree_map = "uint64, message", tag = "3")]
    open: BTreeMap<u64, Day>,
    /// The days that have a file, in ascending order.
    #[prost(uint64, repeated, tag = "4")]
    closed: Vec<u64>,
    /// Set in a backup, which lacks the calls between it and its restore.
    #[prost(bool, tag = "5")]
    is_backup: bool,
}

impl State {
    fn day(&mut self, time_ms: u64) -> &mut Day {
        let first_open = self.closed.last().map_or(1, |day| day + 1);
        self.open
            .entry(first_open.max(time_ms / DAY_MS))
            .or_default()
    }

    fn add_gap(&mut self, from_ms: u64, until_ms: u64) {
        for day in from_ms.min(until_ms) / DAY_MS..=until_ms / DAY_MS {
            self.day(day * DAY_MS).has_gaps = true;
        }
    }

    const fn rank(&self) -> LedgerRank {
        (self.cursor.since_ms, self.missed_ms)
    }
}

/// A node's spending totals. One task updates it, and any may read it. Its methods can block.
pub struct Ledger {
    directory: PathBuf,
    state: RwLock<State>,
}

impl Ledger {
    /// The number of the file that holds the cursor and the open days.
    pub const STATE_FILE: u64 = 0;

    /// Opens the ledger in a call log's directory. It starts anew if its file is missing or damaged.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn open(calls: &Path, now_ms: u64) -> io::Result<Self> {
        let state = State {
            cursor: Cursor::new(now_ms.saturating_sub(LOOK_BACK_MS)),
            ..State::default()
        };
        let ledger = Self {
            directory: calls.join(DIRECTORY),
            state: RwLock::new(state),
        };
        match files::read(&ledger.path(Self::STATE_FILE))?.map(|it| unpack::<State>(&it)) {
            Some(Ok(mut state)) => {
                if std::mem::take(&mut state.is_backup) {
                    let from_ms = state.cursor.read_until_ms.max(state.cursor.since_ms);
                    state.add_gap(from_ms, now_ms);
                }
                *ledger.state.write() = state;
            }
            Some(Err(error)) => {
                tracing::error!(%error, "the spending totals start anew, unless another node has them")
            }
            None => {}
        }
        Ok(ledger)
    }

    /// The path of one of the ledger's files.
    #[must_use]
    pub fn path(&self, file: u64) -> PathBuf {
        self.directory.join(format!("{file}.totals"))
    }

    /// How complete the ledger is.
    #[must_use]
    pub fn rank(&self) -> LedgerRank {
        self.state.read().rank()
    }

    /// Whether a ledger of this rank should be replaced with this one. A ledger that is behind may not
    /// know yet what it has missed.
    #[must_use]
    pub fn supersedes(&self, rank: LedgerRank, now_ms: u64) -> bool {
        let state = self.state.read();
        state.rank() < rank && now_ms.saturating_sub(state.cursor.read_until_ms) < LOOK_BACK_MS
    }

    /// The next read of the logs.
    #[must_use]
    pub fn request(&self) -> v1::ReadCallLogsRequest {
        let mut request = self.state.read().cursor.request();
        request.only_usage = true;
        request
    }

    /// Counts the response to [`request`](Self::request). `is_person` says whether the subject of a
    /// delegated token is a person.
    pub fn advance(
        &self,
        mut response: v1::ReadCallLogsResponse,
        is_person: impl Fn(&str) -> bool,
    ) {
        let mut state = self.state.write();
        let previous_ms = state.cursor.read_until_ms.max(state.cursor.since_ms);
        state.cursor.advance(&mut response);
        for gap in &response.gaps {
            if gap.time_ms > state.missed_ms {
                state.missed_ms = gap.time_ms;
                state.add_gap(previous_ms, gap.time_ms);
            }
        }
        for report in response.reports {
            if report.gap.is_some() {
                state.day(report.received_ms).has_gaps = true;
            }
            for encoded in report.tokens.iter().filter(|it| !it.is_empty()) {
                // Only entries that decode are stored.
                let entry = v1::DetailedCalls::decode(encoded.as_slice()).unwrap_or_default();
                let token = entry.token.unwrap_or_default();
                let is_for_person = !token.actors.is_empty() && is_person(&token.subject);
                for call in entry.calls {
                    if let Some(details) = call.details.filter(|it| !it.is_pending)
                        && let Some(usage) = &details.usage
                    {
                        state
                            .day(call.time_ms)
                            .add(&token, &details.owners, usage, is_for_person);
                    }
                }
            }
        }
    }

    /// Closes the days that are over, deletes those that have expired, and saves the rest. `now_ms` is
    /// the cluster's time, so that one wrong clock deletes nothing.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, now_ms: u64) -> io::Result<()> {
        let mut state = self.state.read().clone();
        let first_open = now_ms
            .min(state.cursor.read_until_ms)
            .saturating_sub(GRACE_MS)
            / DAY_MS;
        for gap in Vec::from_iter(state.cursor.silent_reporters()) {
            let day = gap.time_ms / DAY_MS;
            if day < first_open && state.closed.last().is_none_or(|last| *last < day) {
                state.day(gap.time_ms).has_gaps = true;
            }
        }
        let open = state.open.split_off(&first_open);
        for (number, day) in std::mem::replace(&mut state.open, open) {
            self.write(number, &pack(&day)?)?;
            state.closed.push(number);
        }
        let expired = state
            .closed
            .partition_point(|day| day + KEEP_DAYS < first_open);
        for day in state.closed.drain(..expired) {
            durable::remove_if_present(&self.path(day))?;
        }
        self.write(Self::STATE_FILE, &pack(&state)?)?;
        *self.state.write() = state;
        Ok(())
    }

    /// Returns the days whose files this node must fetch to copy a peer's spending ledger. `state`
    /// is the peer's state file.
    ///
    /// Set `is_copy` if this ledger was copied from the same peer before. The days that were
    /// already copied are then skipped, unless the peer has replaced its ledger since.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn files_to_adopt(&self, state: &[u8], is_copy: bool) -> io::Result<Vec<u64>> {
        let (mut other, own) = (unpack::<State>(state)?, self.state.read());
        if is_copy && other.rank() == own.rank() {
            other.closed.retain(|day| !own.closed.contains(day));
        }
        Ok(other.closed)
    }

    /// Stores a file of another node's ledger. The state file must come last: it replaces this ledger,
    /// if it is more complete.
    ///
    /// # Errors
    /// The file is damaged, or cannot be written.
    pub fn adopt(&self, file: u64, bytes: &[u8]) -> io::Result<()> {
        if file != Self::STATE_FILE {
            return unpack::<Day>(bytes).and_then(|_| self.write(file, bytes));
        }
        let state = unpack::<State>(bytes)?;
        // The file may be older than the peer's ledger, and lack what the peer has missed since.
        let own_ms = self.state.read().cursor.read_until_ms;
        if state.rank() < self.rank()
            && own_ms.saturating_sub(state.cursor.read_until_ms) < LOOK_BACK_MS
        {
            self.write(file, bytes)?;
            *self.state.write() = state;
        }
        Ok(())
    }

    /// Replaces this spending ledger with another node's, given that node's state file. Use this
    /// only on a node that does not compute its totals from the call logs. First
    /// [store](Self::adopt) the daily files that the state file refers to.
    ///
    /// # Errors
    /// The file is damaged, or cannot be written.
    pub fn mirror(&self, bytes: &[u8]) -> io::Result<()> {
        let state = unpack::<State>(bytes)?;
        self.write(Self::STATE_FILE, bytes)?;
        let mut expired = self.state.read().closed.clone();
        expired.retain(|day| !state.closed.contains(day));
        *self.state.write() = state;
        (expired.into_iter()).try_for_each(|day| durable::remove_if_present(&self.path(day)))
    }

    /// The number and contents of each file for a backup. A damaged day becomes a gap.
    pub fn backup(&self) -> impl Iterator<Item = io::Result<(u64, Vec<u8>)>> {
        let mut state = self.state.read().clone();
        state.is_backup = true;
        let first = pack(&state).map(|bytes| (Self::STATE_FILE, bytes));
        let days = state
            .closed
            .into_iter()
            .map(move |day| match files::read(&self.path(day)) {
                Ok(Some(bytes)) if checked(&bytes).is_ok() => Ok((day, bytes)),
                unusable => {
                    let error = unusable.err().map(tracing::field::display);
                    tracing::warn!(
                        day,
                        error,
                        "a day's spending totals are unreadable; the backup has a gap"
                    );
                    pack(&Day::lost()).map(|bytes| (day, bytes))
                }
            });
        std::iter::once(first).chain(days)
    }

    /// Writes a file of a [`backup`](Self::backup) for a node that has not started yet.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn restore(calls: &Path, file: u64, bytes: &[u8]) -> io::Result<()> {
        let ledger = Self {
            directory: calls.join(DIRECTORY),
            state: RwLock::default(),
        };
        ledger.write(file, bytes)
    }

    fn write(&self, file: u64, bytes: &[u8]) -> io::Result<()> {
        durable::create_private_directory(&self.directory)?;
        files::write(&self.path(file), bytes).map(drop)
    }

    /// The gaps of the reporters that fell silent in a query's period.
    #[must_use]
    pub fn silent_reporters(&self, query: &Query) -> Vec<v1::CallGap> {
        let state = self.state.read();
        let overlaps = |gap: &v1::CallGap| {
            let start_ms = gap
                .time_ms
                .saturating_sub(SILENCE_MS)
                .max(query.request.since_ms);
            start_ms <= gap.time_ms && query.lists_gap_at(start_ms)
        };
        state.cursor.silent_reporters().filter(overlaps).collect()
    }

    /// Adds up the days that overlap a request's period. A damaged day counts as a gap.
    #[must_use]
    pub fn spending(&self, request: &v1::ListSpendingRequest) -> v1::ListSpendingResponse {
        let days = request.since_ms / DAY_MS..=request.until_ms.wrapping_sub(1) / DAY_MS;
        let mut sums = Sums::default();
        let state = self.state.read();
        sums.response.counted_since_ms = state.cursor.since_ms.saturating_add(LOOK_BACK_MS);
        sums.response.counted_until_ms = state.cursor.read_until_ms;
        sums.response.has_gaps = state
            .cursor
            .silent_reporters()
            .any(|it| days.contains(&(it.time_ms / DAY_MS)));
        for (number, day) in state.open.iter().filter(|it| days.contains(it.0)) {
            sums.add(request, number * DAY_MS, day);
        }
        let closed = state.closed.clone();
        drop(state);
        for number in closed.into_iter().filter(|it| days.contains(it)) {
            match files::read(&self.path(number))
                .and_then(|it| unpack::<Day>(&it.unwrap_or_default()))
            {
                Ok(day) => sums.add(request, number * DAY_MS, &day),
                Err(error) => {
                    tracing::warn!(%error, file = number, "cannot read a day's spending totals");
                    sums.response.has_gaps = true;
                }
            }
        }
        sums.finish()
    }
}

fn pack(message: &impl Message) -> io::Result<Vec<u8>> {
    let mut bytes = zstd::bulk::compress(&message.encode_to_vec(), 1)?;
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend(checksum.to_be_bytes());
    Ok(bytes)
}

/// A file without its checksum.
fn checked(bytes: &[u8]) -> io::Result<&[u8]> {
    match bytes.split_last_chunk::<4>() {
        Some((body, checksum)) if crc32c::crc32c(body).to_be_bytes() == *checksum => Ok(body),
        _ => Err(io::Error::other("a file of spending totals is damaged")),
    }
}

fn unpack<T: Message + Default>(bytes: &[u8]) -> io::Result<T> {
    let mut encoded = Vec::new();
    zstd::Decoder::new(checked(bytes)?)?
        .take(MAX_DECOMPRESSED_BYTES)
        .read_to_end(&mut encoded)?;
    T::decode(encoded.as_slice()).map_err(io::Error::other)
}
