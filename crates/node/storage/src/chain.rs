//! Finds a gap in a database: writes that are missing although later ones are there.
//!
//! RocksDB opens such a database without complaint (`options` says when). So the writes form a
//! chain: each puts a key with its own number, its *link*, and deletes the link of the write before
//! it. The first write after a gap deletes a link that is missing, and the link of the last write
//! before the gap stays. A whole database has two links: the first, which is never deleted, and
//! that of its last write. A gap leaves a third, or takes the first.
//!
//! A link's value is the *position* that its write took the database to: the applied index, or the
//! number of the synced batch. A release that knows nothing of the chain leaves the links as they
//! are, so another position shows that such a release has written since.

use crate::{
    Error, Result,
    database::{Database, Durability, OWN, WriteBatch},
};

/// The prefix of a link's key, which is followed by the link's big-endian number.
const LINK: [u8; 2] = [OWN, b'w'];
const BEYOND_LINKS: [u8; 2] = [OWN, b'x'];
/// The number of the link that is never deleted.
const FIRST: u64 = 0;

/// Numbers a database's writes, so that a missing one can be detected. Holds the last number.
#[derive(Debug)]
pub(crate) struct Chain {
    last: u64,
}

/// Whether a database's write sequence numbers (links) are absent, complete, or show lost writes.
#[derive(Debug)]
pub(crate) enum Links {
    /// The database was made by a release without the chain.
    None,
    /// No write is missing. Holds the chain and the encoded position that its last write recorded.
    Whole(Chain, Box<[u8]>),
    Gap,
}

impl Links {
    pub(crate) fn of(database: &Database) -> Result<Self> {
        let links = database.range(LINK.to_vec(), BEYOND_LINKS.to_vec()).take(3);
        let links = links.map(|pair| {
            let (key, value) = pair?;
            let malformed =
                || Error::corrupt(database.path(), "a write's sequence number is malformed");
            Ok((parse_link(&key).ok_or_else(malformed)?, value))
        });
        Ok(match &links.collect::<Result<Vec<_>>>()?[..] {
            [] => Self::None,
            [(FIRST, _), (last, value)] => Self::Whole(Chain { last: *last }, value.clone()),
            _ => Self::Gap,
        })
    }
}

impl Chain {
    /// A chain after its first write.
    pub(crate) const BEGUN: Self = Self { last: FIRST + 1 };

    /// Begins the chain of a new database, which has no position yet.
    pub(crate) fn create(database: &Database) -> Result<()> {
        let mut batch = WriteBatch::default();
        Self::begin(&mut batch, None);
        database.write(batch, Durability::Synced)
    }

    /// Resumes the write chain of an opened database that is at `position`. Fails if it has a gap.
    pub(crate) fn resume(database: &Database, position: Option<u64>) -> Result<Self> {
        let mut batch = WriteBatch::default();
        let chain = match Links::of(database)? {
            Links::Gap => return Err(gap(database)),
            Links::Whole(chain, last) if *last == value(position) => return Ok(chain),
            Links::Whole(mut chain, _) => {
                chain.extend(&mut batch, position);
                chain
            }
            Links::None => {
                Self::begin(&mut batch, position);
                Self::BEGUN
            }
        };
        // An older release wrote without links. Flush the new link straight to an SST file, so that
        // a manifest that loses that release's files loses the link too, which reveals the gap.
        database.write(batch, Durability::Memory)?;
        database.flush()?;
        Ok(chain)
    }

    /// Makes a batch the first write of a chain.
    pub(crate) fn begin(batch: &mut WriteBatch, position: Option<u64>) {
        batch.put(link(FIRST), []);
        batch.put(link(Self::BEGUN.last), value(position));
    }

    /// Adds the next link to `batch`. If writing that batch fails, no later batch may be written.
    pub(crate) fn extend(&mut self, batch: &mut WriteBatch, position: Option<u64>) {
        // Each link is put only once, so `single_delete` is safe and leaves no permanent tombstone.
        batch.single_delete(link(self.last));
        self.last += 1;
        batch.put(link(self.last), value(position));
    }
}

/// Fails if some of a database's writes are missing although later ones are present.
pub(crate) fn must_have_no_gap(database: &Database) -> Result<()> {
    match Links::of(database)? {
        Links::None | Links::Whole(..) => Ok(()),
        Links::Gap => Err(gap(database)),
    }
}

/// The error for a database with a gap.
pub(crate) fn gap(database: &Database) -> Error {
    Error::corrupt(
        database.path(),
        "some writes are missing, although later writes are present",
    )
}

fn link(number: u64) -> Vec<u8> {
    [LINK.as_slice(), &number.to_be_bytes()].concat()
}

fn value(position: Option<u64>) -> Vec<u8> {
    position.map_or_else(Vec::new, |position| position.to_be_bytes().to_vec())
}

fn parse_link(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&LINK)?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}
