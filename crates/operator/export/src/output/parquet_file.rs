//! Writes rows as Parquet, with one row group in memory.

use std::{fs::File, sync::Arc};

use parquet::{
    basic::{Compression, ZstdLevel},
    column::writer::ColumnWriter,
    data_type::ByteArray,
    errors::{ParquetError, Result},
    file::{properties::WriterProperties, writer::SerializedFileWriter},
    schema::parser::parse_message_type,
};

use crate::tables::{Column, Row};

/// A row group ends when its uncompressed values take this much memory.
const GROUP_BYTES: usize = if cfg!(test) { 4 << 10 } else { 16 << 20 };

/// A file for the rows of one table.
pub(super) struct ParquetFile {
    writer: SerializedFileWriter<File>,
    columns: Vec<Values>,
}

/// One column of a row group.
#[derive(Default)]
struct Values {
    /// The definition levels: 0 for a null or an empty list, and 1 for a value.
    defined: Vec<i16>,
    /// The repetition levels of a list: 0 starts a row.
    repeated: Vec<i16>,
    /// The numbers, the flags, or the lengths of the texts.
    numbers: Vec<i64>,
    texts: Vec<u8>,
}

impl ParquetFile {
    pub(super) fn new<R: Row>(file: File) -> Result<Self> {
        let fields = Vec::from_iter(R::COLUMNS.iter().map(|(name, column)| match column {
            Column::Text(_) => format!("optional binary {name} (STRING);"),
            Column::Integer(_) => format!("optional int64 {name};"),
            Column::Time(_) => format!("optional int64 {name} (TIMESTAMP(MILLIS,true));"),
            Column::Flag(_) => format!("optional boolean {name};"),
            Column::List(_) => {
                let elements = "repeated group list { required binary element (STRING); }";
                format!("required group {name} (LIST) {{ {elements} }}")
            }
        }));
        let schema = parse_message_type(&format!("message schema {{ {} }}", fields.join(" ")))?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(3)?))
            .set_column_dictionary_enabled("id".into(), false)
            .build();
        Ok(Self {
            writer: SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties))?,
            columns: fields.iter().map(|_| Values::default()).collect(),
        })
    }

    pub(super) fn write<R: Row>(&mut self, row: &R) -> Result<()> {
        let mut bytes = 0;
        for ((_, column), values) in R::COLUMNS.iter().zip(&mut self.columns) {
            match column {
                Column::Text(get) => match &*get(row) {
                    "" => values.push(None),
                    text => values.push_text(text),
                },
                Column::Integer(get) => values.push(get(row)),
                Column::Time(get) => values.push(Some(get(row)).filter(|time_ms| *time_ms != 0)),
                Column::Flag(get) => values.push(get(row).map(u64::from)),
                Column::List(get) => values.push_list(&get(row)),
            }
            bytes += values.texts.len() + 8 * values.numbers.len() + 2 * values.defined.len();
        }
        match bytes < GROUP_BYTES {
            true => Ok(()),
            false => self.write_group(),
        }
    }

    fn write_group(&mut self) -> Result<()> {
        let mut group = self.writer.next_row_group()?;
        for values in &mut self.columns {
            let mut column = group.next_column()?.ok_or_else(schema_mismatch)?;
            std::mem::take(values).write(column.untyped())?;
            column.close()?;
        }
        group.close().map(drop)
    }

    pub(super) fn file(&self) -> &File {
        self.writer.inner()
    }

    pub(super) fn finish(mut self) -> Result<File> {
        if self.columns.iter().any(|values| !values.defined.is_empty()) {
            self.write_group()?;
        }
        self.writer.into_inner()
    }
}

impl Values {
    fn push(&mut self, number: Option<u64>) {
        self.defined.push(number.is_some().into());
        self.numbers
            .extend(number.map(|it| i64::try_from(it).unwrap_or(i64::MAX)));
    }

    fn push_text(&mut self, text: &str) {
        self.push(Some(text.len() as u64));
        self.texts.extend_from_slice(text.as_bytes());
    }

    fn push_list(&mut self, texts: &[String]) {
        if texts.is_empty() {
            self.push(None);
        }
        for text in texts {
            self.push_text(text);
        }
        self.repeated.push(0);
        self.repeated.resize(self.defined.len(), 1);
    }

    fn write(self, column: &mut ColumnWriter<'_>) -> Result<usize> {
        let defined = Some(self.defined.as_slice());
        match column {
            ColumnWriter::Int64ColumnWriter(column) => {
                column.write_batch(&self.numbers, defined, None)
            }
            ColumnWriter::BoolColumnWriter(column) => {
                let flags = Vec::from_iter(self.numbers.iter().map(|number| *number != 0));
                column.write_batch(&flags, defined, None)
            }
            ColumnWriter::ByteArrayColumnWriter(column) => {
                // Each text is copied. The file's statistics keep some until the end, and a slice
                // would keep the whole column in memory.
                let (mut rest, mut texts) = (self.texts.as_slice(), Vec::new());
                for length in &self.numbers {
                    texts.extend(rest.split_off(..*length as usize).map(ByteArray::from));
                }
                let repeated = Some(self.repeated.as_slice()).filter(|it| !it.is_empty());
                column.write_batch(&texts, defined, repeated)
            }
            _ => Err(schema_mismatch()),
        }
    }
}

fn schema_mismatch() -> ParquetError {
    ParquetError::General("the columns do not match the schema".to_owned())
}

#[cfg(test)]
mod tests {
    use chancery_client::v1::HistoryEntry;
    use parquet::{
        file::reader::{FileReader as _, SerializedFileReader},
        record::{Field, RowAccessor as _},
    };

    use super::*;

    #[test]
    fn nulls_and_lists_stay_with_their_rows_across_row_groups() {
        let entries = Vec::from_iter((1..300_u64).map(|number| HistoryEntry {
            revision: number,
            log_time_ms: 1_000 * number,
            actor: "é".repeat(number as usize % 3),
            about: (0..number % 4).map(|it| "x".repeat(it as usize)).collect(),
            done: number.is_multiple_of(5),
            ..HistoryEntry::default()
        }));
        let mut file = ParquetFile::new::<HistoryEntry>(tempfile::tempfile().unwrap()).unwrap();
        for entry in &entries {
            file.write(entry).unwrap();
        }
        let reader = SerializedFileReader::new(file.finish().unwrap()).unwrap();
        assert!(reader.num_row_groups() > 1);
        let rows = Vec::from_iter(reader.get_row_iter(None).unwrap().map(Result::unwrap));
        assert_eq!(rows.len(), entries.len());
        for (row, entry) in rows.iter().zip(entries) {
            assert_eq!(row.get_long(0).unwrap() as u64, entry.revision);
            assert_eq!(
                row.get_timestamp_millis(1).unwrap() as u64,
                entry.log_time_ms
            );
            let actor = Some(&entry.actor).filter(|actor| !actor.is_empty());
            assert_eq!(row.get_string(2).ok(), actor);
            assert_eq!(row.get_bool(9).unwrap(), entry.done);
            let about = Vec::from_iter(entry.about.into_iter().map(Field::Str));
            assert_eq!(row.get_list(6).unwrap().elements(), about);
        }
    }
}
