//! The backup format: `BackupPart` messages, each after its length as a varint.

use std::io::{self, Read, Write};

use chancery_consensus::{Row, TallyBuilder};
use chancery_wire::v1::{BackupEnd, BackupHead, BackupPart, BackupRow, backup_part::Part};
use prost::Message;

use crate::error::BackupError;

/// The backup format version that this build writes and reads.
pub(crate) const FORMAT: u32 = 1;
/// The maximum size of a part. A part has about 1 MiB of rows, but its last row can have 12 MiB.
const LONGEST_PART: u64 = 32 << 20;

/// Writes the parts of a backup.
pub struct ArchiveWriter<W> {
    output: W,
    bytes: u64,
    is_complete: bool,
}

impl<W: Write> ArchiveWriter<W> {
    /// Creates a writer that passes each part to `output` in one write, without buffering.
    pub const fn new(output: W) -> Self {
        Self {
            output,
            bytes: 0,
            is_complete: false,
        }
    }

    /// Writes the next part.
    ///
    /// # Errors
    /// Writing to the output fails.
    pub fn write(&mut self, part: &BackupPart) -> io::Result<()> {
        let bytes = part.encode_length_delimited_to_vec();
        self.output.write_all(&bytes)?;
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        self.is_complete = matches!(part.part, Some(Part::End(_)));
        Ok(())
    }

    /// The number of bytes written so far.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the underlying writer, or fails if the backup's end marker was not written.
    ///
    /// # Errors
    /// [`BackupError::CutOff`].
    pub fn finish(self) -> Result<W, BackupError> {
        if self.is_complete {
            Ok(self.output)
        } else {
            Err(BackupError::CutOff)
        }
    }
}

/// Reads a backup, and checks its rows against its trailer.
pub struct Archive<R> {
    input: R,
    head: BackupHead,
    tally: TallyBuilder,
}

impl<R: Read> Archive<R> {
    /// Reads the header of an unencrypted or already decrypted backup.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn open(mut input: R) -> Result<Self, BackupError> {
        let part = read_part(&mut input)?.ok_or(BackupError::NotABackup)?;
        let Some(Part::Head(head)) = part.part else {
            return Err(BackupError::NotABackup);
        };
        if head.format > FORMAT {
            return Err(BackupError::LaterForm(head.format));
        }
        if head.format == 0 || head.trust_domain.is_empty() {
            return Err(BackupError::NotABackup);
        }
        Ok(Self {
            input,
            head,
            tally: TallyBuilder::default(),
        })
    }

    /// The header, which identifies the cluster and revision.
    pub const fn head(&self) -> &BackupHead {
        &self.head
    }

    /// The next rows; `None` at the end of a whole backup.
    ///
    /// # Errors
    /// [`BackupError::CutOff`], [`BackupError::Damaged`], or a read error.
    pub fn next_rows(&mut self) -> Result<Option<Vec<Row>>, BackupError> {
        let part = read_part(&mut self.input)?.ok_or(BackupError::CutOff)?;
        match part.part {
            Some(Part::Rows(rows)) => {
                let rows: Vec<Row> = (rows.rows.into_iter())
                    .map(read_row)
                    .collect::<Result<_, _>>()?;
                for row in &rows {
                    self.tally.add(row);
                }
                Ok(Some(rows))
            }
            Some(Part::End(end)) => self.check_end(&end).map(|()| None),
            Some(Part::Head(_)) => Err(damaged("the file has two headers")),
            None => Err(damaged(
                "the file has a section that this build does not recognize",
            )),
        }
    }

    fn check_end(&mut self, end: &BackupEnd) -> Result<(), BackupError> {
        let found = self.tally.tally();
        if found.rows != end.rows || found.digest.as_slice() != end.sha256 {
            return Err(damaged(
                "the rows in the file do not match the file's row count or checksum",
            ));
        }
        if self.input.read(&mut [0])? != 0 {
            return Err(damaged("the file has extra data after its end marker"));
        }
        Ok(())
    }
}

fn damaged(why: &str) -> BackupError {
    BackupError::Damaged(why.to_owned())
}

fn read_row(row: BackupRow) -> Result<Row, BackupError> {
    let table = u8::try_from(row.table)
        .map_err(|_| damaged("a row in the file has an invalid table number"))?;
    Ok(Row {
        table,
        key: row.key.into(),
        value: row.value.into(),
    })
}

/// The next part; `None` at the end of the input.
fn read_part(input: &mut impl Read) -> Result<Option<BackupPart>, BackupError> {
    let Some(length) = read_length(input)? else {
        return Ok(None);
    };
    if length > LONGEST_PART {
        return Err(damaged("a section of the file exceeds the maximum length"));
    }
    let mut bytes = Vec::new();
    input.take(length).read_to_end(&mut bytes)?;
    if (bytes.len() as u64) < length {
        return Err(BackupError::CutOff);
    }
    let part = BackupPart::decode(bytes.as_slice());
    part.map(Some).map_err(|error| damaged(&error.to_string()))
}

/// Reads a part's length prefix, a varint; `None` at the end of the input.
fn read_length(input: &mut impl Read) -> Result<Option<u64>, BackupError> {
    let mut length = 0_u64;
    for position in 0..5 {
        let mut byte = [0];
        if input.read(&mut byte)? == 0 {
            return if position == 0 {
                Ok(None)
            } else {
                Err(BackupError::CutOff)
            };
        }
        let [byte] = byte;
        length |= u64::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Ok(Some(length));
        }
    }
    Err(damaged(
        "the length of a section of the file cannot be read",
    ))
}
