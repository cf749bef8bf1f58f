//! The rows of the state.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::{
    DataDirectory, Error, Result,
    database::{BEYOND, Database, KEPT},
};

/// The most rows that a scan reads in one chunk. `CHUNK_BYTES` can end the chunk earlier.
const CHUNK_ROWS: usize = 1024;
const CHUNK_BYTES: usize = 1 << 20;

/// One row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Which table.
    pub table: u8,
    /// Unique in its table.
    pub key: Bytes,
    /// The content of the row.
    pub value: Bytes,
}

/// A put or a delete of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWrite {
    /// Which table.
    pub table: u8,
    /// Which row.
    pub key: Bytes,
    /// The new content; `None` removes the row.
    pub value: Option<Bytes>,
}

/// The number and SHA-256 digest of rows in their order, by which the rows that were sent are
/// compared with those that arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The number of rows.
    pub rows: u64,
    /// The SHA-256 digest of each row's table, lengths, key and value.
    pub digest: [u8; 32],
}

/// Computes the [`Tally`] of rows that are added one by one.
#[derive(Clone, Default)]
pub struct TallyBuilder {
    rows: u64,
    digest: Sha256,
}

impl TallyBuilder {
    /// Adds the next row.
    pub fn add(&mut self, row: &Row) {
        self.rows += 1;
        self.digest.update([row.table]);
        self.digest.update((row.key.len() as u64).to_be_bytes());
        self.digest.update((row.value.len() as u64).to_be_bytes());
        self.digest.update(&row.key);
        self.digest.update(&row.value);
    }

    /// The tally of the rows that were added so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        Tally {
            rows: self.rows,
            digest: self.digest.clone().finalize().into(),
        }
    }
}

/// The key of a row in the database.
pub(crate) fn database_key(table: u8, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + 2);
    bytes.extend_from_slice(&[KEPT, table]);
    bytes.extend_from_slice(key);
    bytes
}

/// Rows in the order of (table, key), read in bounded chunks; blocks on the disk.
///
/// The rows of a checkpoint are exactly that checkpoint. Those of the current state are read chunk
/// by chunk, so together they are one state only if nothing is written meanwhile, as at a start.
/// There are no more rows after an error.
pub struct Rows {
    database: Arc<Database>,
    from: Vec<u8>,
    to: Vec<u8>,
    chunk: VecDeque<Row>,
    ended: bool,
    count: TallyBuilder,
    // Dropped last: the directory stays locked until everything in it is closed.
    _directory: DataDirectory,
}

impl Rows {
    pub(crate) fn new(
        database: Arc<Database>,
        table: Option<u8>,
        directory: &DataDirectory,
    ) -> Self {
        let from = table.map_or_else(|| vec![KEPT], |table| vec![KEPT, table]);
        let to = table
            .and_then(|table| table.checked_add(1))
            .map_or_else(|| vec![BEYOND], |next| vec![KEPT, next]);
        Self {
            database,
            from,
            to,
            chunk: VecDeque::new(),
            ended: false,
            count: TallyBuilder::default(),
            _directory: directory.clone(),
        }
    }

    /// The tally of the rows that were returned so far.
    pub fn tally(&self) -> Tally {
        self.count.tally()
    }

    /// The same rows, without the cost of hashing them.
    pub fn without_tally(mut self) -> impl Iterator<Item = Result<Row>> {
        std::iter::from_fn(move || self.read())
    }

    fn read(&mut self) -> Option<Result<Row>> {
        if self.chunk.is_empty()
            && !self.ended
            && let Err(error) = self.read_chunk()
        {
            self.ended = true;
            self.chunk.clear();
            return Some(Err(error));
        }
        self.chunk.pop_front().map(Ok)
    }

    fn read_chunk(&mut self) -> Result<()> {
        let database = self.database.clone();
        let mut bytes = 0;
        for pair in database.range(self.from.clone(), self.to.clone()) {
            let (key, value) = pair?;
            bytes += key.len() + value.len();
            let row = parse(&database, &key, value)?;
            self.chunk.push_back(row);
            if self.chunk.len() >= CHUNK_ROWS || bytes >= CHUNK_BYTES {
                // Resume just after this key: appending a zero byte gives the next possible key.
                self.from = key.into_vec();
                self.from.push(0);
                return Ok(());
            }
        }
        self.ended = true;
        Ok(())
    }
}

pub(crate) fn parse(database: &Database, key: &[u8], value: Box<[u8]>) -> Result<Row> {
    let (table, key) = parse_key(key)
        .ok_or_else(|| Error::corrupt(database.path(), "a row's key is malformed"))?;
    Ok(Row {
        table,
        key: Bytes::copy_from_slice(key),
        value: Bytes::from(value),
    })
}

/// Splits a database key into its table number and row key; `None` if it is not a row's key.
pub(crate) fn parse_key(key: &[u8]) -> Option<(u8, &[u8])> {
    match key {
        [KEPT, table, key @ ..] => Some((*table, key)),
        _ => None,
    }
}

impl Iterator for Rows {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.read()?.inspect(|row| self.count.add(row)))
    }
}
