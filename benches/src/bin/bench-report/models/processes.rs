//! A process with its descendants, and their CPU time.

use std::{collections::HashMap, fs, path::PathBuf};

/// `root` and its descendants, parents first.
pub fn tree(root: u32) -> Vec<u32> {
    let parent = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
        Some((pid, parent.parse::<u32>().ok()?))
    };
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let all =
        Vec::from_iter(entries.filter_map(|it| parent(it.file_name().to_str()?.parse().ok()?)));
    let (mut tree, mut visited) = (vec![root], 0);
    while let Some(&next) = tree.get(visited) {
        tree.extend(all.iter().filter(|it| it.1 == next).map(|it| it.0));
        visited += 1;
    }
    tree
}

/// The nanoseconds for which each thread of a tree has run. `/proc/PID/stat` has only hundredths of
/// a second, which is too coarse for a short round.
pub struct CpuTimes(HashMap<PathBuf, u64>);

impl CpuTimes {
    pub fn of(root: u32) -> Self {
        let tasks = tree(root).into_iter();
        let tasks = tasks.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
        let times = tasks.flatten().flatten().filter_map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), text.split(' ').next()?.parse().ok()?))
        });
        Self(times.collect())
    }

    /// A thread that has exited in between is not counted.
    pub fn microseconds_since(&self, earlier: &Self) -> f64 {
        let spent = self.0.iter().map(|(thread, time)| {
            time.saturating_sub(earlier.0.get(thread).copied().unwrap_or_default())
        });
        spent.sum::<u64>() as f64 / 1e3
    }
}
