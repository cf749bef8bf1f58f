//! Merkle trees over issuance records. Each head that a node records has the root of a tree over
//! the records since the previous head, all of which are in one segment. None of this work happens
//! during a mint, and only the root is stored: to produce a proof, the tree is rebuilt from the
//! segment.

use std::{io, ops::ControlFlow, path::Path};

use chancery_authority::RecordsHead;
use chancery_credential::TokenId;
use chancery_files::durable::if_present;
use chancery_transparency::{
    Frontier, Hash, Head, MintProof, RecordsTree, inclusion_path, leaf_hash,
};

use super::{
    format::{Names, Record},
    read::{OpenError, Opening, SegmentReader, Step},
    statement::Leaves,
    walk::segments,
};

/// Where [`next_head`] stopped reading the issuance log, so that its next call hashes only newer
/// records.
///
/// A head is a checkpoint of the issuance log that contains a Merkle root and is committed to the
/// Raft log. Skipping the older records is safe, because their committed heads reveal any later
/// tampering.
#[derive(Default)]
pub struct HeadPosition {
    reader: Option<SegmentReader>,
    /// The Merkle tree over the records between the last committed checkpoint (`noted`) and the
    /// position of `reader`.
    tree: TreeBuilder,
    noted: Option<(u64, u64)>,
    /// The segment at which `next_head` starts its search. This skips closed segments that have no
    /// records left to checkpoint. Otherwise every call would reopen them, and lose the position of
    /// `reader`.
    first_segment: u64,
}

impl HeadPosition {
    /// Prepares to hash the records between the last committed checkpoint, `noted`, and `end`.
    /// Reuses the work of the previous `next_head` call where possible. If no checkpoint was
    /// committed since that call, the reader and the Merkle tree are kept. If that call's
    /// checkpoint was committed, the reader is kept and a new tree begins.
    fn continue_with(&mut self, noted: Option<(u64, u64)>, end: &RecordsHead) {
        let is_before_end =
            |it: &SegmentReader| it.header().segment == end.segment && it.offset() <= end.length;
        let reader = self.reader.take().filter(is_before_end);
        let records = |it: &SegmentReader| it.header().records_before + it.records_read();
        let reached = reader.as_ref().map(|it| (end.segment, records(it)));
        let tree = std::mem::take(&mut self.tree);
        if reached.is_some() && self.noted == noted {
            (self.reader, self.tree) = (reader, tree);
        } else if reached.is_some() && reached == noted {
            (self.reader, self.tree.leaves) = (reader, tree.leaves);
        }
        self.noted = noted;
    }
}

/// Computes the issuance log's next checkpoint (head) to commit, or returns `None` if all records
/// are already covered. A head covers the new records of one segment, the oldest that has any.
///
/// `noted` is the segment and record count of the last committed head. `present` is the end of the
/// synced records. Pass the same `position` on each call, so that records are not hashed twice.
///
/// `is_awaited` is polled periodically. Once it returns false, the read is cancelled with an error.
///
/// # Errors An I/O error. Damaged records are not an error: their head has no Merkle root.
pub fn next_head(
    directory: &Path,
    noted: Option<(u64, u64)>,
    present: &RecordsHead,
    position: &mut HeadPosition,
    is_awaited: &dyn Fn() -> bool,
) -> io::Result<Option<RecordsHead>> {
    let from = (noted.map_or(0, |(segment, _)| segment)).max(position.first_segment);
    if from > present.segment {
        return Ok(None);
    }
    // Commit a head for what the node wrote even if somebody has deleted the files since.
    let mut there = if_present(segments(directory))?.unwrap_or_default();
    there.insert(present.segment);
    for segment in there.range(from..=present.segment) {
        let Some(end) = end_of(directory, *segment, present)? else {
            continue;
        };
        let noted_here = noted.filter(|(noted, _)| noted == segment);
        if noted_here.is_some_and(|(_, records)| records >= end.records) {
            continue;
        }
        let first = noted_here.map_or(0, |(_, records)| records);
        position.continue_with(noted, &end);
        let tree = &mut position.tree;
        let read = read_from(
            &mut position.reader,
            directory,
            &end,
            is_awaited,
            &mut |number, record, names| {
                if number >= first {
                    tree.add(number, record, names);
                }
                ControlFlow::Continue(())
            },
        )?;
        let is_present = *segment == present.segment;
        if (read == Read::Gone && !is_present) || (read == Read::Whole && tree.first.is_none()) {
            if !is_present {
                position.first_segment = segment + 1;
            }
            continue;
        }
        let tree = tree.finished().filter(|_| read == Read::Whole);
        return Ok(Some(RecordsHead { tree, ..end }));
    }
    Ok(None)
}

/// The end of a segment, from the next segment's header or from `present`; `None` if it is unknown.
fn end_of(
    directory: &Path,
    segment: u64,
    present: &RecordsHead,
) -> io::Result<Option<RecordsHead>> {
    if segment == present.segment {
        return Ok(Some(*present));
    }
    match Opening::read(directory, segment + 1) {
        Ok(next) if next.header.previous.length > 0 => Ok(Some(RecordsHead {
            segment,
            length: next.header.previous.length,
            records: next.header.records_before,
            hash: next.header.previous.hash,
            ..*present
        })),
        Ok(next) if next.follows_rollback() => end_by_reading(directory, segment, present),
        Ok(_) | Err(OpenError::Damaged(_)) => Ok(None),
        Err(OpenError::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(OpenError::Io(error)) => Err(error),
    }
}

/// Reads a segment, and returns the head at its last valid frame; `None` if it cannot be opened.
fn end_by_reading(
    directory: &Path,
    segment: u64,
    present: &RecordsHead,
) -> io::Result<Option<RecordsHead>> {
    let mut reader = match SegmentReader::open(directory, segment, u64::MAX) {
        Ok(reader) => reader,
        Err(OpenError::Io(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => return Ok(None),
    };
    while !matches!(reader.step()?, Step::End | Step::Torn | Step::Damaged(_)) {}
    Ok(Some(RecordsHead {
        segment,
        length: reader.end().length,
        records: reader.header().records_before + reader.records_read(),
        hash: reader.end().hash,
        ..*present
    }))
}

/// Builds a Merkle tree from records as they are read.
#[derive(Default)]
struct TreeBuilder {
    leaves: Leaves,
    first: Option<u64>,
    frontier: Frontier,
    signing_keys: Option<(u32, u32)>,
}

impl TreeBuilder {
    fn add(&mut self, number: u64, record: &Record, names: &Names) {
        self.first.get_or_insert(number);
        let hash = leaf_hash(self.leaves.of(record, names).as_bytes());
        self.frontier.push(hash, |_, _, _| {});
        let signing_key = record.id.issuer().0;
        let (lowest, highest) = self.signing_keys.get_or_insert((signing_key, signing_key));
        (*lowest, *highest) = (signing_key.min(*lowest), signing_key.max(*highest));
    }

    fn finished(&self) -> Option<RecordsTree> {
        Some(RecordsTree {
            first: self.first?,
            root: self.frontier.root(),
            issuers: self.signing_keys?,
        })
    }
}

/// How the reading of a part of a segment ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Read {
    /// The segment matches its committed head.
    Whole,
    /// The callback stopped the read early.
    Stopped,
    /// The segment differs from its committed head.
    Changed,
    /// There is no such segment any more.
    Gone,
}

/// Reads the records of a segment up to `end`, with their numbers.
fn read(
    directory: &Path,
    end: &RecordsHead,
    is_awaited: &dyn Fn() -> bool,
    each: &mut dyn FnMut(u64, &Record, &Names) -> ControlFlow<()>,
) -> io::Result<Read> {
    read_from(&mut None, directory, end, is_awaited, each)
}

/// Like [`read`], but continues with the reader in `position`, if there is one. If the segment is
/// read up to `end` and is intact, the reader is stored in `position` for the next call.
fn read_from(
    position: &mut Option<SegmentReader>,
    directory: &Path,
    end: &RecordsHead,
    is_awaited: &dyn Fn() -> bool,
    each: &mut dyn FnMut(u64, &Record, &Names) -> ControlFlow<()>,
) -> io::Result<Read> {
    let opened = match position.take() {
        Some(reader) => reader.resume(directory, end.length),
        None => SegmentReader::open(directory, end.segment, end.length),
    };
    let mut reader = match opened {
        Ok(reader) => reader,
        Err(OpenError::Damaged(_)) => return Ok(Read::Changed),
        Err(OpenError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(Read::Gone);
        }
        Err(OpenError::Io(error)) => return Err(error),
    };
    loop {
        if !is_awaited() {
            let why = "the caller is no longer waiting for these records";
            return Err(io::Error::new(io::ErrorKind::Interrupted, why));
        }
        let first = reader.header().records_before + reader.records_read();
        match reader.step()? {
            Step::Records => {
                for (number, record) in (first..).zip(reader.records()) {
                    if each(number, &record, reader.names()).is_break() {
                        return Ok(Read::Stopped);
                    }
                }
            }
            Step::End if reader.end().hash == end.hash => {
                *position = Some(reader.suspend());
                return Ok(Read::Whole);
            }
            Step::End | Step::Torn | Step::Damaged(_) => return Ok(Read::Changed),
            Step::Refusals | Step::Gap(_) | Step::Deleted(_) | Step::Passed => {}
        }
    }
}

/// Builds the inclusion proof for a token. `heads` are the candidate heads, and `text` returns the
/// transparency log's entry for an index into `heads`. Returns that index and the proof; `None` if
/// the token has no record.
///
/// # Errors
/// An I/O error, or the records differ from their committed head.
pub fn prove(
    directory: &Path,
    heads: &[Head],
    text: &dyn Fn(usize) -> io::Result<String>,
    token: TokenId,
    is_awaited: &dyn Fn() -> bool,
) -> io::Result<Option<(usize, MintProof)>> {
    let (mut searched, mut changed) = (None, None);
    // The last head of a segment covers all of its earlier heads.
    let mut ends: Vec<&Head> = heads.iter().collect();
    ends.sort_by_key(|head| std::cmp::Reverse((head.segment, head.length)));
    for last in ends {
        if searched.replace(last.segment) == Some(last.segment) {
            continue;
        }
        let mut found = None;
        let search = &mut |number, record: &Record, _: &Names| {
            if record.id != token {
                return ControlFlow::Continue(());
            }
            found = Some(number);
            ControlFlow::Break(())
        };
        if read(directory, &end(last), is_awaited, search)? == Read::Changed {
            changed = Some(last.segment);
        }
        let Some(number) = found else { continue };
        let has = |head: &Head| {
            let from = head.tree.map(|tree| tree.first);
            let is_in = |first| first <= number && number < head.records;
            head.segment == last.segment && from.is_some_and(is_in)
        };
        let Some(place) = heads.iter().position(has) else {
            continue;
        };
        let head = heads.get(place).unwrap_or(last);
        let text = text(place)?;
        let proof = proof_in(directory, head, number, is_awaited)?;
        return Ok(proof.map(|proof| {
            (
                place,
                MintProof {
                    head: text,
                    ..proof
                },
            )
        }));
    }
    changed.map_or(Ok(None), |segment| Err(changed_since(segment)))
}

fn changed_since(segment: u64) -> io::Error {
    let why = format!(
        "segment {segment} of the issuance log has changed since the cluster recorded its hash"
    );
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn end(head: &Head) -> RecordsHead {
    RecordsHead {
        node: chancery_credential::NodeNumber(head.node),
        cluster_id: chancery_credential::ClusterId::default(),
        segment: head.segment,
        length: head.length,
        records: head.records,
        hash: head.chain,
        rollups: None,
        tree: None,
    }
}

/// The proof that a head has the record with this number; `None` if retention has just deleted it.
fn proof_in(
    directory: &Path,
    head: &Head,
    number: u64,
    is_awaited: &dyn Fn() -> bool,
) -> io::Result<Option<MintProof>> {
    let first = head.tree.map_or(0, |tree| tree.first);
    let mut frontier = Frontier::default();
    let mut subtrees: Vec<Vec<Hash>> = Vec::new();
    let (mut leaves, mut mint) = (Leaves::default(), String::new());
    let read = read(
        directory,
        &end(head),
        is_awaited,
        &mut |at, record, names| {
            if at >= first {
                let leaf = leaves.of(record, names);
                frontier.push(leaf_hash(leaf.as_bytes()), |level, _, hash| match subtrees
                    .get_mut(level as usize)
                {
                    Some(roots) => roots.push(hash),
                    None => subtrees.push(vec![hash]),
                });
                if at == number {
                    leaf.clone_into(&mut mint);
                }
            }
            ControlFlow::Continue(())
        },
    )?;
    if read == Read::Gone {
        return Ok(None);
    }
    let is_same = head
        .mints()
        .is_some_and(|noted| noted.size == frontier.size() && noted.root == frontier.root());
    if read != Read::Whole || !is_same {
        return Err(changed_since(head.segment));
    }
    let index = number - first;
    let path = inclusion_path(index, frontier.size(), |level, index| {
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        let roots = subtrees.get(level as usize);
        let root = roots.and_then(|roots| roots.get(index));
        root.copied().ok_or(io::ErrorKind::InvalidData)
    })?;
    Ok(Some(MintProof {
        mint,
        index,
        path,
        head: String::new(),
    }))
}
