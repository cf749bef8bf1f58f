//! A copy of the registry and the audit log at one revision, for a backup.

use std::io;

use chancery_authority::{State, Table};
use chancery_credential::{ClusterId, Revision};
use chancery_storage::{Row, Rows, Tally, TallyBuilder};

use crate::{
    codec::decode_row,
    consensus::Consensus,
    disk_work::run_blocking,
    history::{self, HistoryBounds},
    peers::limits::MAX_CHUNK_BYTES,
    release::Hold,
    transparency_log,
};

/// The metadata of an export, available before its rows are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportHead {
    /// The cluster ID of the exported cluster.
    pub cluster_id: ClusterId,
    /// The last revision that the export includes.
    pub revision: Revision,
    /// The cluster wall clock at about that revision, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The cluster version.
    pub version: u32,
    /// The number that the next node would have got.
    pub next_node: u64,
    /// The trust domain.
    pub trust_domain: String,
    /// The approximate number of rows.
    pub rows: u64,
}

/// A backup of the state, whose rows are read from disk in chunks. It keeps the data directory open
/// until it is dropped.
pub struct Export {
    head: ExportHead,
    rows: Rows,
    tally: TallyBuilder,
    _hold: Hold,
}

impl Consensus {
    /// Exports the state on this node's disk. To include every acknowledged write, wait for a new
    /// read lease first.
    ///
    /// # Errors
    /// The disk failed, or this node is stopping.
    pub async fn export(&self) -> io::Result<Export> {
        let inner = self.inner.clone();
        run_blocking(move || {
            let Some((store, hold)) = inner.history.lock().clone() else {
                return Err(history::stopping());
            };
            let image = store.checkpoint()?;
            let past = history::Writer::new(store, HistoryBounds::default())?.row_count();
            let mut head = head(&inner.published.state.read(), image.index())?;
            head.rows = head.rows.saturating_add(past);
            // Read this from the exported rows, because the in-memory state may be ahead of them.
            head.next_node = next_node(image.rows()?)?;
            Ok(Export {
                head,
                rows: image.rows()?,
                tally: TallyBuilder::default(),
                _hold: hold,
            })
        })
        .await?
    }
}

fn head(state: &State, index: u64) -> io::Result<ExportHead> {
    let (Some(cluster_id), Some(settings)) = (state.cluster_id(), state.settings()) else {
        return Err(io::Error::other("the cluster has not been created yet"));
    };
    Ok(ExportHead {
        cluster_id,
        revision: Revision(index),
        time_ms: state.wall_clock_ms(),
        version: state.version(),
        next_node: state.next_node(),
        trust_domain: settings.trust_domain.to_string(),
        rows: state.row_count() as u64,
    })
}

/// Reads the next free node number from the exported rows.
fn next_node(rows: Rows) -> io::Result<u64> {
    for row in rows {
        let row = row?;
        if row.table == Table::Meta as u8 {
            let mut state = State::default();
            state.load_row(decode_row(row.value)?);
            return Ok(state.next_node());
        }
    }
    Err(io::Error::other("the state snapshot has no counters"))
}

impl Export {
    /// The table that holds the files of spending totals, which only backups have. A key is a file's
    /// number in big-endian order, and the values with that key are its consecutive parts.
    pub const SPENDING_TABLE: u8 = u8::MAX - 2;

    /// The rows for a file of spending totals. They count in the tally, so send them next.
    pub fn spending_rows(&mut self, file: u64, bytes: &[u8]) -> Vec<Row> {
        let mut rows = Vec::new();
        for part in bytes.chunks(MAX_CHUNK_BYTES) {
            let row = Row {
                table: Self::SPENDING_TABLE,
                key: file.to_be_bytes().to_vec().into(),
                value: part.to_vec().into(),
            };
            self.tally.add(&row);
            rows.push(row);
        }
        rows
    }

    /// The export's metadata.
    #[must_use]
    pub const fn head(&self) -> &ExportHead {
        &self.head
    }

    /// The next rows, of about a mebibyte together; none at the end. Blocks on the disk.
    ///
    /// # Errors
    /// A disk I/O error. The copy is of no use then.
    pub fn next_rows(&mut self) -> io::Result<Vec<Row>> {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_CHUNK_BYTES {
            let Some(row) = self.rows.next().transpose()? else {
                break;
            };
            if is_exported(row.table) {
                self.tally.add(&row);
                bytes += row.key.len() + row.value.len();
                chunk.push(row);
            }
        }
        Ok(chunk)
    }

    /// The tally of the rows that were returned so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally.tally()
    }
}

/// Whether a table belongs in a backup, because a restored cluster needs its rows.
fn is_exported(table: u8) -> bool {
    let known = Table::ALL.into_iter().find(|known| *known as u8 == table);
    table != transparency_log::TABLE && known.is_none_or(Table::is_inherited)
}
