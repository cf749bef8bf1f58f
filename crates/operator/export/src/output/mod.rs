//! Encodes rows, for standard output or into files that wait for the next commit.

mod json_lines;
mod parquet_file;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io::{self, BufWriter, Write as _},
    path::PathBuf,
};

use self::parquet_file::ParquetFile;
use crate::{DAY_MS, Format, now_ms, state::spooled_name, tables::Row};
use chancery_admin::time::Rfc3339;

/// A commit is due when the files have this size. An upload holds one file in memory.
const COMMIT_BYTES: u64 = 32 << 20;
/// The number of days for which a table may have a file open.
const OPEN_DAYS: usize = 3;

pub(crate) enum Output {
    Standard,
    Files(Files),
}

pub(crate) struct Files {
    spool: PathBuf,
    format: Format,
    /// By table and day.
    open: BTreeMap<(&'static str, u64), OpenFile>,
    /// The paths at the destination of all files since the last commit.
    paths: Vec<String>,
    closed_bytes: u64,
}

enum OpenFile {
    JsonLines(BufWriter<File>),
    Parquet(Box<ParquetFile>),
}

impl Output {
    pub(crate) const fn files(spool: PathBuf, format: Format) -> Self {
        Self::Files(Files {
            spool,
            format,
            open: BTreeMap::new(),
            paths: Vec::new(),
            closed_bytes: 0,
        })
    }

    /// Adds an empty Parquet file, because engines refuse a pattern that matches no file.
    pub(crate) fn create_table<R: Row>(&mut self) -> io::Result<()> {
        match self {
            Self::Files(files) if files.format == Format::Parquet => {
                files.file::<R>(now_ms() / DAY_MS).map(drop)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn write<R: Row>(&mut self, rows: &mut [R]) -> io::Result<()> {
        let Self::Files(files) = self else {
            let (mut out, mut line) = (BufWriter::new(io::stdout().lock()), Vec::new());
            for row in &*rows {
                line.clear();
                json_lines::write(&mut line, row)?;
                out.write_all(&line)?;
            }
            return out.flush();
        };
        let day = |row: &R| row.partition_ms() / DAY_MS;
        rows.sort_by_key(day);
        for row in &*rows {
            match files.file::<R>(day(row))? {
                OpenFile::JsonLines(file) => json_lines::write(file, row)?,
                OpenFile::Parquet(file) => file.write(row).map_err(io::Error::other)?,
            }
        }
        Ok(())
    }

    pub(crate) fn is_full(&self) -> bool {
        let Self::Files(files) = self else {
            return false;
        };
        files.closed_bytes + files.open.values().map(OpenFile::bytes).sum::<u64>() >= COMMIT_BYTES
    }

    /// Closes and syncs all files. Returns their paths at the destination.
    pub(crate) fn finish(&mut self) -> io::Result<Vec<String>> {
        let Self::Files(files) = self else {
            return Ok(Vec::new());
        };
        while let Some((_, file)) = files.open.pop_first() {
            file.close()?;
        }
        File::open(&files.spool)?.sync_all()?;
        files.closed_bytes = 0;
        Ok(std::mem::take(&mut files.paths))
    }
}

impl Files {
    fn file<R: Row>(&mut self, day: u64) -> io::Result<&mut OpenFile> {
        let key = (R::TABLE, day);
        if !self.open.contains_key(&key) {
            let mut of_table = self.open.keys().filter(|(table, _)| *table == R::TABLE);
            let oldest = of_table.nth_back(OPEN_DAYS - 1).copied();
            if let Some(file) = oldest.and_then(|oldest| self.open.remove(&oldest)) {
                self.closed_bytes += file.close()?;
            }
        }
        let vacant = match self.open.entry(key) {
            Entry::Occupied(entry) => return Ok(entry.into_mut()),
            Entry::Vacant(entry) => entry,
        };
        let path = new_path(R::TABLE, day, self.format)?;
        let file = File::create_new(self.spool.join(spooled_name(&path)))?;
        self.paths.push(path);
        Ok(vacant.insert(match self.format {
            Format::JsonLines => OpenFile::JsonLines(BufWriter::with_capacity(1 << 16, file)),
            Format::Parquet => OpenFile::Parquet(Box::new(
                ParquetFile::new::<R>(file).map_err(io::Error::other)?,
            )),
        }))
    }
}

/// Names sort by the time of writing. The random part keeps any two exports from sharing one.
fn new_path(table: &str, day: u64, format: Format) -> io::Result<String> {
    let date = Rfc3339::Millis(day * DAY_MS).to_string();
    let now = Rfc3339::Millis(now_ms())
        .to_string()
        .replace(['-', ':', '.'], "");
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let extension = format.name();
    Ok(format!(
        "{table}/date={date:.10}/{now}-{random:016x}.{extension}"
    ))
}

impl OpenFile {
    fn bytes(&self) -> u64 {
        let file = match self {
            Self::JsonLines(file) => file.get_ref(),
            Self::Parquet(file) => file.file(),
        };
        file.metadata().map_or(0, |metadata| metadata.len())
    }

    /// Returns the file's size.
    fn close(self) -> io::Result<u64> {
        let file = match self {
            Self::JsonLines(file) => file.into_inner()?,
            Self::Parquet(file) => file.finish().map_err(io::Error::other)?,
        };
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{Log, tables::Gap};

    #[test]
    fn each_row_is_one_line_in_the_partition_of_its_day() {
        let spool = tempfile::tempdir().unwrap();
        let mut output = Output::files(spool.path().to_owned(), Format::JsonLines);
        let days = [1, 2, 3, 4, 1];
        for day in days {
            let gap = Gap::new(Log::Calls, 0, day * DAY_MS - 1, "two\n\"lines\"");
            output.write(&mut [gap]).unwrap();
        }
        let paths = output.finish().unwrap();
        assert_eq!(paths.len(), days.len(), "the first day's file was closed");
        for (path, day) in paths.iter().zip(days) {
            assert!(
                path.starts_with(&format!("gaps/date=1970-01-0{day}/")),
                "{path}"
            );
            let text = std::fs::read_to_string(spool.path().join(spooled_name(path))).unwrap();
            assert_eq!(text.lines().count(), 1);
            let time = format!("1970-01-0{day}T23:59:59.999Z");
            assert_eq!(
                serde_json::from_str::<Value>(&text).unwrap(),
                json!({"table": "gaps", "log": "calls", "time": time, "cause": "two\n\"lines\""})
            );
        }
    }
}
