//! Reads a migrated state as rows, and replaces a node's older state.

use std::{io, path::Path};

use chancery_storage::{ReadOnlyStores, Row, Rows, StagedState, StateStore, completion};
use futures::executor::block_on;

use super::{LogPosition, OlderData, Replay, needs_migration, open_stopped, refused};
use crate::{
    codec::{AppliedRecord, decode_applied, decode_vote, encode_vote},
    error::StartError,
    history::{self, HistoryBounds},
    raft::Vote,
    restoration::stage_state,
    state_machine::{applied_of, load, next_chunk},
    transparency_log,
};

/// The table of a snapshot's first row, which no state has. The row's key is the positions that the
/// migration used, and its value is the record of the last applied entry.
const HEAD_TABLE: u8 = u8::MAX - 3;

/// The state of a migrated, stopped node, for the other nodes to install.
pub struct MigratedSnapshot {
    head: Option<Row>,
    rows: Rows,
    _stores: ReadOnlyStores,
}

impl MigratedSnapshot {
    /// Opens the state of a node that was migrated with these `positions`.
    ///
    /// # Errors
    /// The node was not migrated with them, or its data cannot be read.
    pub fn open(path: &Path, positions: &[LogPosition]) -> Result<Self, StartError> {
        let (_, stores) = open_stopped(path)?;
        let key = write_positions(positions);
        let is_migrated =
            !needs_migration(&stores)? && stores.directory().migration_record()? == key;
        let applied = stores.applied().filter(|_| is_migrated);
        let applied = applied.ok_or_else(|| {
            refused(format_args!(
                "this node's data needs no migration, or was migrated with other positions, and a \
                 node never installs a second snapshot. {START_AGAIN}"
            ))
        })?;
        Ok(Self {
            head: Some(Row {
                table: HEAD_TABLE,
                key: key.into(),
                value: applied.meta,
            }),
            rows: stores.rows(),
            _stores: stores,
        })
    }

    /// The positions with which a stopped node was migrated, if it was. Its data must be current.
    ///
    /// # Errors
    /// The node's data cannot be read.
    pub fn positions_of(path: &Path) -> Result<Option<Vec<LogPosition>>, StartError> {
        let (_, stores) = open_stopped(path)?;
        let positions = read_positions(&stores.directory().migration_record()?)?;
        Ok(Some(positions).filter(|positions| !positions.is_empty()))
    }

    /// The next rows, of about a mebibyte together; none at the end.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn next_rows(&mut self) -> io::Result<Vec<Row>> {
        match self.head.take() {
            Some(head) => Ok(vec![head]),
            None => next_chunk(&mut self.rows),
        }
    }

    /// Installs the rows of [`Self::next_rows`] in a stopped node's data directory. Returns false if
    /// the node has installed this snapshot before.
    ///
    /// # Errors
    /// The snapshot is damaged, or was not made from this node's position. The node's data is
    /// unchanged then.
    pub fn install(
        path: &Path,
        mut next_rows: impl FnMut() -> Result<Vec<Row>, StartError>,
    ) -> Result<bool, StartError> {
        let head = match <[Row; 1]>::try_from(next_rows()?) {
            Ok([head]) if head.table == HEAD_TABLE => head,
            _ => {
                return Err(refused(
                    "the file is not from `chancery cluster migrate write`",
                ));
            }
        };
        let positions = read_positions(&head.key)?;
        let Some(older) = OlderData::open(path)? else {
            return Self::open(path, &positions).map(|_| false);
        };
        if !positions.contains(&older.required_position()?) {
            return Err(refused(format_args!(
                "the file was not made from this node's latest position: it belongs to another \
                 cluster or attempt, or leaves this node out. {START_AGAIN}"
            )));
        }
        let record = decode_applied(head.value).map_err(io::Error::from)?;
        older.replace_state(&positions, &record, |_, staged| {
            loop {
                match next_rows()? {
                    rows if rows.is_empty() => return Ok(()),
                    rows => staged.push(rows)?,
                }
            }
        })?;
        Ok(true)
    }
}

const START_AGAIN: &str = "If a position was outdated and no migrated node has run yet, abandon the \
    migration on every node, and start again (docs/operations/upgrade.md)";

impl OlderData {
    /// Replaces the state by the rows that `fill` stages. Raft purges the log at the next start.
    pub(super) fn replace_state(
        self,
        positions: &[LogPosition],
        record: &AppliedRecord,
        fill: impl FnOnce(&StateStore, &mut StagedState) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let last = record
            .last
            .ok_or_else(|| refused("the snapshot is empty"))?;
        let directory = self.stores.directory().clone();
        drop((self.stores, self.replay));
        let (log, store) = directory.open_stores()?;
        let mut staged = store.stage()?;
        fill(&store, &mut staged)?;
        let tally = staged.tally();
        let finished = staged.finish(applied_of(record), &tally)?;
        load(
            finished.rows(),
            Some(applied_of(record)),
            self.identity.cluster_id,
        )?;

        directory.begin_migration(&write_positions(positions))?;
        let vote = log.vote().map(decode_vote).transpose();
        if (vote.map_err(io::Error::from)?).is_none_or(|vote| vote.leader_id < last.leader_id) {
            let (on_flushed, flushed) = completion();
            let vote = Vote::new(last.leader_id.term, last.leader_id.node_id);
            log.save_vote(encode_vote(&vote), on_flushed)?;
            block_on(flushed)?;
        }
        // Only a deposed leader's entries, which were never committed, can lie this far.
        let (on_flushed, flushed) = completion();
        log.truncate_from(last.index, on_flushed)?;
        block_on(flushed)?;
        store.install(finished)?;
        Ok(directory.end_migration()?)
    }
}

/// Stages the replayed state, with the audit log and the transparency log of `store` and their new
/// entries.
pub(super) fn stage_replayed(
    replay: &Replay,
    store: &StateStore,
    staged: &mut StagedState,
) -> io::Result<()> {
    stage_state(&replay.state, staged)?;
    for table in [transparency_log::TABLE, history::TABLE] {
        let mut rows = store.scan(table);
        loop {
            match next_chunk(&mut rows)? {
                chunk if chunk.is_empty() => break,
                chunk => staged.push(chunk)?,
            }
        }
    }
    let audit_log = history::Writer::new(store.clone(), HistoryBounds::NONE)?;
    let mut writes = audit_log.rows(&replay.entries, replay.state.log_time_ms())?;
    writes.extend(transparency_log::Writer::new(store.clone())?.rows(&replay.entries));
    let rows = writes.into_iter().filter_map(|write| {
        Some(Row {
            table: write.table,
            key: write.key,
            value: write.value?,
        })
    });
    Ok(staged.push(rows.collect())?)
}

fn write_positions(positions: &[LogPosition]) -> Vec<u8> {
    let mut lines = Vec::from_iter(positions.iter().map(ToString::to_string));
    lines.sort();
    lines.join("\n").into_bytes()
}

pub(super) fn read_positions(text: &[u8]) -> io::Result<Vec<LogPosition>> {
    let lines = str::from_utf8(text).map_err(io::Error::other)?.lines();
    lines
        .map(|line| line.parse().map_err(io::Error::other))
        .collect()
}
