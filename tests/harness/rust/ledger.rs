//! A JSON Lines file of per-round test results. If a round is repeated, its last line counts.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

#[derive(Serialize, Deserialize)]
struct Line<T> {
    round: u64,
    #[serde(flatten)]
    counts: T,
}

/// What was counted in each round.
#[derive(Debug)]
pub struct Ledger<T> {
    path: PathBuf,
    rounds: BTreeMap<u64, T>,
}

impl<T: Serialize + DeserializeOwned> Ledger<T> {
    /// Loads the results at `path`. If the first round to run, `from`, is 0, deletes them instead.
    ///
    /// # Panics
    /// When it cannot be read.
    #[must_use]
    pub fn open(path: &Path, from: u64) -> Self {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if from == 0 {
            let _ = fs::remove_file(path);
        }
        let text = fs::read_to_string(path).unwrap_or_default();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        Self {
            path: path.to_owned(),
            rounds: lines
                .map(|line: Line<T>| (line.round, line.counts))
                .collect(),
        }
    }

    /// Adds a round, and writes it at once.
    ///
    /// # Panics
    /// When it cannot be written.
    pub fn add(&mut self, round: u64, counts: T) {
        let line = Line { round, counts };
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(&self.path)
            .unwrap();
        writeln!(file, "{}", serde_json::to_string(&line).unwrap()).unwrap();
        self.rounds.insert(round, line.counts);
    }

    /// The counts of all rounds, in order.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.rounds.values()
    }

    /// The path of the log.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}
